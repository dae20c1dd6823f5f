//! Fetches the keys of a new source before its policy is committed, so that valid tokens do not
//! fail while the policy waits for them.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tracing::debug;

use super::refresh::{fetch_update, proposal};
use crate::consensus::Consensus;
use controller_model::Command;
use controller_model::policies::key_sets::KeySource;

/// How long fetching may delay a write. The leader fetches the rest once the policy exists.
const BUDGET: Duration = Duration::from_secs(3);
/// The sources that one write fetches, which bounds its sockets.
const MAX_SOURCES: usize = 32;

/// Fetches and commits the keys that `command`, which must be authorized, would start to need.
pub async fn prefetch_keys(consensus: &dyn Consensus, author: &str, command: Command) {
    let before = consensus.state().borrow().clone();
    let (after, _) = before.dry_run(author, command);
    let settings = after.mesh().settings();
    let settings = &settings
        .map(|it| it.object.spec.jwt.clone())
        .unwrap_or_default();
    let known = before.mesh().key_sources();
    let sources = after.mesh().key_sources().into_keys();
    let new = sources.filter(|source| !known.contains_key(source));
    let prefetch = async |source: KeySource| {
        let fetching = fetch_update(settings, &source);
        if let Ok(update) = timeout(BUDGET, fetching).await
            && let Err(failure) = consensus.propose(proposal(author, update)).await
        {
            debug!(%failure, "cannot commit the prefetched keys of a JWT issuer");
        }
    };
    join_all(new.take(MAX_SOURCES).map(prefetch).collect::<Vec<_>>()).await;
}
