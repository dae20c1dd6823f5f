//! Decides when a pod's peers are ready for its next step.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;
use xds_api::enrolment::{MODE_LABEL, STEP_LABEL};
use xds_api::maille::v1::Enrolment;

use controller_k8s::AckSource;
use controller_model::{Instance, Mesh, Name, in_namespace};

/// The time in which the other nodes apply their pods' steps.
const MIN_WAIT: Duration = Duration::from_secs(2);
/// A broken proxy or node elsewhere must not block a pod for ever.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// The sessions share one query of all controllers' proxies for this long.
const QUERY_LIFETIME: Duration = Duration::from_millis(500);

/// The progress of all connected proxies.
#[derive(Debug)]
pub(super) struct Acks {
    source: Arc<dyn AckSource>,
    cached: Mutex<Option<(Instant, u64)>>,
}

impl Acks {
    pub(super) fn new(source: Arc<dyn AckSource>) -> Self {
        let cached = Mutex::default();
        Self { source, cached }
    }

    /// Returns the mesh index through which all have responded.
    async fn index(&self) -> u64 {
        let mut cached = self.cached.lock().await;
        if let Some((_, index)) = cached.filter(|(at, _)| at.elapsed() < QUERY_LIFETIME) {
            return index;
        }
        let proxies = self.source.proxies().await;
        let connected = proxies.iter().filter(|proxy| !proxy.controller.is_empty());
        let indexes = connected.map(|proxy| proxy.clean_through.max(proxy.answered_through));
        cached
            .insert((Instant::now(), indexes.min().unwrap_or(u64::MAX)))
            .1
    }
}

/// One pod's wait between two steps.
#[derive(Debug)]
pub(super) struct Wait {
    from: Enrolment,
    pub(super) to: Enrolment,
    since: Instant,
    /// A mesh index at which the pod is at its current step.
    index: Option<u64>,
}

impl Wait {
    pub(super) fn start(from: Enrolment, to: Enrolment) -> Self {
        let (since, index) = (Instant::now(), None);
        Self {
            from,
            to,
            since,
            index,
        }
    }

    /// Returns whether all proxies know the pod's step, and the pods of its namespace that move with
    /// it have caught up.
    pub(super) async fn is_over(
        &mut self,
        pod: &Name,
        is_namespace_selected: bool,
        mesh: &Mesh,
        acks: &Acks,
    ) -> bool {
        if mesh
            .instance(pod)
            .is_none_or(|it| step(it) == Some(self.from))
        {
            self.index.get_or_insert(mesh.index());
        }
        let is_behind = |peer: &Instance| match self.to {
            Enrolment::Enrolled => step(peer) == Some(Enrolment::Standby),
            Enrolment::Standby => {
                let stays = is_namespace_selected || peer.labels.contains_key(MODE_LABEL);
                !stays && step(peer) == Some(Enrolment::Enrolled)
            }
            Enrolment::Leaving | Enrolment::Outbound => false,
        };
        let has_laggard = || {
            in_namespace(mesh.instances(), &pod.namespace).any(|(_, it)| is_behind(&it.instance))
        };
        match (self.since.elapsed(), self.index) {
            (waited, _) if waited > MAX_WAIT => true,
            (waited, Some(index)) if waited > MIN_WAIT && !has_laggard() => {
                acks.index().await >= index
            }
            _ => false,
        }
    }
}

fn step(instance: &Instance) -> Option<Enrolment> {
    Enrolment::from_label(instance.labels.get(STEP_LABEL)?)
}
