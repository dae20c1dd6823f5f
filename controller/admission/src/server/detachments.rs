//! Reports the policies that committed changes have detached, as events. The webhook does not see
//! every change, and compares only one at a time.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use controller_core::consensus::Consensus;
use controller_core::util::analysis;
use controller_core::util::supervise::Stage;
use controller_k8s::{self as k8s, Client};
use controller_model::State;
use controller_xds::Detachments;

/// The pause after a comparison. The changes of that time are compared together.
const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the task, which is active while this controller is the leader.
pub fn start_detachment_events(stage: &Stage, client: Client, consensus: Arc<dyn Consensus>) {
    stage.spawn_until_stopped("policy events", async move {
        let mut is_leader = consensus.leader_watch();
        while is_leader.wait_for(|is_leader| *is_leader).await.is_ok() {
            tokio::select! {
                () = follow(&client, &*consensus) => {}
                () = async { drop(is_leader.wait_for(|is_leader| !is_leader).await) } => continue,
            }
            tokio::time::sleep(INTERVAL).await;
        }
    });
}

async fn follow(client: &Client, consensus: &dyn Consensus) {
    let mut states = consensus.state();
    // The entries of earlier terms were reported by their leaders.
    let Ok(mut before) = consensus.read().await else {
        return;
    };
    loop {
        let is_later = |state: &Arc<State>| state.mesh().index() > before.mesh().index();
        let Ok(after) = states.wait_for(is_later).await.map(|it| Arc::clone(&it)) else {
            return;
        };
        let current = Arc::clone(&after);
        let compare = move || Detachments::find(before.mesh(), current.mesh()).describe();
        for (policy, warning) in analysis::run_in_background(compare)
            .await
            .unwrap_or_default()
        {
            warn!(warning, "a change has detached a policy");
            if let Err(error) = k8s::publish_detachment(client, &after, &policy, &warning).await {
                warn!(%policy, %error, "cannot publish the event of a detached policy");
            }
        }
        before = after;
        tokio::time::sleep(INTERVAL).await;
    }
}
