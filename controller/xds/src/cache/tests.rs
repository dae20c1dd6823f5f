//! Tests that cached resources always equal freshly built ones.
#![allow(clippy::unwrap_used)]

mod variants;
mod wakeups;

use std::net::SocketAddr;
use std::sync::LazyLock;

use proptest::prelude::*;

use super::*;
use crate::hashes::{all_names, grpc_names};
use crate::names::{ListenerName, PodPort};
use crate::scope::{ClientContext, Dialect, Scope};
use crate::translate::native::tests::{sample, sample_text};
use controller_model::command::{
    DeleteObject, HealthChange, InstanceRemoval, MoveRollout, PutObject, RemoveInstances,
    ReportHealth, SetTrust, StageObjects,
};
use controller_model::peering::{LinkStatus, UpdateLink};
use controller_model::testing::observe::source;
use controller_model::testing::peering;
use controller_model::testing::{TestLog, instance, key_pair, puts, tls_secret};
use controller_model::{Command, Instance, Kind, Name, ObjectKey, Observe, ObservedObject, Root};

/// Fetches the version of every possible resource in `dialects` through the cache.
fn all_versions(
    cache: &ResourceCache,
    published: &MeshSnapshot,
    dialects: &[Dialect],
) -> Vec<(TypeUrl, Arc<str>, Option<String>)> {
    let mut found = Vec::new();
    let mesh = &published.mesh;
    for kind in TypeUrl::ALL {
        let native = all_names(mesh, kind).into_iter();
        let native = native.chain(pod_names(mesh, kind));
        let native = native.map(|name| (Dialect::Native, name));
        let grpc = grpc_names(mesh, kind).into_iter();
        let grpc = grpc.map(|name| (Dialect::Grpc, name));
        let envoy = envoy_names(mesh, kind).into_iter();
        let envoy = envoy.chain(pod_names(mesh, kind));
        let envoy = envoy.map(|name| (Dialect::Envoy, name));
        let names = native.chain(grpc).chain(envoy);
        for (dialect, name) in names.filter(|(dialect, _)| dialects.contains(dialect)) {
            for (ahead, older) in [
                (false, None),
                (true, None),
                (true, Some(xds_api::node::LEVEL)),
            ] {
                let scope = Scope {
                    dialect,
                    in_rollout: ahead,
                    older_level: older,
                };
                // First, so that a fresh cache selects the variant from the mesh.
                let client = ClientContext {
                    namespace: "desk",
                    locality: "eu/a@one",
                };
                let variant = cache.get_for(client, scope, published, kind, &name);
                let version = variant.map(|item| item.resource.version().to_string());
                found.push((kind, format!("{name} for desk in eu/a").into(), version));
                let resource = cache.get(scope, published, kind, &name);
                let version = resource.map(|item| item.resource.version().to_string());
                found.push((kind, name.clone(), version));
            }
        }
    }
    found
}

/// Returns the names of resources addressed by pod IP.
fn pod_names(mesh: &Mesh, kind: TypeUrl) -> Vec<Arc<str>> {
    let pods = mesh.instances().values().map(|entry| &entry.instance);
    let pods = pods.filter(|pod| pod.source.is_some());
    let ports = pods.flat_map(|pod| {
        let at = |ip| SocketAddr::new(ip, 8080);
        pod.ip_addresses().map(move |ip| PodPort {
            namespace: pod.name.namespace.clone(),
            address: at(ip),
        })
    });
    let name = |port: PodPort| match kind {
        TypeUrl::Listener => ListenerName::Address(port.address).resource(),
        _ => port.to_string().into(),
    };
    ports.map(name).collect()
}

/// Returns the names of Envoy-specific and locality-dependent resources.
fn envoy_names(mesh: &Mesh, kind: TypeUrl) -> Vec<Arc<str>> {
    match kind {
        TypeUrl::Endpoints | TypeUrl::Listener => all_names(mesh, kind).into_iter().collect(),
        TypeUrl::Cluster => {
            let pods = pod_names(mesh, kind).into_iter();
            pods.map(|name| format!("{name}/tcp").into()).collect()
        }
        TypeUrl::Secret => vec!["callers/shop/web-2:8080".into()],
        TypeUrl::Extension => [
            "split/shop/db:5432",
            "split/shop/web:81",
            "split/shop/web:81/desk/any",
        ]
        .map(Arc::from)
        .to_vec(),
        _ => Vec::new(),
    }
}

#[derive(Debug, Clone)]
enum Step {
    Register {
        workload: u8,
        app: u8,
        generation: u64,
    },
    Health {
        workload: u8,
        generation: u64,
        health: i32,
    },
    End {
        workload: u8,
        generation: u64,
    },
    Put(usize),
    Delete(usize),
    Relabel {
        workload: u8,
        app: u8,
    },
    Trust(u8),
    /// A peered mesh exports `shop/web` with this port, or stops to.
    Import(Option<u32>),
    Link(bool),
    Stage(usize),
    Roll(i32),
    /// Pods reuse each other's addresses.
    Pod {
        pod: u8,
        address: u8,
        serves: bool,
    },
    DeletePod(u8),
    /// Lists an address manually as a service endpoint.
    ManualEndpoint(u8),
    /// Writes the Kubernetes Service, with or without a cluster IP.
    K8sService {
        headless: bool,
        port: u16,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let workload = || 0..4u8;
    prop_oneof![
        3 => (workload(), 0..3u8, 1..3u64)
            .prop_map(|(workload, app, generation)| Step::Register { workload, app, generation }),
        2 => (workload(), 1..3u64, 0..3i32)
            .prop_map(|(workload, generation, health)| Step::Health { workload, generation, health }),
        1 => (workload(), 1..3u64).prop_map(|(workload, generation)| Step::End { workload, generation }),
        3 => (0..DOCUMENTS.len()).prop_map(Step::Put),
        2 => (0..DOCUMENTS.len()).prop_map(Step::Delete),
        2 => (workload(), 0..3u8).prop_map(|(workload, app)| Step::Relabel { workload, app }),
        1 => (0..3u8).prop_map(Step::Trust),
        2 => prop::option::of(80..82u32).prop_map(Step::Import),
        1 => any::<bool>().prop_map(Step::Link),
        2 => (0..DOCUMENTS.len()).prop_map(Step::Stage),
        1 => (0..3i32).prop_map(Step::Roll),
        3 => (0..3u8, 0..2u8, any::<bool>())
            .prop_map(|(pod, address, serves)| Step::Pod { pod, address, serves }),
        1 => (0..3u8).prop_map(Step::DeletePod),
        1 => (0..2u8).prop_map(Step::ManualEndpoint),
        2 => (any::<bool>(), 80..82u16).prop_map(|(headless, port)| Step::K8sService { headless, port }),
    ]
}

const APPS: [&str; 3] = ["web", "api", "db"];

/// Consumer routes from another namespace, and a policy for the Kubernetes Service.
const EXTRA_MANIFESTS: [&str; 7] = [
    "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: shop}, {kind: Service, name: api, namespace: shop, port: 80}], rules: [{backendRefs: [{name: web-v2, namespace: shop, port: 80}]}]}\n",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: shop, port: 81}], rules: [{filters: [{type: CORS, cors: {allowOrigins: ['*']}}], backendRefs: [{name: web, namespace: shop, port: 80}]}]}\n",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: TCPRoute\nmetadata: {name: db, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: db}], rules: [{backendRefs: [{name: web, port: 81, weight: 3}, {name: db, port: 5432}]}]}\n",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: TCPRoute\nmetadata: {name: db, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: db, namespace: shop}], rules: [{backendRefs: [{name: web, namespace: shop, port: 81}]}]}\n",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: TCPRoute\nmetadata: {name: any, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: shop, port: 81}], rules: [{backendRefs: [{name: db, namespace: shop, port: 5432}]}]}\n",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: TLSRoute\nmetadata: {name: any, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: shop, port: 81}], hostnames: [a.test], rules: [{backendRefs: [{name: db, namespace: shop, port: 5432}]}]}\n",
    "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: web, namespace: stall}\nspec: {targetRef: {kind: Service, name: web}, timeout: 7s}\n",
];

/// The kind, name and spec of further objects in `shop`. Each refers only to earlier ones.
const EXTRA_OBJECTS: [(Kind, &str, &str); 31] = [
    (
        Kind::RateLimitPolicy,
        "ports",
        "ports: [8080, http], scope: Mesh, total: {requests: 8}",
    ),
    (
        Kind::RateLimitPolicy,
        "selected",
        "selector: {matchLabels: {app: web}}, routedBackends: Enforce, scope: Mesh, total: {requests: 9}",
    ),
    (
        Kind::JwtPolicy,
        "selected",
        "selector: {matchLabels: {app: web}}, issuers: [{issuer: c, audiences: [web], tokenTypes: [jwt], jwksUrl: 'https://c.example/keys'}]",
    ),
    (
        Kind::AuthorizationPolicy,
        "extended",
        "targetRef: {name: api}, routedBackends: Enforce, action: Deny, rules: [{to: [{paths: [/admin]}]}]",
    ),
    (
        Kind::JwtPolicy,
        "extended",
        "targetRef: {name: api}, routedBackends: Enforce, issuers: [{issuer: b, audiences: [api], jwksUrl: 'https://b.example/keys'}]",
    ),
    (
        Kind::RateLimitPolicy,
        "extended",
        "targetRef: {name: api}, routedBackends: Enforce, scope: Mesh, total: {requests: 7}",
    ),
    (
        Kind::GrpcRoute,
        "api",
        "parentRefs: [{kind: Service, name: api}], rules: [{backendRefs: [{name: api, port: 80}]}]",
    ),
    (
        Kind::FaultPolicy,
        "slow",
        "targetRef: {name: web}, abort: {percent: 5, httpStatus: 503}",
    ),
    (
        Kind::JwtPolicy,
        "login",
        "targetRef: {name: web}, issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.example/keys'}]",
    ),
    (
        Kind::RateLimitPolicy,
        "total",
        "targetRef: {name: web}, scope: Mesh, total: {requests: 5}",
    ),
    (
        Kind::ExternalService,
        "bank",
        "hosts: [bank.example], ports: [{port: 443, appProtocol: http}]",
    ),
    (
        Kind::BackendTlsPolicy,
        "bank",
        "targetRefs: [{group: maille.dev, kind: ExternalService, name: bank}], validation: {hostname: bank.example, caCertificateRefs: [{group: '', kind: ConfigMap, name: roots}]}",
    ),
    (
        Kind::GatewayClass,
        "public",
        "controllerName: maille.dev/gateway",
    ),
    (Kind::GatewayParameters, "edge", "replicas: 2"),
    (
        Kind::Gateway,
        "edge",
        "gatewayClassName: maille, allowedListeners: {namespaces: {from: Same}}, infrastructure: {parametersRef: {group: maille.dev, kind: GatewayParameters, name: edge}}, listeners: [{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}, {name: tls, port: 8443, protocol: TLS, tls: {mode: Passthrough}}]",
    ),
    (
        Kind::TlsRoute,
        "db",
        "parentRefs: [{name: edge}], hostnames: [db.example], rules: [{backendRefs: [{name: db, port: 5432}]}]",
    ),
    (
        Kind::ListenerSet,
        "more",
        "parentRef: {name: edge}, listeners: [{name: http, port: 80, protocol: HTTP}]",
    ),
    (
        Kind::HttpRoute,
        "canary",
        "parentRefs: [{name: edge}], hostnames: [c.example], rules: [{backendRefs: [{name: api, port: 80}, {name: web-v2, port: 80}]}]",
    ),
    (
        Kind::HttpRoute,
        "site",
        "parentRefs: [{name: edge}], hostnames: [a.example], rules: [{backendRefs: [{name: web, port: 80}]}]",
    ),
    (
        Kind::HttpRoute,
        "more",
        "parentRefs: [{kind: ListenerSet, name: more}], rules: [{backendRefs: [{name: web-v2, port: 80}]}]",
    ),
    (
        Kind::ReferenceGrant,
        "desk",
        "from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: desk}], to: [{group: '', kind: Service}]",
    ),
    (
        Kind::FaultPolicy,
        "site",
        "targetRef: {kind: HTTPRoute, name: site}, reset: {percent: 5}",
    ),
    (
        Kind::HttpPolicy,
        "edge",
        "targetRef: {kind: Gateway, name: edge}, compression: {}",
    ),
    (
        Kind::HttpPolicy,
        "site",
        "targetRef: {kind: HTTPRoute, name: site}, errorPages: {statuses: [404], backendRef: {name: web, port: 80}}",
    ),
    (
        Kind::RateLimitPolicy,
        "edge",
        "targetRef: {kind: Gateway, name: edge}, total: {requests: 9}",
    ),
    (
        Kind::AuthorizationPolicy,
        "site",
        "targetRef: {kind: HTTPRoute, name: site}, rules: [{}]",
    ),
    (
        Kind::JwtPolicy,
        "edge",
        "targetRef: {kind: Gateway, name: edge}, issuers: [{issuer: b, audiences: [web], jwksUrl: 'https://b.example/keys'}]",
    ),
    (
        Kind::FaultPolicy,
        "route",
        "targetRef: {kind: HTTPRoute, name: web}, reset: {percent: 7}",
    ),
    (
        Kind::RateLimitPolicy,
        "route",
        "targetRef: {kind: HTTPRoute, name: web}, total: {requests: 3}",
    ),
    (
        Kind::ExternalAuthPolicy,
        "login",
        "targetRef: {name: web}, backendRef: {name: api, port: 80}",
    ),
    (
        Kind::BasicAuthPolicy,
        "staff",
        "targetRef: {kind: Gateway, name: edge}, secretRef: {name: site}",
    ),
];

/// The manifests that steps write and delete. They cover every kind.
static DOCUMENTS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let sample = sample_text();
    let mut documents: Vec<String> = sample
        .split("---\n")
        .chain(EXTRA_MANIFESTS)
        .map(str::to_owned)
        .collect();
    documents.extend(peering_documents());
    let roots = serde_json::json!({"ca.crt": key_pair().0});
    documents.extend([
        tls_secret("shop", "site"),
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: roots, namespace: shop}}\ndata: {roots}"),
        "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {team: a}}".to_owned(),
    ]);
    documents.extend(EXTRA_OBJECTS.map(|(kind, name, spec)| {
        let namespace = if kind.is_cluster_scoped() { "" } else { ", namespace: shop" };
        let version = kind.api_version();
        format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}{namespace}}}\nspec: {{{spec}}}")
    }));
    documents
});

fn peering_documents() -> Vec<String> {
    let import = "{group: multicluster.x-k8s.io, kind: ServiceImport, name: web, port: 80}";
    let gateway = "apiVersion: gateway.networking.k8s.io/v1";
    vec![
        peering::peering(serde_json::json!({})),
        peering::export("shop", "web"),
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: web, namespace: shop}\nspec: {targetRef: {name: web}, failover: OtherClusters}".to_owned(),
        format!("{gateway}\nkind: HTTPRoute\nmetadata: {{name: far, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{backendRefs: [{import}]}}]}}"),
        format!("{gateway}\nkind: Gateway\nmetadata: {{name: link, namespace: shop}}\nspec: {{gatewayClassName: maille, listeners: [{{name: mesh, port: 15443, protocol: maille.dev/peering}}]}}"),
    ]
}

fn key(document: &str) -> Option<(Kind, Name)> {
    let Command::WriteObjects(write) = puts(document) else {
        return None;
    };
    let key = &write.puts.first()?.key;
    Some((key.kind(), key.name.clone()))
}

/// Spreads the pods over two namespaces.
fn pod_name(pod: u8) -> Name {
    let namespace = if pod == 0 { "fair" } else { "stall" };
    Name::new(namespace, format!("web-{pod}"))
}

fn observe(log: &mut TestLog, edit: impl FnOnce(&mut Observe)) {
    let mut observation = Observe {
        term: 1,
        namespaces: vec!["stall".to_owned(), "fair".to_owned()],
        ..Observe::default()
    };
    edit(&mut observation);
    log.run(Command::Observe(observation));
}

/// Applies a step. Rejections are expected, for example of a route whose service is gone.
fn apply_step(log: &mut TestLog, step: &Step) {
    let name = |workload: &u8| Name::new("shop", format!("web-{workload}"));
    match step {
        Step::Register {
            workload,
            app,
            generation,
        } => {
            let mut registered = instance("x", *generation);
            registered.name = name(workload);
            registered
                .labels
                .insert("app".into(), APPS[usize::from(*app)].into());
            registered.identity =
                format!("spiffe://test.mesh/ns/shop/sa/{}", APPS[usize::from(*app)]);
            // Include a proxyless gRPC app and an Envoy, and vary the locality.
            registered.mesh = [1, 1, 2, 3][usize::from(*workload)];
            registered.envoy = (*workload == 2).then(Box::default);
            registered.locality = ["eu/a", "eu/b", ""][usize::from(*app)].into();
            log.run(Command::Register(registered));
        }
        Step::Health {
            workload,
            generation,
            health,
        } => {
            let change = HealthChange {
                name: name(workload),
                generation: *generation,
                port: 8080,
                health: *health,
            };
            log.run(Command::ReportHealth(ReportHealth {
                changes: vec![change],
            }));
        }
        Step::End {
            workload,
            generation,
        } => {
            let end = InstanceRemoval {
                name: name(workload),
                generation: *generation,
            };
            log.run(Command::RemoveInstances(RemoveInstances {
                removals: vec![end],
            }));
        }
        Step::Import(port) => {
            let update = UpdateLink {
                services: Vec::from_iter(port.map(|port| peering::remote("shop", "web", port))),
                removed: vec![Name::new("shop", "web")],
                ..UpdateLink::default()
            };
            peering::update_link(log, update);
        }
        Step::Link(is_connected) => {
            let update = UpdateLink {
                status: Some(LinkStatus {
                    is_connected: *is_connected,
                    ..LinkStatus::default()
                }),
                ..UpdateLink::default()
            };
            peering::update_link(log, update);
        }
        Step::Put(number) => {
            log.put(&DOCUMENTS[*number]);
        }
        Step::Delete(number) => {
            if let Some((kind, name)) = key(&DOCUMENTS[*number]) {
                log.delete(kind, &name.namespace, &name.name);
            }
        }
        Step::Relabel { workload, app } => {
            let app = APPS[usize::from(*app)];
            log.put(&format!(
                "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: web-{workload}, namespace: shop, labels: {{app: {app}}}}}\nspec: {{addresses: [192.0.2.{workload}]}}\n"
            ));
        }
        Step::Stage(number) => {
            let Command::WriteObjects(mut write) = puts(&DOCUMENTS[*number]) else {
                return;
            };
            if number % 2 == 1 {
                let delete = |put: PutObject| DeleteObject {
                    key: put.key,
                    expected: None,
                };
                write.deletes = write.puts.drain(..).map(delete).collect();
            }
            log.run(Command::StageObjects(StageObjects {
                write,
                salt: 1,
                max_bucket: 1 << 31,
                percent: 50,
            }));
        }
        Step::Roll(step) => {
            let id = log
                .state
                .mesh()
                .rollout()
                .map_or(0, |registered| registered.id());
            log.run(Command::MoveRollout(MoveRollout {
                id,
                step: *step,
                max_bucket: u32::MAX,
                percent: 90,
            }));
        }
        Step::Pod {
            pod,
            address,
            serves,
        } => {
            let health = if *serves { 1 } else { 2 };
            let pod = Instance {
                name: pod_name(*pod),
                addresses: vec![format!("10.1.0.{address}")],
                identity: format!("spiffe://test.mesh/ns/stall/sa/{pod}"),
                other_ports: Some(health),
                source: Some(source(&format!("p{pod}"), log.index)),
                ..instance("x", 0)
            };
            observe(log, |observation| observation.pods = vec![pod]);
        }
        Step::DeletePod(pod) => {
            let name = pod_name(*pod);
            observe(log, |observation| observation.deleted_pods = vec![name]);
        }
        Step::ManualEndpoint(address) => {
            let endpoint = Instance {
                name: Name::new("stall", "written"),
                addresses: vec![format!("10.1.0.{address}")],
                mesh: 0,
                mesh_port: 0,
                identity: String::new(),
                source: Some(source("e1", log.index)),
                ..instance("x", 0)
            };
            observe(log, |observation| observation.pods = vec![endpoint]);
        }
        Step::K8sService { headless, port } => {
            let cluster_ips = if *headless {
                ""
            } else {
                r#","clusterIPs":["10.96.0.7"]"#
            };
            let json = format!(
                r#"{{"apiVersion":"v1","kind":"Service","metadata":{{"name":"web","namespace":"stall"}},"spec":{{"selector":{{"app":"web"}},"ports":[{{"port":{port},"targetPort":8080}}]{cluster_ips}}}}}"#
            );
            let service = ObservedObject {
                key: ObjectKey::new(Kind::Service, Name::new("stall", "web")),
                json,
                source: source("s1", log.index),
                manager: String::new(),
            };
            observe(log, |observation| observation.objects = vec![service]);
        }
        Step::Trust(byte) => {
            let root = Root {
                certificate: vec![*byte; 40].into(),
                ..Default::default()
            };
            let expected_revision = log.state.trust_revision();
            log.run(Command::SetTrust(SetTrust {
                roots: vec![root],
                expected_revision,
                ..Default::default()
            }));
        }
    }
}

/// Returns the mesh after the steps.
fn check(steps: &[Step], dialects: &[Dialect]) -> Result<Mesh, TestCaseError> {
    let mut log = sample();
    let cache = ResourceCache::new(&log.state);
    // Fill the cache before each step, so that any stale entry is detected.
    all_versions(&cache, &cache.published(), dialects);
    for step in steps {
        apply_step(&mut log, step);
        cache.publish(&log.state);
        let published = cache.published();
        let fresh = ResourceCache::new(&log.state);
        let fresh_snapshot = fresh.published();
        let cached = all_versions(&cache, &published, dialects);
        prop_assert_eq!(
            cached,
            all_versions(&fresh, &fresh_snapshot, dialects),
            "after {:?}",
            step
        );
        for ahead in [false, true] {
            let scope = Scope {
                in_rollout: ahead,
                ..Scope::stable(Dialect::Envoy)
            };
            prop_assert_eq!(
                published.wildcards(scope),
                fresh_snapshot.wildcards(scope),
                "after {:?}",
                step
            );
        }
    }
    Ok(log.state.mesh().clone())
}

/// Random steps rarely build the longer chains of references.
#[test]
fn cache_follows_the_creation_and_deletion_of_every_kind() {
    let numbers = || 0..DOCUMENTS.len();
    let mut steps: Vec<Step> = numbers().map(Step::Put).collect();
    let mesh = check(&steps, &[]).unwrap();
    // Imports are derived from the exports.
    assert!(!mesh.import_specs().is_empty());
    for kind in Kind::ALL
        .into_iter()
        .filter(|it| *it != Kind::ServiceImport)
    {
        assert!(
            mesh.count(kind) > 0,
            "add a valid {kind} to `EXTRA_OBJECTS`"
        );
    }
    for (kind, name, _) in EXTRA_OBJECTS {
        let mut stored = mesh.list_stored(kind).into_iter();
        assert!(
            stored.any(|(it, _)| it.name == name),
            "{kind} {name} is rejected"
        );
    }
    steps.extend(numbers().rev().map(Step::Delete));
    check(&steps, &Dialect::ALL).unwrap();
}

/// Runs this many cases in `make qualify`, and otherwise a fifth, because each takes seconds.
fn slow_cases(cases: u32) -> ProptestConfig {
    let is_full = std::env::var_os("MAILLE_TEST_FULL").is_some();
    ProptestConfig::with_cases(if is_full { cases } else { cases / 5 })
}

// These are the slowest tests, so they are split in two to run in parallel.
proptest! {
    #![proptest_config(slow_cases(60))]

    #[test]
    fn cached_envoy_resources_equal_fresh_ones(steps in prop::collection::vec(step(), 1..40)) {
        check(&steps, &[Dialect::Envoy])?;
    }

    #[test]
    fn cached_native_and_grpc_resources_equal_fresh_ones(steps in prop::collection::vec(step(), 1..40)) {
        check(&steps, &[Dialect::Native, Dialect::Grpc])?;
    }
}

#[test]
fn cache_follows_imports_while_each_peering_object_comes_and_goes() {
    let numbers = peering_documents().into_iter();
    let numbers = numbers.map(|text| DOCUMENTS.iter().position(|it| *it == text).unwrap());
    let numbers: Vec<usize> = numbers.collect();
    let health = |health| Step::Health {
        workload: 1,
        generation: 1,
        health,
    };
    let traffic = [
        Step::Import(Some(80)),
        Step::Link(true),
        health(2),
        Step::Import(Some(81)),
        Step::Import(Some(80)),
        Step::Link(false),
        health(1),
        Step::Import(None),
    ];
    let puts = numbers.iter().map(|number| Step::Put(*number));
    let deletes = numbers[1..].iter().map(|number| Step::Delete(*number));
    let steps = puts
        .chain(deletes)
        .flat_map(|step| [[step].as_slice(), &traffic].concat());
    let mesh = check(&steps.collect::<Vec<_>>(), &[Dialect::Native]).unwrap();
    assert!(mesh.peered_mesh("east").unwrap().status().is_some());
}

#[test]
fn health_change_invalidates_only_endpoints() {
    let mut log = sample();
    let before = log.state.mesh().clone();
    apply_step(
        &mut log,
        &Step::Health {
            workload: 1,
            generation: 1,
            health: 2,
        },
    );
    let web = Name::new("shop", "web");
    let expected = [
        InvalidationKey::Endpoints(web),
        InvalidationKey::Workload(Name::new("shop", "web-1")),
        // The host as the only endpoint of its own addresses.
        InvalidationKey::Pod("shop".to_owned(), "10.0.0.1".parse().unwrap()),
        InvalidationKey::Pod("shop".to_owned(), "fd00::7".parse().unwrap()),
    ];
    assert_eq!(
        invalidate(&before, log.state.mesh()),
        Invalidation::Keys(expected.into())
    );
}

#[test]
fn simultaneous_service_changes_invalidate_the_union() {
    let keys = |names: &[&str]| {
        let mut log = sample();
        let before = log.state.mesh().clone();
        let text = names.iter().fold(sample_text(), |text, name| {
            let selector = format!("selector: {{app: {name}}}");
            text.replace(&selector, &selector.replace('}', ", tier: new}"))
        });
        log.run(puts(&text)).into_result().unwrap();
        match invalidate(&before, log.state.mesh()) {
            Invalidation::Keys(keys) => keys,
            Invalidation::All => panic!("only services have changed"),
        }
    };
    let (web, api) = (keys(&["web"]), keys(&["api"]));
    assert_eq!(keys(&["web", "api"]), &web | &api);
    let name = |name| Name::new("shop", name);
    // One workload has an explicit listener for the service, and the other backs it.
    for workload in ["legacy", "web-1"] {
        assert!(
            web.contains(&InvalidationKey::Workload(name(workload))),
            "{workload}"
        );
        assert!(
            !api.contains(&InvalidationKey::Workload(name(workload))),
            "{workload}"
        );
    }
    // No policy targets this service.
    assert!(keys(&["db"]).contains(&InvalidationKey::Workload(name("legacy"))));
    // A route of `web` has `api` as a backend.
    assert!(api.contains(&InvalidationKey::Routes(name("web"))));
}

#[test]
fn service_change_with_the_same_ports_does_not_invalidate_workloads() {
    let mut log = sample();
    let before = log.state.mesh().clone();
    let selector = "selector: {app: web}";
    let changed = format!("{selector}\n  sessionAffinity: ClientIP");
    let text = sample_text().replace(selector, &changed);
    log.run(puts(&text)).into_result().unwrap();
    let Invalidation::Keys(keys) = invalidate(&before, log.state.mesh()) else {
        panic!("only a service has changed");
    };
    assert!(keys.contains(&InvalidationKey::Service(Name::new("shop", "web"))));
    assert!(!keys.contains(&InvalidationKey::Workload(Name::new("shop", "web-1"))));
}

#[test]
fn wildcard_set_is_shared_until_its_members_change() {
    let mut log = sample();
    let cache = ResourceCache::new(&log.state);
    let scope = Scope::stable(Dialect::Envoy);
    let mut roots = |step: Step| {
        apply_step(&mut log, &step);
        cache.publish(&log.state).unwrap().wildcards(scope)
    };
    let health = |health| Step::Health {
        workload: 1,
        generation: 1,
        health,
    };
    let first = roots(health(2));
    assert!(Arc::ptr_eq(&first, &roots(health(1))));
    let add_service = Step::K8sService {
        headless: false,
        port: 80,
    };
    assert_ne!(first, roots(add_service));
}

#[test]
fn wildcard_set_is_not_recomputed_on_endpoint_changes() {
    let mut log = sample();
    let cache = ResourceCache::new(&log.state);
    let first = cache.published().wildcards(Scope::stable(Dialect::Envoy));
    let step = Step::Health {
        workload: 1,
        generation: 1,
        health: 2,
    };
    apply_step(&mut log, &step);
    let next = cache.publish(&log.state).unwrap();
    // Recomputing from this empty mesh would yield an empty set.
    let found = next.wildcards[0].get_or_compute(&Mesh::default());
    assert!(Arc::ptr_eq(&first, &found));
}

#[test]
fn reader_of_an_old_snapshot_does_not_poison_the_cache() {
    let mut log = sample();
    let cache = ResourceCache::new(&log.state);
    let old = cache.published();
    apply_step(
        &mut log,
        &Step::Health {
            workload: 1,
            generation: 1,
            health: 2,
        },
    );
    cache.publish(&log.state);
    let name: Arc<str> = "shop/web:80".into();
    let before = cache
        .get(
            Scope::stable(Dialect::Native),
            &old,
            TypeUrl::Endpoints,
            &name,
        )
        .unwrap()
        .resource
        .version();
    let after = cache
        .get(
            Scope::stable(Dialect::Native),
            &cache.published(),
            TypeUrl::Endpoints,
            &name,
        )
        .unwrap()
        .resource
        .version();
    assert_ne!(before, after);
}

#[test]
fn missing_resources_are_not_cached() {
    let log = sample();
    let cache = ResourceCache::new(&log.state);
    for number in 0..100 {
        assert!(
            cache
                .get(
                    Scope::stable(Dialect::Native),
                    &cache.published(),
                    TypeUrl::Cluster,
                    &format!("a/b:{number}").into()
                )
                .is_none()
        );
    }
    let inner = cache.read();
    let empty = |tables: &ScopeCache| {
        let mut variants = tables.consumers.iter().chain([&tables.by_locality]);
        tables.shared.iter().all(NameTable::is_empty) && variants.all(NameTable::is_empty)
    };
    assert!(inner.scopes.values().all(empty));
}

#[test]
fn changes_since_returns_none_for_a_stream_too_far_behind() {
    let mut log = sample();
    let cache = ResourceCache::new(&log.state);
    let mut health = 1;
    for _ in 0..MAX_RECENT_CHANGES + 10 {
        health = 3 - health;
        apply_step(
            &mut log,
            &Step::Health {
                workload: 2,
                generation: 1,
                health,
            },
        );
        cache.publish(&log.state);
    }
    let published = cache.published();
    let sequence = published.sequence;
    assert_eq!(published.changes_since(sequence).unwrap().count(), 0);
    assert_eq!(published.changes_since(sequence - 3).unwrap().count(), 3);
    assert_eq!(
        published
            .changes_since(sequence - MAX_RECENT_CHANGES as u64)
            .unwrap()
            .count(),
        MAX_RECENT_CHANGES
    );
    assert!(
        published
            .changes_since(sequence - MAX_RECENT_CHANGES as u64 - 1)
            .is_none()
    );
}

#[test]
fn large_changes_shorten_the_retained_history() {
    let mut log = TestLog::new();
    for number in 0..MAX_RECENT_KEYS / 64 {
        let workload = instance(&format!("web-{number}"), 1);
        log.run(Command::Register(workload)).into_result().unwrap();
    }
    let cache = ResourceCache::new(&log.state);
    for port in 1..=70 {
        let policy = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: web}}\nspec: {{action: Deny, rules: [{{to: [{{ports: [{port}]}}]}}]}}\n"
        );
        log.put(&policy).into_result().unwrap();
        cache.publish(&log.state).unwrap();
    }
    let published = cache.published();
    let sequence = published.sequence;
    assert_eq!(published.changes_since(sequence - 65).unwrap().count(), 65);
    assert!(published.changes_since(sequence - 66).is_none());
}
