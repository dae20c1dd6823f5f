//! Connections at ports where nobody has to say who he is: so many at once, and whoever comes beyond takes the place of the one that has been there longest.
//! Else a few that ask nothing, or do not read the answer, would keep everybody out.

use std::collections::VecDeque;

use tokio_util::sync::CancellationToken;

/// One port's connections.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    max: usize,
    /// The oldest first, some that have gone among them.
    connections: VecDeque<CancellationToken>,
}

impl ConnectionLimiter {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max,
            connections: VecDeque::new(),
        }
    }

    /// Lets one more in. Its connection is to end once the answer is cancelled, and cancels it when it has ended by itself.
    pub(crate) fn admit(&mut self, stopping: &CancellationToken) -> CancellationToken {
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
