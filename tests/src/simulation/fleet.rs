//! The simulated sidecars of one process.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use tokio_util::task::AbortOnDropHandle;

use super::dial::Dialer;
use super::proxy::{Observations, SimulatedProxy};
use super::topology::{SimulatedPod, Topology};

/// Running sidecars. Dropping this closes their connections.
#[derive(Debug)]
pub struct SimulatedFleet {
    topology: Topology,
    controllers: Arc<[SocketAddr]>,
    observations: Arc<Mutex<Observations>>,
    retains_endpoints: bool,
    /// By slot.
    proxies: HashMap<u32, (Arc<SimulatedProxy>, AbortOnDropHandle<Infallible>)>,
}

impl SimulatedFleet {
    /// Creates a fleet without sidecars, for controllers with these xDS addresses.
    pub fn new(topology: Topology, controllers: &[SocketAddr]) -> Self {
        Self {
            topology,
            controllers: controllers.into(),
            observations: Arc::default(),
            retains_endpoints: false,
            proxies: HashMap::new(),
        }
    }

    /// Makes the sidecars retain their endpoints, for [`Self::has_endpoint`].
    #[must_use]
    pub fn retaining_endpoints(mut self) -> Self {
        self.retains_endpoints = true;
        self
    }

    /// Returns whether any sidecar has a pod among its retained endpoints.
    pub fn has_endpoint(&self, pod: SimulatedPod) -> bool {
        self.proxies.values().any(|(it, _)| it.has_endpoint(pod))
    }

    /// Returns the slots of the pods that the sidecars subscribe to.
    pub fn subscribed_slots(&self) -> Vec<u32> {
        let services = self.proxies.values().flat_map(|(it, _)| &it.dependencies);
        let slots = BTreeSet::from_iter(services.flat_map(|service| service.slots()));
        slots.into_iter().collect()
    }

    /// Starts a pod's sidecar, and stops that of the slot's previous pod.
    pub fn start(&mut self, pod: SimulatedPod) {
        let proxy = Arc::new(SimulatedProxy {
            pod,
            dependencies: self.topology.dependencies(pod),
            preloads: self.topology.preloads,
            dialer: Dialer {
                controllers: Arc::clone(&self.controllers),
                slot: pod.slot,
            },
            observations: Arc::clone(&self.observations),
            current_as_of: Default::default(),
            is_reporting: Default::default(),
            renewed_at: Default::default(),
            endpoints: self.retains_endpoints.then(Mutex::default),
        });
        let running = Arc::clone(&proxy);
        let task = AbortOnDropHandle::new(tokio::spawn(async move { running.run().await }));
        self.proxies.insert(pod.slot, (proxy, task));
    }

    /// Returns the observations since the last call.
    pub fn take_observations(&self) -> Observations {
        let recorded = self.observations.lock();
        let recorded = std::mem::take(&mut *recorded.unwrap_or_else(PoisonError::into_inner));
        let proxies = || self.proxies.values().map(|(proxy, _)| proxy);
        let times = || proxies().map(|proxy| proxy.current_as_of.load(Relaxed));
        Observations {
            starting: times().filter(|time| *time == 0).count(),
            not_reporting: proxies()
                .filter(|it| !it.is_reporting.load(Relaxed))
                .count(),
            renewed_as_of: proxies().map(|it| it.renewed_at.load(Relaxed)).min(),
            current_as_of: times().filter(|time| *time > 0).min(),
            ..recorded
        }
    }
}
