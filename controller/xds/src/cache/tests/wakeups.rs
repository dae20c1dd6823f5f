//! Tests that an Envoy whose stream runs only when it is woken always has the same resources as a
//! new stream of a new controller.

use std::time::Instant;

use futures_util::task::noop_waker_ref;
use tokio_util::sync::CancellationToken;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;

use super::*;
use crate::clients::{ClientInfo, ClientRegistry, StreamHandle};
use crate::scope::{ClientIdentity, InstanceClaim};
use crate::session::Session;
use crate::translate::{ResourceRef, envoy};
use controller_core::security::tls::DrainHandle;
use controller_model::testing::observe::user_settings;

/// An Envoy's namespace, workload and service account, and its subscriptions of each type.
type EnvoySpec = ([&'static str; 3], &'static [&'static str]);

const ENVOYS: [EnvoySpec; 4] = [
    (["shop", "web-4", "envoy"], &["*"]),
    // Steps register, relabel and remove this workload.
    (["shop", "web-2", "web"], &["*"]),
    // This one has consumer routes, and a pod's resources even without a headless Service.
    (
        ["desk", "desk-1", "desk"],
        &["*", "out/10.1.0.1:8080", "stall/10.1.0.1:8080"],
    ),
    (["till", "scoped", "envoy"], &["*"]),
];

/// The routes of `shop/api` may lead outside this scope.
const SCOPED_WORKLOAD: &str = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: scoped, namespace: till}\nspec: {scope: [shop/api, stall/*]}\n";

struct TestEnvoy {
    session: Session,
    versions: BTreeMap<ResourceRef, String>,
}

impl TestEnvoy {
    fn connect(([namespace, workload, account], names): EnvoySpec, cache: &ResourceCache) -> Self {
        let client = ClientIdentity {
            dialect: Dialect::Envoy,
            max_level: None,
            supports_access_log: true,
            workload: Name::new(namespace, workload),
            identity: format!("spiffe://test.mesh/ns/{namespace}/sa/{account}"),
            certificate: [0; 32],
            instance: InstanceClaim::Any,
        };
        let mut envoy = Self {
            session: Session::new(client, cache, cache.published()),
            versions: BTreeMap::new(),
        };
        for kind in TypeUrl::ALL {
            let request = DeltaDiscoveryRequest {
                node: Some(Node::default()),
                type_url: kind.to_string(),
                resource_names_subscribe: names.iter().map(ToString::to_string).collect(),
                ..Default::default()
            };
            envoy.session.request(cache, request).unwrap();
        }
        envoy.receive(cache);
        envoy
    }

    /// Applies and ACKs all pending responses.
    fn receive(&mut self, cache: &ResourceCache) {
        while let Some(response) = self.session.next(cache) {
            for name in response.removed {
                self.versions.remove(&(response.kind, name));
            }
            for resource in response.resources {
                let key = (response.kind, resource.name().clone());
                self.versions.insert(key, resource.version().to_string());
            }
            let ack = DeltaDiscoveryRequest {
                type_url: response.kind.to_string(),
                response_nonce: response.nonce.to_string(),
                ..Default::default()
            };
            self.session.request(cache, ack).unwrap();
        }
    }
}

struct Fixture {
    log: TestLog,
    cache: ResourceCache,
    registry: Arc<ClientRegistry>,
    streams: [(TestEnvoy, StreamHandle); ENVOYS.len()],
}

impl Fixture {
    fn new() -> Self {
        let mut log = envoy::tests::mesh();
        let scoped = Instance {
            name: Name::new("till", "scoped"),
            addresses: vec!["10.0.0.9".to_owned()],
            identity: "spiffe://test.mesh/ns/till/sa/envoy".to_owned(),
            ..envoy::tests::envoy("scoped")
        };
        log.run(Command::Register(scoped)).into_result().unwrap();
        log.run(puts(SCOPED_WORKLOAD)).into_result().unwrap();
        let cache = ResourceCache::new(&log.state);
        let registry = Arc::new(ClientRegistry::new("c1"));
        let streams = ENVOYS.map(|spec| {
            let client = ClientInfo {
                node: String::new(),
                agent: String::new(),
                version: String::new(),
                max_level: 0,
                spiffe_id: String::new(),
                certificate_not_after: 0,
                redirection_fault: None,
                is_stand_in: false,
                host: None,
            };
            let handle = registry.register(client, DrainHandle::new(&CancellationToken::new()));
            (TestEnvoy::connect(spec, &cache), handle)
        });
        let mut fixture = Self {
            log,
            cache,
            registry,
            streams,
        };
        fixture.run_woken();
        fixture
    }

    /// Runs the streams that were woken, and returns which those are.
    fn run_woken(&mut self) -> [bool; ENVOYS.len()] {
        self.streams.each_mut().map(|(envoy, handle)| {
            let is_woken = handle.take_notified(noop_waker_ref());
            if is_woken {
                handle.resume(&mut envoy.session);
                envoy.session.advance(&self.cache, self.cache.published());
                envoy.receive(&self.cache);
                handle.pause(&envoy.session, Instant::now(), Instant::now());
            }
            is_woken
        })
    }

    /// Publishes the steps as one change, checks every Envoy, and returns which were woken.
    fn check(&mut self, steps: &[Step]) -> [bool; ENVOYS.len()] {
        steps.iter().for_each(|it| apply_step(&mut self.log, it));
        let Some(published) = self.cache.publish(&self.log.state) else {
            return Default::default();
        };
        self.registry.notify_affected(&published);
        let woken = self.run_woken();
        let fresh = ResourceCache::new(&self.log.state);
        for (spec, (envoy, _)) in ENVOYS.into_iter().zip(&self.streams) {
            let (actual, expected) = (&envoy.versions, TestEnvoy::connect(spec, &fresh).versions);
            let names = actual.keys().chain(expected.keys());
            let stale = Vec::from_iter(names.filter(|it| actual.get(*it) != expected.get(*it)));
            assert!(
                stale.is_empty(),
                "{spec:?} has stale {stale:?} after {steps:?}; woken: {woken:?}"
            );
        }
        woken
    }
}

/// Returns the step that writes the first document with this text.
fn put(text: &str) -> Step {
    Step::Put(DOCUMENTS.iter().position(|it| it.contains(text)).unwrap())
}

#[test]
fn other_workloads_and_gateways_do_not_wake_an_envoy() {
    let mut fixture = Fixture::new();
    let mut check = |step: Step, expected| {
        let (index, steps) = (fixture.log.state.mesh().index(), [step]);
        assert_eq!(fixture.check(&steps), expected, "{steps:?}");
        assert!(fixture.log.state.mesh().index() > index, "{steps:?}");
    };
    let pod = |pod, address| Step::Pod {
        pod,
        address,
        serves: true,
    };
    let headless = Step::K8sService {
        headless: true,
        port: 80,
    };
    let (all, none, unscoped) = ([true; 4], [false; 4], [true, true, true, false]);
    check(put("tokenTypes: [jwt]"), [true, true, false, false]);
    check(put("kind: GatewayParameters"), none);
    check(put("kind: Secret"), none);
    check(put("allowedListeners"), none);
    check(put("hostnames: [c.example]"), none);
    check(pod(1, 0), unscoped);
    check(pod(2, 1), unscoped);
    check(headless, all);
    // No Service selects this pod, but it takes the address of a headless Service's pod.
    check(pod(0, 0), all);
    check(Step::Trust(1), all);
}

#[test]
fn an_envoy_with_a_scope_gets_its_services_and_sleeps_through_the_pods_of_others() {
    let mut fixture = Fixture::new();
    let has_cluster = |fixture: &Fixture, name: &str| {
        let versions = &fixture.streams[3].0.versions;
        versions.contains_key(&(TypeUrl::Cluster, name.into()))
    };
    let web = Step::Register {
        workload: 0,
        app: 0,
        generation: 2,
    };
    let api = Step::Relabel {
        workload: 0,
        app: 1,
    };
    assert!(has_cluster(&fixture, "shop/api:80"));
    assert!(!has_cluster(&fixture, "shop/web:80"));
    assert_eq!(fixture.check(&[web]), [true, true, true, false]);
    assert_eq!(fixture.check(&[api]), [true; 4]);

    let route = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: out, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: api}], rules: [{matches: [{path: {value: /out}}], backendRefs: [{name: web, port: 80}]}]}\n";
    fixture.log.run(puts(route)).into_result().unwrap();
    fixture.check(&[]);
    assert!(has_cluster(&fixture, "shop/web:80"));
}

#[test]
fn envoys_follow_the_creation_and_deletion_of_every_kind() {
    let mut fixture = Fixture::new();
    let numbers = || 0..DOCUMENTS.len();
    let (puts, deletes) = (numbers().map(Step::Put), numbers().rev().map(Step::Delete));
    let imports = [Step::Import(Some(80)), Step::Link(true)];
    for step in puts.chain(imports).chain(deletes) {
        fixture.check(&[step]);
    }
}

const SETTINGS: [&str; 3] = [
    "{}",
    "{egress: {mode: Deny}}",
    "{tracing: {collector: {name: api, namespace: shop, port: 80}}}",
];

proptest! {
    #![proptest_config(slow_cases(15))]

    /// Each case starts with about half of the objects, because steps rarely build long chains.
    #[test]
    fn envoys_follow_generated_changes(
        objects in prop::collection::vec(any::<bool>(), DOCUMENTS.len()),
        settings in prop::sample::select(&SETTINGS[..]),
        changes in prop::collection::vec(prop::collection::vec(step(), 1..3), 1..30),
    ) {
        let mut fixture = Fixture::new();
        let numbers = (0..DOCUMENTS.len()).filter(|number| objects[*number]);
        fixture.check(&Vec::from_iter(numbers.map(Step::Put)));
        fixture.log.run(user_settings(settings)).into_result().unwrap();
        fixture.check(&[]);
        for steps in &changes {
            fixture.check(steps);
        }
    }
}
