//! Ends [handovers](controller_model::policies::handover) on the leader, once no client can send
//! by the configuration from before their change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tracing::{debug, info, warn};
use xds_api::maille::v1::Proxy;

use super::{ClusterClients, convergence};
use controller_core::consensus::handover::commit;
use controller_core::consensus::{Consensus, wait_throttled};
use controller_core::identity::now;
use controller_core::util::supervise::Stage;
use controller_k8s::AckSource;
use controller_model::policies::handover::Handover;
use controller_model::{Mesh, Name, Rollout, State, in_namespace};

/// Each poll queries every controller for its clients.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while all handovers have been logged as delayed.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The time after the last ACK for requests in flight, and for kube-proxy to follow the change.
const SETTLE_SECONDS: i64 = 3;
/// After this time, a proposer has written its change or given up.
const WRITE_SECONDS: i64 = 60;
/// After this time, the reason that a handover has not ended is logged.
const LAG_SECONDS: i64 = 60;
/// Handovers in one namespace. They accumulate only while a client lags.
const MAX_HANDOVERS: usize = 256;

/// What the leader has seen of one handover. A new leader starts again from the current index.
#[derive(Debug, Default)]
struct Progress {
    /// A mesh index that has the change for all clients.
    written_index: Option<u64>,
    /// When all clients had ACKed that index, in Unix seconds.
    converged_at: Option<i64>,
    is_reported: bool,
}

impl Progress {
    /// Returns the reason why the former servers still need their policies, if there is one.
    fn obstacle(&mut self, mesh: &Mesh, handover: &Handover, proxies: &[Proxy]) -> Option<String> {
        let namespace = &handover.name.namespace;
        let mut staged = mesh.rollout().into_iter().flat_map(Rollout::keys);
        if staged.any(|key| key.name.namespace == *namespace) {
            self.written_index = None;
            return Some("a staged rollout is in progress".to_owned());
        }
        let index = *self.written_index.get_or_insert(mesh.index());
        // After any NACK, a client may still have the earlier routes.
        if let Some(client) = proxies.iter().find(|it| it.clean_through < index) {
            return Some(format!("the proxy {} lags", client.node));
        }
        in_namespace(mesh.service_exports(), namespace).next()?;
        let is_cut_off = mesh.peered_meshes().iter().any(|it| !it.is_connected());
        is_cut_off.then(|| "the link to a peered mesh is down".to_owned())
    }
}

#[derive(Debug, Default)]
struct HandoverTracker(BTreeMap<Name, Progress>);

impl HandoverTracker {
    /// Returns the updates to commit. `now` is in Unix seconds.
    fn step(&mut self, state: &State, proxies: &[Proxy], now: i64) -> Vec<Handover> {
        let mesh = state.mesh();
        self.0.retain(|name, _| mesh.handovers().contains_key(name));
        let mut handovers = Vec::from_iter(mesh.handovers().values());
        handovers.sort_by_key(|it| it.started_at);
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for name in mesh.handovers().keys() {
            *counts.entry(&name.namespace).or_default() += 1;
        }
        let (mut updates, mut offline) = (Vec::new(), None);
        for handover in handovers {
            let (namespace, age) = (handover.name.namespace.as_str(), now - handover.started_at);
            let progress = self.0.entry(handover.name.clone()).or_default();
            if progress.converged_at.is_none() && (handover.is_written || age > WRITE_SECONDS) {
                let obstacle = progress.obstacle(mesh, handover, proxies).or_else(|| {
                    // A host that delays one handover also delays the later ones.
                    if offline.is_none() {
                        let (known, started) = (proxies.iter(), handover.started_at);
                        offline =
                            convergence::certificate_holders(state, known, started, now).pop();
                    }
                    Some(format!("the proxy {} is offline", offline.as_ref()?.node))
                });
                if obstacle.is_none() {
                    progress.converged_at = Some(now);
                } else if age > LAG_SECONDS && !std::mem::replace(&mut progress.is_reported, true) {
                    info!(
                        namespace,
                        reason = obstacle,
                        "servers keep their former policies"
                    );
                }
            }
            let count = counts.entry(namespace).or_default();
            let is_excess = *count > MAX_HANDOVERS;
            if is_excess {
                warn!(
                    namespace,
                    "too many changes wait for a lagging client; servers drop their oldest former policies"
                );
            }
            if is_excess
                || progress
                    .converged_at
                    .is_some_and(|it| now >= it + SETTLE_SECONDS)
            {
                *count -= 1;
                updates.push(handover.removal());
            } else if !handover.withheld.is_empty() {
                let mut confirmed = Handover::clone(handover);
                confirmed.confirm(proxies);
                updates.extend((confirmed != **handover).then_some(confirmed));
            }
        }
        updates
    }

    /// Returns whether a handover is recent, or about to end.
    fn is_urgent(&self, state: &State) -> bool {
        let mut all = state.mesh().handovers().keys().map(|it| self.0.get(it));
        all.any(|progress| progress.is_none_or(|it| !it.is_reported || it.converged_at.is_some()))
    }
}

/// Starts the task that ends handovers while this controller is the leader.
pub(crate) fn start_handovers(stage: &Stage, clients: Arc<ClusterClients>) {
    stage.spawn_until_stopped("handovers", async move {
        let consensus: &dyn Consensus = &clients.raft;
        let (mut is_leader, mut states) = (consensus.leader_watch(), consensus.state());
        let mut tracker = HandoverTracker::default();
        let has_handovers = |state: &Arc<State>| !state.mesh().handovers().is_empty();
        while wait_throttled(&mut states, has_handovers).await.is_ok()
            && is_leader.wait_for(|is_leader| *is_leader).await.is_ok()
        {
            let state = states.borrow().clone();
            let proxies = AckSource::proxies(&*clients).await;
            for update in tracker.step(&state, &proxies, now()) {
                if let Err(error) = commit(consensus, update).await {
                    debug!(failure = %error, "cannot update a policy handover yet");
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let urgent = wait_throttled(&mut states, |state| tracker.is_urgent(state));
            tokio::time::timeout(SLOW_POLL_INTERVAL, urgent).await.ok();
        }
    });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use prost::Message;

    use super::*;
    use controller_model::command::{Issue, IssueCertificate, StageObjects};
    use controller_model::policies::handover::{Assignment, WorkloadPort};
    use controller_model::testing::{TestLog, puts};
    use controller_model::{Command, IssuanceRecord};

    const START: i64 = 1_800_000_000;

    fn log_with(is_written: bool, withheld: Vec<WorkloadPort>) -> (TestLog, Handover) {
        let handover = Handover {
            name: Name::new("shop", "1"),
            assignments: vec![Assignment::default()],
            withheld,
            started_at: START,
            is_written,
            assigned_index: 3,
        };
        let mut log = TestLog::new();
        log.set_level(xds_api::node::LEVEL);
        log.run(Command::UpdateHandover(handover.clone()));
        (log, handover)
    }

    /// Returns the seconds after which a handover ends, if its only client ACKs after `lag`.
    fn lifetime(log: &TestLog, lag: i64) -> i64 {
        let mut tracker = HandoverTracker::default();
        let ends = |seconds: &i64| {
            let client = Proxy {
                node: "shop/client".to_owned(),
                clean_through: if *seconds < lag { 0 } else { u64::MAX },
                ..Proxy::default()
            };
            let updates = tracker.step(&log.state, &[client], START + seconds);
            updates.iter().any(|it| it.assignments.is_empty())
        };
        (0..1000).find(ends).unwrap()
    }

    #[test]
    fn a_handover_outlasts_its_write_and_every_client_that_can_send() {
        let (mut log, _) = log_with(true, Vec::new());
        assert_eq!(lifetime(&log, 0), SETTLE_SECONDS);
        assert_eq!(lifetime(&log, 200), 200 + SETTLE_SECONDS);
        let (abandoned, _) = log_with(false, Vec::new());
        assert_eq!(lifetime(&abandoned, 0), WRITE_SECONDS + 1 + SETTLE_SECONDS);

        let record = IssuanceRecord {
            spiffe_id: "spiffe://test.mesh/ns/shop/sa/asleep".to_owned(),
            workload: "shop/asleep".to_owned(),
            not_before: START - 300,
            not_after: START + 500,
            ..IssuanceRecord::default()
        };
        let certificates = vec![IssueCertificate {
            record: record.encode_to_vec().into(),
            ..IssueCertificate::default()
        }];
        let issued = log.run(Command::Issue(Issue { certificates }));
        issued.into_result().unwrap();
        assert_eq!(lifetime(&log, 0), 501 + SETTLE_SECONDS);
    }

    #[test]
    fn only_a_rollout_in_its_namespace_delays_a_handover() {
        let is_delayed = |namespace: &str| {
            let (mut log, handover) = log_with(true, Vec::new());
            let workload = format!(
                "{{apiVersion: maille.dev/v1alpha1, kind: Workload, \
                 metadata: {{name: w, namespace: {namespace}}}, spec: {{}}}}"
            );
            let Command::WriteObjects(write) = puts(&workload) else {
                unreachable!();
            };
            let stage = StageObjects {
                write,
                ..StageObjects::default()
            };
            log.run(Command::StageObjects(stage)).into_result().unwrap();
            let obstacle = Progress::default().obstacle(log.state.mesh(), &handover, &[]);
            obstacle.is_some()
        };
        assert_eq!(["shop", "desk"].map(is_delayed), [true, false]);
    }

    #[test]
    fn a_server_is_withheld_until_all_its_streams_have_acked() {
        let port = WorkloadPort {
            workload: "green".to_owned(),
            port: 8080,
        };
        let (log, mut handover) = log_with(true, vec![port]);
        let step = |indexes: &[u64]| {
            let streams = Vec::from_iter(indexes.iter().map(|index| Proxy {
                node: "shop/green".to_owned(),
                clean_through: *index,
                ..Proxy::default()
            }));
            HandoverTracker::default().step(&log.state, &streams, START)
        };
        assert_eq!(step(&[]), []);
        assert_eq!(step(&[log.index, 1]), []);
        handover.withheld.clear();
        assert_eq!(step(&[log.index, log.index]), [handover]);
    }
}
