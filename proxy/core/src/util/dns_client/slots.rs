//! Bounds the forwarded queries that await a response, so that slow ones cannot shut out the rest.

use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// A fixed number of slots. A new query always gets one, if necessary from an older query.
#[derive(Debug)]
pub struct QuerySlots {
    capacity: usize,
    /// Oldest first. Dropping a sender evicts its query, and a finished query closes its channel.
    queries: Mutex<VecDeque<oneshot::Sender<()>>>,
}

impl QuerySlots {
    /// Creates `capacity` slots, of which there must be at least one.
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            queries: Mutex::default(),
        }
    }

    /// Runs `query` in a slot. Returns `None` if a newer query has evicted it.
    pub async fn run<T>(&self, query: impl Future<Output = T>) -> Option<T> {
        let evicted = self.acquire();
        tokio::select! {
            biased;
            output = query => Some(output),
            _ = evicted => None,
        }
    }

    fn acquire(&self) -> oneshot::Receiver<()> {
        let mut queries = self.queries.lock();
        if queries.len() >= self.capacity {
            queries.retain(|query| !query.is_closed());
        }
        if queries.len() >= self.capacity {
            // The newer half is safe, so quick responses always arrive. The choice in the older
            // half is random: in strict order, an overload would evict every slow query.
            queries.remove(rand::random_range(0..self.capacity.div_ceil(2)));
        }
        let (sender, evicted) = oneshot::channel();
        queries.push_back(sender);
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use oneshot::error::TryRecvError;

    const CAPACITY: usize = 16;

    /// Starts a query at each step, which finishes after the steps that `duration` returns for it.
    /// Returns the queries that finished before they were evicted.
    fn finished(steps: usize, duration: impl Fn(usize) -> usize) -> Vec<usize> {
        let slots = QuerySlots::new(CAPACITY);
        let mut waiting: Vec<(usize, oneshot::Receiver<()>)> = Vec::new();
        let mut finished = Vec::new();
        for step in 0..steps {
            waiting.push((step, slots.acquire()));
            waiting.retain_mut(|(_, slot)| slot.try_recv() == Err(TryRecvError::Empty));
            assert!(waiting.len() <= CAPACITY);
            let done = waiting.extract_if(.., |(start, _)| step - *start == duration(*start));
            finished.extend(done.map(|(start, _)| start));
        }
        finished
    }

    #[test]
    fn unanswered_queries_never_evict_quick_ones() {
        let duration = |query| {
            if query % 10 == 0 {
                CAPACITY / 2
            } else {
                usize::MAX
            }
        };
        assert_eq!(finished(1_000, duration).len(), 100);
    }

    #[test]
    fn a_slow_query_keeps_its_slot_while_others_are_free() {
        let duration = |query| if query == 0 { 999 } else { 3 };
        assert!(finished(1_000, duration).contains(&0));
    }

    #[test]
    fn an_overload_of_slow_queries_still_gets_responses() {
        let count = finished(1_000, |_| CAPACITY * 5 / 4).len();
        assert!(count > 300, "{count}");
    }
}
