//! When each part of a handover ends. Pure; times are in Unix seconds.
//!
//! | Part | Lasts |
//! |---|---|
//! | A withheld server | Until it ACKs its policies, or leaves |
//! | A former restriction | While a running proxy or a staged rollout may route to its server |
//! | A former `Allow` policy | As long, but at most [`GRACE_SECONDS`] after any rollout |
//! | The traffic that this has admitted | [`DRAIN_SECONDS`] longer |

use std::sync::OnceLock;

use tracing::info;
use xds_api::maille::v1::Proxy;
use xds_api::node::ENVOY_AGENT;

use crate::fleet::convergence;
use controller_model::policies::handover::{Handover, Stage};
use controller_model::{Affected, Mesh, MeshMode, Name, State, in_namespace};

/// The time after the last ACK for requests in flight, and for kube-proxy to follow the change.
const SETTLE_SECONDS: i64 = 3;
/// After this time, a proposer has written its change or given up.
const WRITE_SECONDS: i64 = 60;
/// After this time, the reason that a handover has not ended is reported.
const OVERDUE_SECONDS: i64 = 30;
/// How long a lagging client is admitted by a former policy, and a stopped host is waited for.
const GRACE_SECONDS: i64 = 5 * 60;
/// How long the requests and connections that a former policy has admitted may continue.
const DRAIN_SECONDS: i64 = 60 * 60;

/// The mesh and its proxies at one poll.
pub(super) struct Fleet<'a> {
    state: &'a State,
    /// The connected and the registered proxies.
    proxies: Vec<Proxy>,
    /// The other holders of certificates. Finding them reads the issuance log.
    stopped: OnceLock<Vec<Proxy>>,
    now: i64,
}

impl<'a> Fleet<'a> {
    pub(super) const fn new(state: &'a State, proxies: Vec<Proxy>, now: i64) -> Self {
        Self {
            state,
            proxies,
            stopped: OnceLock::new(),
            now,
        }
    }

    fn stopped(&self) -> &[Proxy] {
        self.stopped.get_or_init(|| {
            convergence::certificate_holders(self.state, self.proxies.iter(), self.now, self.now)
        })
    }
}

/// A proxy that may lack a handover's change.
pub(super) struct Laggard {
    pub(super) node: String,
    /// False for an Envoy, which has the endpoints of all Services.
    pub(super) may_be_unrelated: bool,
    is_stopped: bool,
}

/// The point from which all clients are sent a change.
#[derive(Clone, Copy, Debug)]
struct Release {
    index: u64,
    at: i64,
}

/// What the leader has seen of one handover. A new leader starts again from the current index.
#[derive(Debug, Default)]
pub(super) struct Progress {
    release: Option<Release>,
    /// Since when no client routes to the former servers.
    converged_at: Option<i64>,
    is_logged: bool,
}

impl Progress {
    /// Returns the proxies that have not ACKed the change. Call it before each [`Self::step`].
    pub(super) fn laggards(&mut self, handover: &Handover, fleet: &Fleet<'_>) -> Vec<Laggard> {
        let mesh = fleet.state.mesh();
        if handover.stage() == Stage::Draining {
            self.converged_at.get_or_insert(fleet.now);
        }
        if self.converged_at.is_some() {
            return Vec::new();
        }
        let is_written = handover.is_written || fleet.now > handover.started_at + WRITE_SECONDS;
        // A rollout that begins later has a handover of its own.
        let is_staged = self.release.is_none() && is_staged(mesh, handover);
        if !is_written || is_staged {
            return Vec::new();
        }
        let release = *self.release.get_or_insert(Release {
            index: mesh.index(),
            at: fleet.now,
        });

        let laggard = |proxy: &Proxy, is_stopped| Laggard {
            node: proxy.node.clone(),
            may_be_unrelated: proxy.kind != ENVOY_AGENT,
            is_stopped,
        };
        // After any NACK, a client may still have the earlier routes.
        let lagging = fleet
            .proxies
            .iter()
            .filter(|proxy| proxy.clean_through < release.index);
        let mut laggards = Vec::from_iter(lagging.map(|proxy| laggard(proxy, false)));
        if fleet.now < release.at + GRACE_SECONDS {
            laggards.extend(fleet.stopped().iter().map(|proxy| laggard(proxy, true)));
        }
        laggards
    }

    /// Returns the update to commit. `laggard` is one that may route to the former servers.
    pub(super) fn step(
        &mut self,
        handover: &Handover,
        fleet: &Fleet<'_>,
        laggard: Option<&Laggard>,
    ) -> Option<Handover> {
        let mesh = fleet.state.mesh();
        let has_passed =
            |start: Option<i64>, seconds| start.is_some_and(|start| fleet.now >= start + seconds);
        let released_at = self.release.map(|release| release.at);
        let obstacle = obstacle(mesh, handover, laggard).filter(|_| self.converged_at.is_none());
        if released_at.is_some() && obstacle.is_none() {
            self.converged_at.get_or_insert(fleet.now);
        }

        let mut next = handover.clone();
        next.confirm(&fleet.proxies);
        next.withheld.retain(|port| {
            let instance = mesh.instance(&Name::new(&handover.name.namespace, &port.workload));
            instance.is_some_and(|instance| instance.mesh() != MeshMode::None)
        });
        let has_stages = handover.stage() != Stage::Single;
        if has_passed(self.converged_at, SETTLE_SECONDS) {
            let is_draining = has_stages
                && !has_passed(self.converged_at, DRAIN_SECONDS)
                && handover
                    .assignments
                    .iter()
                    .any(|assignment| mesh.needs_draining(assignment));
            // A single stage cannot withhold a pod that never starts without keeping all policies.
            if !is_draining && (next.withheld.is_empty() || !has_stages) {
                return Some(handover.removal());
            }
            next.set_stage(Stage::Draining);
        } else if handover.stage() == Stage::Granting && has_passed(released_at, GRACE_SECONDS) {
            next.set_stage(Stage::Restricting);
        }

        let since = released_at.or(self.converged_at);
        let is_overdue = has_passed(since, OVERDUE_SECONDS) || !handover.delay.is_empty();
        let delay = obstacle
            .or_else(|| withheld_server(&next, fleet))
            .filter(|_| is_overdue);
        if delay.is_some() && !std::mem::replace(&mut self.is_logged, true) {
            info!(
                namespace = handover.name.namespace,
                reason = delay,
                proxy = laggard.map(|laggard| &laggard.node),
                "a policy handover is overdue"
            );
        }
        next.delay = delay.unwrap_or_default();
        (next != *handover).then_some(next)
    }

    /// Returns whether a handover is likely to advance within seconds.
    pub(super) fn is_urgent(&self, handover: &Handover, now: i64) -> bool {
        let since = self.converged_at.or(self.release.map(|release| release.at));
        let is_active = handover.stage() != Stage::Draining || !handover.withheld.is_empty();
        is_active && now <= since.unwrap_or(handover.started_at) + OVERDUE_SECONDS
    }
}

/// Returns whether a staged rollout moves one of a handover's policies or servers.
fn is_staged(mesh: &Mesh, handover: &Handover) -> bool {
    let Some(rollout) = mesh.rollout() else {
        return false;
    };
    let staged = Affected::between(mesh, rollout.mesh());
    handover.assignments.iter().any(|assignment| {
        staged.policies.contains(&assignment.policy)
            || assignment
                .workloads(mesh)
                .iter()
                .any(|workload| staged.servers.contains(workload))
    })
}

/// Says why the former servers still need their policies.
fn obstacle(mesh: &Mesh, handover: &Handover, laggard: Option<&Laggard>) -> Option<String> {
    let mut exports = in_namespace(mesh.service_exports(), &handover.name.namespace);
    let is_exported = exports
        .any(|(service, _)| handover.services.is_empty() || handover.services.contains(service));
    // The text is for the users of the handover's namespace.
    let name = |laggard: &Laggard| match laggard.node.split_once('/') {
        Some((namespace, _)) if namespace == handover.name.namespace => {
            format!("the proxy {}", laggard.node)
        }
        _ => "a proxy of another namespace".to_owned(),
    };
    let cause = match laggard {
        Some(laggard) if laggard.is_stopped => format!(
            "{} has stopped, and may still route to them; that ends within five minutes",
            name(laggard)
        ),
        Some(laggard) => format!(
            "{} lags and may route to them; find it in `maille proxies`, and restart it",
            name(laggard)
        ),
        None if is_exported && mesh.peered_meshes().iter().any(|peer| !peer.is_connected()) => {
            "the link to a peered mesh is down; see `maille get peerings`".to_owned()
        }
        None => return None,
    };
    Some(format!(
        "former servers keep their policies, because {cause}"
    ))
}

/// Names a withheld server that should be running.
fn withheld_server(handover: &Handover, fleet: &Fleet<'_>) -> Option<String> {
    let mut nodes = handover
        .withheld_workloads()
        .map(|workload| workload.to_string());
    let node = nodes.find(|node| fleet.proxies.iter().any(|proxy| proxy.node == *node))?;
    Some(format!(
        "the server {node} gets no requests until its proxy confirms its new policies; restart or remove it"
    ))
}

#[cfg(test)]
mod tests;
