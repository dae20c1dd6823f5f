//! The default size of each injected container.

use super::resource::{MIB, MILLICORE, Resource};

/// The job of an injected container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerRole {
    /// `maille-init`.
    Init,
    /// `maille-proxy` as the sidecar.
    Proxy,
    /// `maille-proxy` beside an Envoy, where it carries no traffic.
    Agent,
    /// `maille-envoy`.
    Envoy,
}

/// A container's need for one resource.
pub(super) struct ResourceProfile {
    /// Covers the container when idle. A HorizontalPodAutoscaler with a utilization target stops
    /// scaling if any container has no request.
    pub(super) request: u64,
    /// The limit as a percentage of the application's, since a larger application has more traffic.
    percent: u64,
    /// The smallest default limit.
    floor: u64,
    /// The largest default limit for each thread.
    ceiling: u64,
}

impl ContainerRole {
    pub(super) fn profile(self, resource: Resource) -> ResourceProfile {
        use Resource::{Cpu, EphemeralStorage, Memory};
        let (request, percent, floor, ceiling) = match (self, resource) {
            // It runs before the application, so up to the application's limit costs no quota.
            (Self::Init, Cpu) => (20, 100, 100, 1_000),
            (Self::Init, Memory) => (24, 100, 32, 64),
            // A worker thread cannot use more than one core.
            (Self::Proxy, Cpu) => (20, 25, 100, 1_000),
            (Self::Envoy, Cpu) => (50, 25, 100, 1_000),
            // The floor leaves room for buffers and for the in-memory volume `maille-data`.
            (Self::Proxy, Memory) => (24, 25, 128, 1_024),
            // An idle Envoy uses 67 MB.
            (Self::Envoy, Memory) => (96, 25, 192, 1_024),
            (Self::Agent, Cpu) => (20, 0, 50, 50),
            (Self::Agent, Memory) => (24, 0, 64, 64),
            // Only logs count, and by default the kubelet keeps 50 MiB of them.
            (_, EphemeralStorage) => (0, 0, 128, 128),
        };
        let unit = if resource == Cpu { MILLICORE } else { MIB };
        ResourceProfile {
            request: request * unit,
            percent,
            floor: floor * unit,
            ceiling: ceiling * unit,
        }
    }

    /// Raises an annotated limit that suits Maille's proxy, but with which Envoy could not start.
    pub(super) fn usable_limit(self, resource: Resource, limit: u64) -> u64 {
        if (self, resource) == (Self::Envoy, Resource::Memory) {
            limit.max(self.profile(resource).request)
        } else {
            limit
        }
    }
}

impl ResourceProfile {
    /// Returns the default limit beside an application whose limits add up to `application`.
    pub(super) fn limit(&self, application: u64, threads: u64) -> u64 {
        let share = application.saturating_mul(self.percent) / 100;
        share.min(self.ceiling * threads).max(self.floor)
    }
}
