//! The demo's proxyless gRPC apps, which use xDS directly and have no sidecar.

use super::{DataPlane, GREETER, GRPC, STRANGER, ServicePort, Workload, WorkloadSet};
use crate::namespaces::Host;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProxylessApps {
    /// A client that serves nothing.
    pub(crate) caller: Workload,
    /// The gRPC service.
    pub(crate) greeter: Workload,
    /// Replaces `greeter` when the checks replace an endpoint.
    pub(crate) greeter_spare: Workload,
    /// A client that is denied everywhere.
    pub(crate) denied_client: Workload,
}

static PROXYLESS_APPS: ProxylessApps = ProxylessApps {
    caller: proxyless_app(STRANGER, "caller-grpc", 41),
    greeter: proxyless_app(GREETER, "greeter-grpc", 42),
    greeter_spare: Workload {
        account: "greeter-grpc",
        ..proxyless_app(GREETER, "greeter-grpc-b", 44)
    },
    denied_client: proxyless_app(STRANGER, "stranger-grpc", 43),
};

/// The service that splits calls 90/10 between the native and the proxyless greeter.
pub(crate) const SPLIT: ServicePort = greeter_alias("greeting");

/// Destinations that a proxyless app first calls in the failover check, one for each disruption.
pub(crate) const FRESH_PROXYLESS: [ServicePort; 4] = [
    greeter_alias("fresh-grpc-0"),
    greeter_alias("fresh-grpc-1"),
    greeter_alias("fresh-grpc-2"),
    greeter_alias("fresh-grpc-3"),
];

const fn greeter_alias(service: &'static str) -> ServicePort {
    ServicePort {
        service,
        port: GRPC.number,
    }
}

const fn proxyless_app(template: Workload, name: &'static str, host: u8) -> Workload {
    Workload {
        name,
        account: name,
        kind: DataPlane::Grpc,
        host: Host(host),
        check_only: true,
        ..template
    }
}

/// Returns the proxyless apps, which run only if the demo has more than native sidecars.
pub(crate) fn proxyless_apps(sets: &[WorkloadSet]) -> Option<&'static ProxylessApps> {
    (sets.len() > 1).then_some(&PROXYLESS_APPS)
}

impl ProxylessApps {
    pub(crate) fn workloads(&self) -> [Workload; 4] {
        [
            self.caller,
            self.greeter,
            self.greeter_spare,
            self.denied_client,
        ]
    }

    /// The gRPC service.
    pub(crate) fn greeter_grpc(&self) -> ServicePort {
        ServicePort::new(&self.greeter, GRPC)
    }
}
