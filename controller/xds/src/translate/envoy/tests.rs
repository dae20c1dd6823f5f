//! Tests of the Envoy dialect: snapshots of resource versions, which pin the bytes, and invariants
//! that users rely on. The workspace tests check the behaviour with a real Envoy.
#![allow(clippy::unwrap_used)]

mod access_log;
mod allowed_peers;
mod conditions;
mod paths;
mod pods;
mod scope;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use prost::{Message, Name as MessageName};
use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::envoy::config::common::mutation_rules::v3::header_mutation::Action;
use xds_api::envoy::config::core::v3::TypedExtensionConfig;
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;
use xds_api::envoy::config::listener::v3::{Listener, filter};
use xds_api::envoy::config::rbac::v3::Rbac;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac as HttpRbac;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;
use xds_api::envoy::extensions::filters::network::rbac::v3::Rbac as NetworkRbac;
use xds_api::envoy::extensions::http::early_header_mutation::header_mutation::v3 as early;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};

use super::*;
use crate::translate::native::tests::sample_at;
use controller_model::testing::{TestLog, instance, puts};
use controller_model::{Command, EnvoyListeners, Kind};

/// Returns the native dialect's sample mesh, plus trust roots and an Envoy workload `web-4`.
pub(crate) fn mesh() -> TestLog {
    mesh_at(xds_api::node::LEVEL)
}

fn mesh_at(level: u32) -> TestLog {
    let mut log = sample_at(level);
    set_roots(&mut log);
    log.run(Command::Register(envoy("web-4")))
        .into_result()
        .unwrap();
    log
}

fn set_roots(log: &mut TestLog) {
    let trust = controller_model::command::SetTrust {
        roots: vec![controller_model::Root {
            certificate: vec![7; 100].into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    log.run(Command::SetTrust(trust)).into_result().unwrap();
}

pub(crate) fn envoy(name: &str) -> Instance {
    let mut registered = instance(name, 1);
    registered.name = Name::new("shop", name);
    registered.addresses = vec!["10.0.0.4".to_owned()];
    registered.identity = "spiffe://test.mesh/ns/shop/sa/envoy".to_owned();
    registered.mesh = 2;
    registered.envoy = Some(Box::new(EnvoyListeners {
        mesh: vec!["0.0.0.0:4743".to_owned(), "[::]:4743".to_owned()],
        outbound: vec!["127.0.0.1:4740".to_owned()],
    }));
    registered
}

fn decode_resource<M: Message + Default>(log: &TestLog, kind: TypeUrl, name: &str) -> M {
    let found = translate(log.state.mesh(), kind, &name.into(), None).unwrap();
    M::decode(found.resource.body().clone()).unwrap()
}

/// Returns all resources reachable from the wildcard resources of one workload's Envoy.
fn reachable(
    log: &TestLog,
    workload: &str,
) -> BTreeMap<(TypeUrl, Arc<str>), Option<TranslatedResource>> {
    let mesh = log.state.mesh();
    let mut pending: Vec<ResourceRef> = wildcard_resources(mesh).into_iter().collect();
    pending.extend(workload_listeners(mesh, &Name::new("shop", workload)));
    let mut found = BTreeMap::new();
    while let Some((kind, name)) = pending.pop() {
        if !found.contains_key(&(kind, name.clone())) {
            let translated = translate(mesh, kind, &name, None);
            pending.extend(
                translated
                    .iter()
                    .flat_map(|translated| translated.links.iter().cloned()),
            );
            found.insert((kind, name), translated);
        }
    }
    found
}

/// Changing a level 5 resource would resend it to every Envoy during an upgrade.
#[test]
fn level_5_bytes_are_stable() {
    let mut text = String::new();
    for ((kind, name), translated) in reachable(&mesh_at(5), "web-4") {
        let version = translated.map_or("(missing)".to_owned(), |translated| {
            translated.resource.version().to_string()
        });
        writeln!(text, "{} {name} {version}", kind.short()).unwrap();
    }
    insta::assert_snapshot!("level_5", text);
}

#[test]
fn all_referenced_resources_exist() {
    let missing: Vec<_> = reachable(&mesh(), "web-4")
        .into_iter()
        .filter(|(_, translated)| translated.is_none())
        .map(|(link, _)| link)
        .collect();
    assert_eq!(missing, []);
}

/// An Envoy whose listener changes may wait for its routes again.
#[test]
fn route_change_does_not_change_listeners() {
    let mut log = mesh();
    let versions = |log: &TestLog, kind: TypeUrl| {
        let all = reachable(log, "web-4").into_iter();
        all.filter(|((item, _), _)| *item == kind)
            .map(|((_, name), translated)| {
                (name, translated.unwrap().resource.version().to_string())
            })
            .collect::<BTreeMap<_, _>>()
    };
    let listeners = versions(&log, TypeUrl::Listener);
    let routes = versions(&log, TypeUrl::Route);
    let route = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: new, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web, port: 80}], rules: [{matches: [{path: {type: PathPrefix, value: /new}}], backendRefs: [{name: web-v2, port: 80}]}]}\n";
    log.run(puts(route)).into_result().unwrap();
    assert_ne!(versions(&log, TypeUrl::Route), routes);
    assert_eq!(versions(&log, TypeUrl::Listener), listeners);
}

#[test]
fn workload_without_envoy_has_no_workload_listeners() {
    let owned: Vec<_> = reachable(&mesh(), "web-1")
        .into_iter()
        .filter(|((kind, name), translated)| {
            translated.is_some() && crate::names::owner(*kind, name).is_some()
        })
        .map(|(link, _)| link)
        .collect();
    assert_eq!(owned, []);
}

#[test]
fn inbound_filter_chains_follow_protocol_and_mtls_mode() {
    let mut log = mesh();
    let chains = |log: &TestLog| {
        let listener: Listener = decode_resource(log, TypeUrl::Listener, "in/shop/web-4");
        let names = listener
            .filter_chains
            .iter()
            .map(|chain| chain.name.clone());
        names.collect::<Vec<_>>()
    };
    assert_eq!(chains(&log), ["mesh http 8080"]);
    let permissive = "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default, namespace: maille-system}\nspec: {}\n";
    log.run(puts(permissive)).into_result().unwrap();
    assert_eq!(chains(&log), ["mesh http 8080", "clear http 8080"]);
    let mut detected = envoy("web-4");
    detected.generation = 2;
    detected.ports[0].protocol = 0;
    // Detach the workload from the service that declares HTTP.
    let relabelled = "{apiVersion: maille.dev/v1alpha1, kind: Workload, spec: {}, \
        metadata: {name: web-4, namespace: shop, labels: {app: other}}}";
    log.run(puts(relabelled)).into_result().unwrap();
    log.run(Command::Register(detected)).into_result().unwrap();
    let expected = [
        "mesh http 8080",
        "mesh tcp 8080",
        "clear http 8080",
        "clear tcp 8080",
    ];
    assert_eq!(chains(&log), expected);
}

#[test]
fn endpoint_uses_mesh_port_and_target_port_in_sni() {
    let log = mesh();
    let assignment: ClusterLoadAssignment =
        decode_resource(&log, TypeUrl::Endpoints, "shop/web:80");
    let text = format!("{assignment:?}");
    assert!(
        text.contains("8080.maille") && text.contains("4743"),
        "{text}"
    );
    let unmeshed: ClusterLoadAssignment = decode_resource(&log, TypeUrl::Endpoints, "shop/db:5432");
    let text = format!("{unmeshed:?}");
    assert!(!text.contains("maille") && text.contains("5432"), "{text}");
}

#[test]
fn peer_secret_accepts_only_the_services_identities() {
    let mut log = mesh();
    let names = |log: &TestLog, service: &str| {
        let secret: Secret =
            decode_resource(log, TypeUrl::Secret, &format!("peers/shop/{service}"));
        let Some(secret::Type::ValidationContext(context)) = secret.r#type else {
            panic!("{secret:?}")
        };
        let names = context.match_typed_subject_alt_names.into_iter();
        names
            .map(|item| format!("{:?}", item.matcher.unwrap().match_pattern.unwrap()))
            .collect::<BTreeSet<_>>()
    };
    let both = ["envoy", "web"]
        .map(|account| format!("Exact(\"spiffe://test.mesh/ns/shop/sa/{account}\")"));
    assert_eq!(names(&log, "web"), both.into());
    // The list is never empty, which would accept any peer.
    assert_eq!(
        names(&log, "db"),
        ["Exact(\"spiffe://test.mesh/nobody\")".to_owned()].into()
    );
    let end = controller_model::command::RemoveInstances {
        removals: vec![controller_model::command::InstanceRemoval {
            name: Name::new("shop", "web-4"),
            generation: 1,
        }],
    };
    log.run(Command::RemoveInstances(end))
        .into_result()
        .unwrap();
    assert_eq!(names(&log, "web").len(), 1);
}

#[test]
fn opaque_cluster_is_separate_but_shares_endpoints() {
    let log = mesh();
    let http: Cluster = decode_resource(&log, TypeUrl::Cluster, "shop/web:81");
    let opaque: Cluster = decode_resource(&log, TypeUrl::Cluster, "shop/web:81/tcp");
    let endpoints = |cluster: &Cluster| cluster.eds_cluster_config.clone().unwrap().service_name;
    assert_eq!(endpoints(&http), endpoints(&opaque));
    assert!(
        translate(
            log.state.mesh(),
            TypeUrl::Cluster,
            &"shop/web:80/tcp".into(),
            None,
        )
        .is_none()
    );
}

#[test]
fn circuit_breakers_are_unlimited_unless_configured() {
    let log = mesh();
    let limits = |name: &str| {
        let cluster: Cluster = decode_resource(&log, TypeUrl::Cluster, name);
        let all = cluster.circuit_breakers.unwrap().thresholds[0];
        [
            all.max_connections,
            all.max_pending_requests,
            all.max_requests,
        ]
        .map(|limit| limit.unwrap().value)
    };
    assert_eq!(limits("shop/web:80"), [100, u32::MAX, 1000]);
    let unconfigured = [
        "shop/api:80",
        "shop/web:81/tcp",
        "app/shop/web-4:8080",
        PASSTHROUGH,
    ];
    for name in unconfigured {
        assert_eq!(limits(name), [u32::MAX; 3], "{name}");
    }
}

#[test]
fn outlier_ejection_uses_only_consecutive_failures() {
    let cluster: Cluster = decode_resource(&mesh(), TypeUrl::Cluster, "shop/web:80");
    let ejection = cluster.outlier_detection.unwrap();
    assert_eq!(ejection.consecutive_5xx.unwrap().value, 5);
    // If unset, this defaults to 100 percent.
    assert_eq!(ejection.enforcing_success_rate.unwrap().value, 0);
}

/// Returns the HTTP connection manager of the only filter chain of `shop/web-4`.
fn manager(log: &TestLog) -> HttpConnectionManager {
    manager_of(&decode_resource(log, TypeUrl::Listener, "in/shop/web-4"))
}

fn manager_of(listener: &Listener) -> HttpConnectionManager {
    let filter = listener.filter_chains[0].filters.last().unwrap();
    let Some(filter::ConfigType::TypedConfig(manager)) = &filter.config_type else {
        panic!("{filter:?}")
    };
    HttpConnectionManager::decode(manager.value.clone()).unwrap()
}

/// Returns the request headers that are removed after Envoy has added its own.
fn removed_headers(manager: &HttpConnectionManager) -> BTreeSet<&String> {
    let Some(RouteSpecifier::RouteConfig(routes)) = &manager.route_specifier else {
        panic!("expected an inline route config")
    };
    let route = &routes.virtual_hosts[0].routes[0];
    route.request_headers_to_remove.iter().collect()
}

#[test]
fn all_spellings_of_forged_identity_headers_are_stripped() {
    let log = mesh();
    let manager = manager(&log);
    let [extension, _scheme] = &manager.early_header_mutation_extensions[..] else {
        panic!("{manager:?}")
    };
    let config = extension.typed_config.clone().unwrap();
    assert_eq!(config.type_url, early::HeaderMutation::type_url());
    let config = early::HeaderMutation::decode(config.value).unwrap();
    let is_removed = |name: &str| {
        config.mutations.iter().any(|mutation| {
            let Some(Action::RemoveOnMatch(forged)) = &mutation.action else {
                panic!("{mutation:?}")
            };
            paths::matches(forged.key_matcher.as_ref().unwrap(), name)
        })
    };
    for name in [
        "x-forwarded-client-cert",
        "x_forwarded_client_cert",
        "x-forwarded_client-cert",
        "x.forwarded.client!cert",
        "l5d-client-id",
        "l5d_client.id",
    ] {
        assert!(is_removed(name), "{name}");
    }
    for name in [
        "x-forwarded-for",
        "x-forwarded-client-certs",
        "my-x-forwarded-client-cert",
    ] {
        assert!(!is_removed(name), "{name}");
    }
    // A route-level removal would also strip the header that Envoy adds.
    assert!(removed_headers(&manager).is_empty());
}

#[test]
fn envoy_before_1_40_strips_xfcc_variants_by_name() {
    let log = mesh();
    let translated =
        legacy_resource(log.state.mesh(), TypeUrl::Listener, &"in/shop/web-4".into()).unwrap();
    let listener = Listener::decode(translated.resource.body().clone()).unwrap();
    let manager = manager_of(&listener);
    // Envoy before 1.36 would NACK the whole listener for a removal by pattern.
    for extension in &manager.early_header_mutation_extensions {
        let config = extension.typed_config.clone().unwrap().value;
        let text = format!("{:?}", early::HeaderMutation::decode(config).unwrap());
        assert!(!text.contains("RemoveOnMatch"), "{text}");
    }
    let removed = removed_headers(&manager);
    let (linkerd, removed): (Vec<_>, Vec<_>) =
        removed.into_iter().partition(|it| it.starts_with("l5d"));
    assert_eq!(linkerd.len(), 4);
    // Each of the three dashes may be a `_`, and at least one must be.
    assert_eq!(removed.len(), 7);
    for name in removed {
        assert!(name.contains('_'), "{name}");
        assert_eq!(name.replace('_', "-"), "x-forwarded-client-cert");
    }
}

#[test]
fn listeners_have_the_linkerd_domain_of_their_pod() {
    let mut log = mesh();
    let mut pod = envoy("web-4");
    pod.linkerd_domain = Some("linkerd.test".to_owned());
    pod.generation = 2;
    log.run(Command::Register(pod)).into_result().unwrap();
    let name = "in/shop/web-4".into();
    for translate in [translate, crate::translate::native::translate] {
        let listener = translate(log.state.mesh(), TypeUrl::Listener, &name, None).unwrap();
        assert!(String::from_utf8_lossy(listener.resource.body()).contains("linkerd.test"));
    }
}

/// Returns the test mesh without its authorization policies.
fn without_policies() -> TestLog {
    let mut log = mesh();
    let policies = log.state.mesh().authorization_policies();
    let names: Vec<_> = policies.keys().cloned().collect();
    for name in names {
        log.delete(Kind::AuthorizationPolicy, &name.namespace, &name.name)
            .into_result()
            .unwrap();
    }
    log
}

/// Returns the enforced and shadow rules of `shop/web-4:8080`. `None` allows everything.
fn rules(log: &TestLog, variant: &str) -> [Option<Rbac>; 2] {
    let name: Arc<str> = format!("authz/shop/web-4:8080/{variant}").into();
    let found = translate(log.state.mesh(), TypeUrl::Extension, &name, None).unwrap();
    let extension = TypedExtensionConfig::decode(found.resource.body().clone()).unwrap();
    let any = extension.typed_config.unwrap();
    if any.type_url == HttpRbac::type_url() {
        let filter = HttpRbac::decode(any.value).unwrap();
        return [filter.rules, filter.shadow_rules];
    }
    assert_eq!(any.type_url, NetworkRbac::type_url());
    let filter = NetworkRbac::decode(any.value).unwrap();
    [filter.rules, filter.shadow_rules]
}

fn policy(spec: &str) -> String {
    format!(
        "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: zz, namespace: shop}}\nspec: {spec}\n"
    )
}

#[test]
fn authorization_rules_become_rbac_filters() {
    let mut text = String::new();
    let mut check = |spec: &str| {
        let mut log = mesh();
        log.run(puts(&policy(spec))).into_result().unwrap();
        for variant in ["http/deny", "http/allow", "tcp/deny", "tcp/allow"] {
            let [rules, _] = rules(&log, variant);
            let ours = rules.map(|mut rules| {
                rules.policies.retain(|name, _| name.starts_with("shop/zz"));
                rules
            });
            writeln!(text, "{spec}\n  {variant}: {ours:?}").unwrap();
        }
    };
    check(
        "{action: Deny, rules: [{from: [{identities: ['spiffe://test.mesh/ns/shop/sa/guest']}], to: [{paths: ['/private*']}]}]}",
    );
    check("{action: Allow, rules: [{from: [{namespaces: [shop]}]}]}");
    check("{action: Allow, rules: [{to: [{methods: [GET, HEAD], paths: [/ok]}]}]}");
    check("{action: Allow}");
    insta::assert_snapshot!("rules", text);
}

/// Like [`rules`], without the denials that come from no rule of a policy.
fn policy_rules(log: &TestLog, variant: &str) -> [Option<Rbac>; 2] {
    let [mut enforced, shadow] = rules(log, variant);
    if let Some(rules) = &mut enforced {
        rules.policies.remove("strict/plaintext");
        rules.policies.remove("unnormalized/paths");
        rules.policies.remove("connection-auth");
    }
    enforced.take_if(|rules| variant.ends_with("deny") && rules.policies.is_empty());
    [enforced, shadow]
}

#[test]
fn audit_policy_becomes_identical_shadow_rules() {
    let rules_for = |spec: &str, variant: &str| {
        let mut log = without_policies();
        log.run(puts(&policy(spec))).into_result().unwrap();
        policy_rules(&log, variant)
    };
    for (spec, suffix) in [
        (
            "action: Deny, rules: [{to: [{paths: ['/private*']}]}]",
            "deny",
        ),
        (
            "action: Allow, rules: [{from: [{namespaces: [shop]}]}]",
            "allow",
        ),
    ] {
        for variant in ["http/deny", "http/allow", "tcp/deny", "tcp/allow"] {
            let [enforced, none] = rules_for(&format!("{{{spec}}}"), variant);
            assert_eq!(
                (enforced.is_some(), none),
                (variant.ends_with(suffix), None)
            );
            let audited = rules_for(&format!("{{audit: true, {spec}}}"), variant);
            assert_eq!(audited, [None, enforced], "{spec} {variant}");
        }
    }
}
