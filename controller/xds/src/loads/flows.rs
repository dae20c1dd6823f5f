//! Converts load reports into traffic statistics, for clients that send nothing better: Envoy and
//! proxyless gRPC.

use xds_api::maille::v1::{Direction, Flow, TrafficStats};

use super::report::{LoadTarget, TargetLoad};
use crate::scope::Dialect;
use controller_core::traffic::{Coverage, Series, service_party, workload_party};
use controller_model::{Instance, Mesh, MeshMode};

pub(super) fn to_series(
    mesh: &Mesh,
    dialect: Dialect,
    load: &TargetLoad,
) -> (Series, TrafficStats) {
    let (LoadTarget { port, pod }, counts) = (&load.target, &load.counts);
    let service = mesh.service(&port.service);
    let endpoints = match (pod, service) {
        (Some(pod), _) => vec![pod.clone()],
        (None, Some(service)) => mesh.select(&port.service.namespace, &service.selector),
        (None, None) => Vec::new(),
    };
    let sidecars = || {
        let instances = endpoints.iter().filter_map(|name| mesh.instance(name));
        instances.map(Instance::mesh)
    };
    let server = match pod {
        Some(pod) => workload_party(mesh, pod),
        None => service_party(&port.service),
    };
    let series = Series {
        direction: Direction::Outbound,
        coverage: if sidecars().any(|sidecar| sidecar == MeshMode::Native) {
            Coverage::BothEnds
        } else {
            Coverage::OneEnd
        },
        flow: Flow {
            server: Some(server),
            // Some of the traffic is plaintext if any endpoint has no sidecar.
            mtls: !endpoints.is_empty()
                && sidecars().filter(|it| *it != MeshMode::None).count() == endpoints.len(),
            service: service.map(|_| port.to_string()).unwrap_or_default(),
            ..Flow::default()
        },
    };
    // Envoy already counts most dropped requests as failures.
    let unsent = if dialect == Dialect::Envoy {
        0
    } else {
        counts.dropped
    };
    let failed = counts.failed.saturating_add(unsent);
    let stats = TrafficStats {
        requests: counts.succeeded.saturating_add(failed),
        failed,
        connections: counts.connections.saturating_add(counts.connections_failed),
        connections_failed: counts.connections_failed,
        connections_open: load.in_flight.connections,
        // The server's sidecar tells waiting requests from streams, and knows their age.
        in_flight: if series.coverage == Coverage::OneEnd {
            load.in_flight.requests
        } else {
            0
        },
        ..TrafficStats::default()
    };
    (series, stats)
}
