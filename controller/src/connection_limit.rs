//! Connections at ports where nobody has to say who he is: so many at once, and whoever comes beyond takes the place of the one that has been there longest.
//! Else a few that ask nothing, or do not read the answer, would keep everybody out.

use std::collections::VecDeque;

use tokio_util::sync::CancellationToken;

/// One port's connections.
#[derive(Debug)]
pub(crate) struct Guests {
    most: usize,
    /// The oldest first, some that have gone among them.
    here: VecDeque<CancellationToken>,
}

impl Guests {
    pub(crate) fn new(most: usize) -> Self {
        Self {
            most,
            here: VecDeque::new(),
        }
    }

    /// Lets one more in. Its connection is to end once the answer is cancelled, and cancels it when it has ended by itself.
    pub(crate) fn enter(&mut self, stopping: &CancellationToken) -> CancellationToken {
        if self.here.len() >= self.most {
            self.here.retain(|one| !one.is_cancelled());
        }
        if self.here.len() >= self.most
            && let Some(oldest) = self.here.pop_front()
        {
            oldest.cancel();
        }
        let leaving = stopping.child_token();
        self.here.push_back(leaving.clone());
        leaving
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_goes_where_nobody_else_has() {
        let (mut guests, stopping) = (Guests::new(2), CancellationToken::new());
        let [first, second, third] = [(); 3].map(|()| guests.enter(&stopping));
        assert!(first.is_cancelled() && !second.is_cancelled());
        third.cancel();
        let fourth = guests.enter(&stopping);
        assert!(!second.is_cancelled());
        stopping.cancel();
        assert!(second.is_cancelled() && fourth.is_cancelled());
    }
}
