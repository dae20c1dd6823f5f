//! The demo's workloads and services, repeated for each kind of data plane.

mod objects;
mod proxyless;

use serde_json::{Value, json};

use super::namespaces::Host;

pub(crate) use objects::{
    NO_GUESTS, NO_STRANGERS, PRIVATE_PATH, check_objects, exporter_objects, gateway_objects,
    importer_objects, objects, outage, settings, test_object, to_yaml, upstreams,
};
pub(crate) use proxyless::{FRESH_PROXYLESS, ProxylessApps, SPLIT, proxyless_apps};

/// The namespace of all demo objects.
pub(crate) const NAMESPACE: &str = "demo";
/// The mesh's trust domain.
pub(crate) const TRUST_DOMAIN: &str = "demo.maille.dev";

/// A port of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WorkloadPort {
    pub(crate) name: &'static str,
    pub(crate) number: u16,
    /// The protocol's name in the sidecar's config.
    pub(crate) protocol: &'static str,
}

/// The kind of data plane that a workload uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataPlane {
    /// `maille-proxy run`.
    Native,
    /// Envoy, with `maille-proxy agent` beside it.
    Envoy,
    /// A proxyless gRPC app, with `maille-proxy agent` beside it.
    Grpc,
}

impl DataPlane {
    /// Returns the name used in check names.
    pub(crate) fn name(self) -> &'static str {
        match self {
            DataPlane::Native => "native",
            DataPlane::Envoy => "envoy",
            DataPlane::Grpc => "grpc",
        }
    }
}

/// A workload: a host with an application and a sidecar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) account: &'static str,
    pub(crate) kind: DataPlane,
    /// The `maille dev-app` subcommand that it serves with, if any.
    pub(crate) app: Option<&'static str>,
    /// The value of the label `version`, if any.
    version: Option<&'static str>,
    pub(crate) ports: &'static [WorkloadPort],
    pub(crate) host: Host,
    /// Whether only the checks need this workload.
    pub(crate) check_only: bool,
}

const fn port(name: &'static str, number: u16, protocol: &'static str) -> WorkloadPort {
    WorkloadPort {
        name,
        number,
        protocol,
    }
}

const HTTP: WorkloadPort = port("http", 8080, "http1");
const HTTP2: WorkloadPort = port("http2", 8081, "http2");
/// Application-level TLS.
pub(crate) const SECURE: WorkloadPort = port("secure", 8443, "tls");
const GRPC: WorkloadPort = port("grpc", 9000, "grpc");
/// Uses protocol detection: the mesh is not configured to know that this server speaks first.
const BANNER: WorkloadPort = port("banner", 7100, "detect");
/// A second port of the banner app, unknown to the mesh, as a baseline for direct connections.
pub(crate) const BANNER_DIRECT: u16 = 7101;
const API_PORTS: &[WorkloadPort] = &[HTTP, HTTP2, SECURE];

/// The workloads that exist once for each kind of sidecar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkloadSet {
    pub(crate) kind: DataPlane,
    /// The web frontend.
    pub(crate) web: Workload,
    /// The API's two versions.
    pub(crate) api: [Workload; 2],
    /// The gRPC service.
    pub(crate) greeter: Workload,
    /// The server-first TCP service.
    pub(crate) banner: Workload,
    /// A client that is denied everywhere. It serves nothing.
    pub(crate) denied_client: Workload,
}

/// The workload sets. The first is always present.
static SETS: [WorkloadSet; 2] = [
    NATIVE,
    WorkloadSet {
        kind: DataPlane::Envoy,
        web: envoy(WEB, "web-envoy", "web-envoy", 31),
        api: [
            envoy(API_V1, "api-v1-envoy", "api-envoy", 32),
            envoy(API_V2, "api-v2-envoy", "api-envoy", 33),
        ],
        greeter: envoy(GREETER, "greeter-envoy", "greeter-envoy", 34),
        banner: envoy(BANNER_HOST, "banner-envoy", "banner-envoy", 35),
        denied_client: envoy(STRANGER, "stranger-envoy", "stranger-envoy", 36),
    },
];

const NATIVE: WorkloadSet = WorkloadSet {
    kind: DataPlane::Native,
    web: WEB,
    api: [API_V1, API_V2],
    greeter: GREETER,
    banner: BANNER_HOST,
    denied_client: STRANGER,
};

/// The web frontend.
pub(crate) const WEB: Workload = server_workload("web", &[HTTP], 21);
/// The API's first version.
pub(crate) const API_V1: Workload = api("api-v1", "v1", 22);
/// The API's second version.
pub(crate) const API_V2: Workload = api("api-v2", "v2", 23);
const GREETER: Workload = server_workload("greeter", &[GRPC], 24);
/// The server-first TCP service.
pub(crate) const BANNER_HOST: Workload = server_workload("banner", &[BANNER], 25);
/// The ingress gateway in front of [`WEB`]. The Gateway has the same name.
pub(crate) const GATEWAY: Workload = Workload {
    account: "edge-maille",
    check_only: false,
    ..client_workload("edge", 29)
};
/// A client that is denied the API's private path. It serves nothing.
pub(crate) const GUEST: Workload = client_workload("guest", 26);
const STRANGER: Workload = client_workload("stranger", 28);
/// Replaces `api-v1` when the checks replace an endpoint.
const API_V1_SPARE: Workload = Workload {
    check_only: true,
    ..api("api-v1b", "v1", 27)
};

/// Creates a workload whose service account and application have its name.
const fn server_workload(name: &'static str, ports: &'static [WorkloadPort], host: u8) -> Workload {
    Workload {
        name,
        account: name,
        kind: DataPlane::Native,
        app: Some(name),
        version: None,
        ports,
        host: Host(host),
        check_only: false,
    }
}

const fn api(name: &'static str, version: &'static str, host: u8) -> Workload {
    Workload {
        account: "api",
        app: Some("api"),
        version: Some(version),
        ..server_workload(name, API_PORTS, host)
    }
}

const fn client_workload(name: &'static str, host: u8) -> Workload {
    Workload {
        app: None,
        check_only: true,
        ..server_workload(name, &[], host)
    }
}

/// Derives a workload that uses Envoy from a native one.
const fn envoy(
    template: Workload,
    name: &'static str,
    account: &'static str,
    host: u8,
) -> Workload {
    Workload {
        name,
        account,
        kind: DataPlane::Envoy,
        host: Host(host),
        ..template
    }
}

/// Returns the native set and, with `envoy`, the Envoy set.
pub(crate) fn sets(envoy: bool) -> &'static [WorkloadSet] {
    if envoy { &SETS } else { &SETS[..1] }
}

/// Returns all workloads of the demo.
pub(crate) fn workloads(sets: &[WorkloadSet]) -> Vec<Workload> {
    let mut all = sets
        .iter()
        .flat_map(WorkloadSet::workloads)
        .collect::<Vec<_>>();
    all.extend(proxyless_apps(sets).iter().flat_map(|all| all.workloads()));
    all.extend([GATEWAY, GUEST, API_V1_SPARE]);
    all
}

/// Returns pairs of workloads that replace each other in the checks. The first of each starts.
pub(crate) fn replaceable_pairs(sets: &[WorkloadSet]) -> Vec<[Workload; 2]> {
    let proxyless = proxyless_apps(sets).map(|all| [all.greeter, all.greeter_spare]);
    [[API_V1, API_V1_SPARE]]
        .into_iter()
        .chain(proxyless)
        .collect()
}

impl Workload {
    /// Returns the workload's SPIFFE ID.
    pub(crate) fn identity(&self) -> String {
        format!("spiffe://{TRUST_DOMAIN}/ns/{NAMESPACE}/sa/{}", self.account)
    }

    /// Returns whether the workload is the gateway, which has no application and no redirection.
    pub(crate) fn is_gateway(&self) -> bool {
        self.name == GATEWAY.name
    }

    /// Returns the workload's labels. The label `app` is its service account.
    pub(crate) fn labels(&self) -> Value {
        let mut labels = json!({"app": self.account});
        if let Some(version) = self.version {
            labels["version"] = json!(version);
        }
        labels
    }

    /// Returns the workload's set. Proxyless apps map to the native set.
    pub(crate) fn set(&self) -> &'static WorkloadSet {
        match self.kind {
            DataPlane::Native | DataPlane::Grpc => &SETS[0],
            DataPlane::Envoy => &SETS[1],
        }
    }
}

impl WorkloadSet {
    fn workloads(&self) -> Vec<Workload> {
        let [first, second] = self.api;
        vec![
            self.web,
            first,
            second,
            self.greeter,
            self.banner,
            self.denied_client,
        ]
    }

    /// The API over HTTP/1, behind the 90/10 route.
    pub(crate) const fn api_http(&self) -> ServicePort {
        ServicePort::new(&self.api[0], HTTP)
    }

    /// The API over HTTP/2.
    pub(crate) const fn api_http2(&self) -> ServicePort {
        ServicePort::new(&self.api[0], HTTP2)
    }

    /// The API over its own TLS.
    pub(crate) const fn api_tls(&self) -> ServicePort {
        ServicePort::new(&self.api[0], SECURE)
    }

    /// The gRPC service.
    pub(crate) const fn greeter_grpc(&self) -> ServicePort {
        ServicePort::new(&self.greeter, GRPC)
    }

    /// The server-first service.
    pub(crate) const fn banner_tcp(&self) -> ServicePort {
        ServicePort::new(&self.banner, BANNER)
    }

    fn targets(&self) -> [ServicePort; 5] {
        [
            self.api_http(),
            self.api_http2(),
            self.api_tls(),
            self.greeter_grpc(),
            self.banner_tcp(),
        ]
    }
}

/// A port of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServicePort {
    pub(crate) service: &'static str,
    pub(crate) port: u16,
}

impl ServicePort {
    /// A service has the name of its workload's service account.
    const fn new(workload: &Workload, port: WorkloadPort) -> ServicePort {
        ServicePort {
            service: workload.account,
            port: port.number,
        }
    }

    /// Returns whether only the checks need this destination.
    pub(crate) fn is_check_only(self) -> bool {
        self == IDLE || self == DEGRADED || FRESH.contains(&self)
    }

    const fn api_alias(service: &'static str) -> ServicePort {
        ServicePort {
            service,
            port: HTTP.number,
        }
    }
}

/// The API over HTTP/1, behind the 90/10 route.
pub(crate) const API: ServicePort = NATIVE.api_http();
/// The API over HTTP/2.
pub(crate) const API_H2: ServicePort = NATIVE.api_http2();
/// The gRPC service.
pub(crate) const GREETER_GRPC: ServicePort = NATIVE.greeter_grpc();
/// The server-first service.
pub(crate) const BANNER_TCP: ServicePort = NATIVE.banner_tcp();
/// A destination that the outage check calls once, and then not until all controllers are down.
pub(crate) const IDLE: ServicePort = ServicePort::api_alias("idle");
/// A destination of which a check makes one replica fail. No other check shares its balancer.
pub(crate) const DEGRADED: ServicePort = ServicePort::api_alias("degraded");

/// Destinations that the failover check calls for the first time, one for each disruption.
pub(crate) const FRESH: [ServicePort; 4] = [
    ServicePort::api_alias("fresh-0"),
    ServicePort::api_alias("fresh-1"),
    ServicePort::api_alias("fresh-2"),
    ServicePort::api_alias("fresh-3"),
];

/// Returns every destination that a client of the demo calls.
pub(crate) fn targets(sets: &[WorkloadSet]) -> Vec<ServicePort> {
    let apps = proxyless_apps(sets).map(ProxylessApps::greeter_grpc);
    let all = sets.iter().flat_map(WorkloadSet::targets).chain(apps);
    all.chain([IDLE, DEGRADED]).chain(FRESH).collect()
}
