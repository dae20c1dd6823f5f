//! The stream of one node daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming};
use xds_api::maille::v1::{NodeAssignment, NodeReport};

use super::pod::{Pass, TrackedPod};
use super::service::NodeService;
use controller_core::security::pki;
use controller_k8s::NodePods;
use controller_model::State;

/// The interval between passes while a pod waits for its peers.
const WAIT_INTERVAL: Duration = Duration::from_millis(200);
/// The interval otherwise, for what is not watched: grants, NetworkPolicies and failed requests.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The pods of a node that are patched at once.
const CONCURRENCY: usize = 16;

pub(super) struct Session {
    pub(super) service: NodeService,
    pub(super) node: String,
    /// The UID of the daemon's own pod.
    pub(super) daemon: String,
    pub(super) report: NodeReport,
    pub(super) pods: BTreeMap<String, TrackedPod>,
    pub(super) is_uninstalled: bool,
}

impl Session {
    /// Runs until the daemon disconnects, or its pod is gone.
    pub(super) async fn run(
        mut self,
        mut reports: Streaming<NodeReport>,
        assignments: &mpsc::Sender<Result<NodeAssignment, Status>>,
    ) -> Result<(), Status> {
        let (sender, mut pods) = watch::channel(NodePods::new());
        let watching = self.service.backends.api.watch(&self.node, sender);
        let mut namespaces = pin!(self.service.backends.namespaces.cache.changes());
        let serving = async {
            // Before the first list, an assignment would stop all proxies.
            pods.changed().await.ok();
            let mut sent = None;
            loop {
                let current = pods.borrow_and_update().clone();
                let state = self.service.backends.states.borrow().clone();
                let assignment = self.assign(&current, &state).await?;
                if sent.as_ref() != Some(&assignment) {
                    assignments.send(Ok(assignment.clone())).await.ok();
                    sent = Some(assignment);
                }
                let interval = self.advance(&state).await;
                tokio::select! {
                    report = reports.message() => match report? {
                        Some(report) => self.report = report,
                        None => return Ok(()),
                    },
                    Ok(()) = pods.changed() => {}
                    Some(()) = namespaces.next() => {}
                    () = tokio::time::sleep(interval) => {}
                }
            }
        };
        tokio::select! {
            result = serving => result,
            () = watching => Err(Status::unavailable("the watch of the node's pods has ended")),
        }
    }

    async fn assign(
        &mut self,
        pods: &NodePods,
        state: &Arc<State>,
    ) -> Result<NodeAssignment, Status> {
        if !pods.contains_key(&self.daemon) {
            return Err(Status::permission_denied(
                "the daemon's pod is no longer on its node",
            ));
        }
        let backends = &self.service.backends;
        if self.report.is_terminating {
            // Kubernetes deletes a namespace's pods before its DaemonSets.
            let namespace = backends.namespaces.metadata(&backends.namespace).await;
            self.is_uninstalled |= namespace.is_ok_and(|it| it.get("deletionTimestamp").is_some())
                || backends.api.is_uninstalled(&backends.namespace).await == Ok(true);
        }
        let names = pods
            .values()
            .filter_map(|pod| pod.metadata.namespace.clone());
        let mut namespaces = BTreeMap::new();
        for name in names.collect::<BTreeSet<_>>() {
            namespaces.insert(
                Some(name.clone()),
                backends.namespaces.metadata(&name).await,
            );
        }
        let pass = Pass {
            service: &self.service,
            state,
            statuses: &self.report.pods,
            is_uninstalled: self.is_uninstalled,
        };
        let mut assignment = NodeAssignment {
            pods: BTreeMap::new(),
            roots: pki::trust_bundle(state.mesh()),
        };
        let mut previous = std::mem::take(&mut self.pods);
        for (uid, object) in pods {
            let tracked = match (
                &namespaces[&object.metadata.namespace],
                previous.remove(uid),
            ) {
                (Ok(namespace), previous) => {
                    TrackedPod::new(previous, object, namespace.clone(), pass)
                }
                (Err(_), Some(previous)) => previous,
                // Omitting a pod would stop its proxy.
                (Err(error), None) if pass.statuses.contains_key(uid) => {
                    return Err(Status::unavailable(error));
                }
                (Err(_), None) => continue,
            };
            let pod = tracked.assignment(uid, pass)?;
            assignment.pods.extend(pod.map(|pod| (uid.clone(), pod)));
            self.pods.insert(uid.clone(), tracked);
        }
        Ok(assignment)
    }

    /// Returns when the next pass is due.
    async fn advance(&mut self, state: &State) -> Duration {
        let pass = Pass {
            service: &self.service,
            state,
            statuses: &self.report.pods,
            is_uninstalled: self.is_uninstalled,
        };
        let mut pods: Vec<&mut TrackedPod> = self.pods.values_mut().collect();
        for chunk in pods.chunks_mut(CONCURRENCY) {
            join_all(chunk.iter_mut().map(|pod| pod.advance(pass))).await;
        }
        if self.pods.values().any(TrackedPod::is_waiting) {
            WAIT_INTERVAL
        } else {
            IDLE_INTERVAL
        }
    }
}
