//! Connection limit for unauthenticated ports. At the limit, a new connection evicts the oldest
//! one, so that a few idle or stalled clients cannot lock out all others.

use std::collections::VecDeque;

use tokio_util::sync::CancellationToken;

/// The connections of one port.
#[derive(Debug)]
pub struct ConnectionLimiter {
    max: usize,
    /// Oldest first. May include closed connections.
    connections: VecDeque<CancellationToken>,
}

impl ConnectionLimiter {
    pub fn new(max: usize) -> Self {
        Self {
            max,
            connections: VecDeque::new(),
        }
    }

    /// Admits a connection. The caller must close it when the returned token is cancelled, and must
    /// cancel the token if the connection closes first.
    pub fn admit(&mut self, stopping: &CancellationToken) -> CancellationToken {
        if self.connections.len() >= self.max {
            self.connections.retain(|token| !token.is_cancelled());
        }
        if self.connections.len() >= self.max
            && let Some(oldest) = self.connections.pop_front()
        {
            oldest.cancel();
        }
        let token = stopping.child_token();
        self.connections.push_back(token.clone());
        token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_is_evicted_unless_another_has_closed() {
        let (mut limiter, stopping) = (ConnectionLimiter::new(2), CancellationToken::new());
        let [first, second, third] = [(); 3].map(|()| limiter.admit(&stopping));
        assert!(first.is_cancelled() && !second.is_cancelled());
        third.cancel();
        let fourth = limiter.admit(&stopping);
        assert!(!second.is_cancelled());
        stopping.cancel();
        assert!(second.is_cancelled() && fourth.is_cancelled());
    }
}
