//! Polls the proxies that cannot enforce every policy. Their streams are not in the replicated
//! state, so no watch reports them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::writer::AckSource;
use controller_capabilities::{LimitedProxies, may_have_gaps};
use controller_core::consensus::wait_throttled;
use controller_model::{Kind, State};

/// The longest delay between a proxy's arrival and its appearance in a status.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Publishes each change of the proxies while the mesh has a policy that they may not enforce.
pub(crate) async fn poll(
    source: &dyn AckSource,
    mut states: watch::Receiver<Arc<State>>,
    published: watch::Sender<Arc<LimitedProxies>>,
) {
    let has_policies = |state: &Arc<State>| {
        let mut kinds = Kind::ALL.into_iter();
        kinds.any(|kind| may_have_gaps(state.mesh(), kind))
    };
    while wait_throttled(&mut states, has_policies).await.is_ok() {
        let current = Arc::new(LimitedProxies::new(&source.limited_proxies().await));
        if *published.borrow() != current {
            published.send_replace(current);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
