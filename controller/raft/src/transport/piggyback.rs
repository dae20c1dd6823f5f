//! Piggybacks the commit index on the next entries.
//!
//! openraft sends each follower an empty `AppendEntries` whenever the commit index advances, which
//! doubles the messages for each entry. A busy leader sends new entries a moment later, and every
//! request carries the commit index.

use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;

use crate::types::Types;

/// How long an empty request waits for a successor. Followers apply an entry this much later.
const MAX_COMMIT_DELAY: Duration = Duration::from_millis(1);

/// Omits each empty request that another one follows at once. The first request is never delayed,
/// because it may be a heartbeat or a probe.
pub(super) fn piggyback_commits(
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
) -> impl Stream<Item = AppendEntriesRequest<Types>> {
    let start = (requests.fuse(), true);
    stream::unfold(start, |(mut requests, is_first)| async move {
        let mut request = requests.next().await?;
        if !is_first
            && request.entries.is_empty()
            && let Ok(Some(next)) = tokio::time::timeout(MAX_COMMIT_DELAY, requests.next()).await
        {
            request = next;
        }
        Some((request, (requests, false)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Entry, Payload, from_stored_vote, log_id};
    use controller_store::log::{Position, Vote};

    /// A request with its number as the commit index.
    fn request(number: u64, has_entries: bool) -> AppendEntriesRequest<Types> {
        let log_id = log_id(Position {
            term: 1,
            leader: 1,
            index: number,
        });
        let entry = has_entries.then_some(Entry {
            log_id,
            payload: Payload::Blank,
        });
        AppendEntriesRequest {
            vote: from_stored_vote(Vote {
                term: 1,
                node: 1,
                committed: true,
            }),
            prev_log_id: None,
            leader_commit: Some(log_id),
            entries: entry.into_iter().collect(),
        }
    }

    /// Sends requests with or without entries on a stream that then stays open.
    async fn check(has_entries: &[bool], expected: &[u64]) {
        let requests = has_entries.iter().zip(0..);
        let requests = requests.map(|(has_entries, number)| request(number, *has_entries));
        let sent = piggyback_commits(stream::iter(requests).chain(stream::pending()));
        let sent = sent.take(expected.len()).collect::<Vec<_>>();
        let sent = tokio::time::timeout(Duration::from_secs(20), sent).await;
        let sent = sent.expect("a request was held back");
        let commits = sent.iter().filter_map(|it| it.leader_commit.as_ref());
        let numbers: Vec<u64> = commits.map(|id| id.index).collect();
        assert_eq!(numbers, expected, "{has_entries:?}");
    }

    #[tokio::test]
    async fn only_superseded_empty_requests_are_omitted() {
        check(&[true, false, true, true], &[0, 2, 3]).await;
        check(&[false, true], &[0, 1]).await;
        check(&[true, false], &[0, 1]).await;
    }
}
