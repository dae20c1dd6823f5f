//! The names, addresses and dependencies of a simulated cluster's objects.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use xds_api::envoy::config::core::v3::Node;
use xds_api::node::{LEVEL, NATIVE_AGENT, NodeInfo};

/// The pods of each Service.
const REPLICAS: u32 = 5;
const SERVICES_PER_NAMESPACE: u32 = 100;
const PODS_PER_NODE: u32 = 100;
/// The Services that each proxy subscribes to.
const SUBSCRIPTIONS: u32 = 20;
/// A prime, so that its multiples visit every slot.
const STRIDE: u64 = 7_919;
/// Precedes the creation time in a pod's name.
const TIME_PREFIX: &str = "-at-";
/// The digits of a Unix time in milliseconds.
const TIME_DIGITS: usize = 13;

/// The size of a cluster. Every proxy subscribes to Service 0, so a change of it reaches them all.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Topology {
    /// A multiple of 100.
    pub pods: u32,
    /// Whether each Service has a route and an `AuthorizationPolicy`.
    pub has_policies: bool,
    /// Whether the sidecars also fetch the first Services of their namespace, as real ones do.
    pub preloads: bool,
}

/// A pod. Its replacement has the same slot.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SimulatedPod {
    /// The position among all pods, which determines the Service and the node.
    pub slot: u32,
    /// The number of earlier pods in the slot.
    pub generation: u32,
    /// In Unix milliseconds. It is part of the name, so a proxy can tell the age of an update.
    pub created: u64,
}

/// A Service, by its number.
#[derive(Debug, Clone, Copy)]
pub(super) struct SimulatedService(pub(super) u32);

impl Topology {
    /// The slot of a pod of Service 0.
    pub const SHARED_SLOT: u32 = 0;

    pub fn services(self) -> u32 {
        self.pods / REPLICAS
    }

    pub(super) fn namespaces(self) -> u32 {
        self.services().div_ceil(SERVICES_PER_NAMESPACE)
    }

    pub(super) fn nodes(self) -> u32 {
        self.pods.div_ceil(PODS_PER_NODE)
    }

    /// Returns the slot of the nth replacement. It never belongs to Service 0.
    pub fn churned_slot(self, number: u64) -> u32 {
        REPLICAS + (number * STRIDE % u64::from(self.pods - REPLICAS)) as u32
    }

    /// Returns the slots outside Service 0, starting with the last that the churn reaches.
    pub fn least_churned_slots(self) -> impl Iterator<Item = u32> {
        let numbers = (0..u64::from(self.pods - REPLICAS)).rev();
        numbers.map(move |number| self.churned_slot(number))
    }

    /// Returns the Services that a pod calls, starting with Service 0.
    pub(super) fn dependencies(self, pod: SimulatedPod) -> Vec<SimulatedService> {
        let others = self.services() - 1;
        let first = (u64::from(pod.service().0) * STRIDE % u64::from(others)) as u32;
        let step = others / (SUBSCRIPTIONS - 1);
        let spread = (0..SUBSCRIPTIONS - 1).map(|index| 1 + (first + index * step) % others);
        [0].into_iter()
            .chain(spread)
            .map(SimulatedService)
            .collect()
    }
}

impl SimulatedService {
    pub(super) fn name(self) -> String {
        format!("service-{}", self.0)
    }

    pub(super) fn namespace(self) -> String {
        namespace(self.0 / SERVICES_PER_NAMESPACE)
    }

    pub(super) fn cluster_ip(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 0, 1).to_bits() + self.0)
    }

    /// Returns the name of the Service's xDS cluster and endpoints.
    pub(super) fn cluster(self) -> String {
        format!("{}/{}:80", self.namespace(), self.name())
    }

    pub(super) fn slots(self) -> Range<u32> {
        self.0 * REPLICAS..(self.0 + 1) * REPLICAS
    }

    /// Returns the Service's first pod as it was at the start, except for its name.
    pub(super) fn first_pod(self) -> SimulatedPod {
        SimulatedPod {
            slot: self.0 * REPLICAS,
            generation: 0,
            created: 0,
        }
    }
}

impl SimulatedPod {
    pub(super) fn service(self) -> SimulatedService {
        SimulatedService(self.slot / REPLICAS)
    }

    pub(super) fn name(self) -> String {
        format!("pod-{}{TIME_PREFIX}{}", self.slot, self.created)
    }

    /// Returns a service account token that the simulated API server accepts.
    pub(super) fn token(self) -> String {
        let service = self.service();
        format!("{}:{}/{}", service.namespace(), service.name(), self.name())
    }

    /// Returns the node that the pod's sidecar sends to a controller.
    pub(super) fn xds_node(self) -> Node {
        let claim = NodeInfo {
            namespace: self.service().namespace(),
            workload: self.name(),
            service_account: self.service().name(),
            agent: NATIVE_AGENT.to_owned(),
            level: Some(LEVEL),
            ..NodeInfo::default()
        };
        claim.to_node()
    }

    pub(super) fn node(self) -> u32 {
        self.slot / PODS_PER_NODE
    }

    /// Returns the address, which differs from that of the slot's previous pod.
    pub(super) fn ip(self) -> Ipv4Addr {
        let network = Ipv4Addr::new(
            10,
            if self.generation.is_multiple_of(2) {
                128
            } else {
                192
            },
            0,
            1,
        );
        Ipv4Addr::from_bits(network.to_bits() + self.slot)
    }
}

pub(super) fn namespace(number: u32) -> String {
    format!("team-{number}")
}

/// Returns the creation times of the pods that an encoded resource names.
pub(super) fn creation_times(resource: &[u8]) -> impl Iterator<Item = u64> {
    let windows = resource.windows(TIME_PREFIX.len() + TIME_DIGITS);
    let digits = windows.filter_map(|window| window.strip_prefix(TIME_PREFIX.as_bytes()));
    digits.filter_map(|digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

/// Returns the Unix time in milliseconds, which all processes of a simulation share.
pub fn unix_millis() -> u64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed();
    elapsed.unwrap_or_default().as_millis() as u64
}
