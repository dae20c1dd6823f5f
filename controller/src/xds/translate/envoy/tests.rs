//! Versions of everything that an Envoy is served, which pin its bytes, and what a person must be able to rely on in it. That Envoy takes it and does
//! what it says is shown with a real one, in the workspace's tests.
#![allow(clippy::unwrap_used)]

mod access_log;
mod allowed_peers;
mod paths;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use prost::{Message, Name as MessageName};
use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::envoy::config::common::mutation_rules::v3::header_mutation::Action;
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
use crate::model::tests::{Log, instance, puts};
use crate::model::{Command, EnvoyListeners, Kind};
use crate::xds::translate::native::tests::sample;

/// The native dialect's sample with roots, and an Envoy `web-4` beside a workload.
pub(crate) fn mesh() -> Log {
    let mut log = sample();
    trust(&mut log);
    log.run(Command::Register(envoy("web-4")))
        .accepted()
        .unwrap();
    log
}

fn trust(log: &mut Log) {
    let trust = crate::model::command::SetTrust {
        roots: vec![crate::model::Root {
            certificate: vec![7; 100].into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    log.run(Command::SetTrust(trust)).accepted().unwrap();
}

fn envoy(name: &str) -> Instance {
    let mut one = instance(name, 1);
    one.name = Name::new("shop", name);
    one.addresses = vec!["10.0.0.4".to_owned()];
    one.identity = "spiffe://test.mesh/ns/shop/sa/envoy".to_owned();
    one.mesh = 2;
    one.envoy = Some(EnvoyListeners {
        mesh: vec!["0.0.0.0:4743".to_owned(), "[::]:4743".to_owned()],
        outbound: vec!["127.0.0.1:4740".to_owned()],
    });
    one
}

fn read<M: Message + Default>(log: &Log, kind: TypeUrl, name: &str) -> M {
    let found = translate(log.state.mesh(), kind, &name.into(), None).unwrap();
    M::decode(found.resource.body().clone()).unwrap()
}

/// Everything that is reached from what one workload's Envoy begins with.
fn reached(log: &Log, own: &str) -> BTreeMap<(TypeUrl, Arc<str>), Option<Translated>> {
    let mesh = log.state.mesh();
    let mut open: Vec<Link> = roots(mesh).into_iter().collect();
    open.extend(own_roots(mesh, &Name::new("shop", own)));
    let mut found = BTreeMap::new();
    while let Some((kind, name)) = open.pop() {
        if !found.contains_key(&(kind, name.clone())) {
            let made = translate(mesh, kind, &name, None);
            open.extend(made.iter().flat_map(|made| made.links.iter().cloned()));
            found.insert((kind, name), made);
        }
    }
    found
}

/// Level 1's bytes: a change of any of them re-sends that resource to every Envoy in the middle of an upgrade.
#[test]
fn the_bytes_of_level_1_do_not_change() {
    let mut text = String::new();
    for ((kind, name), made) in reached(&mesh(), "web-4") {
        let version = made.map_or("(missing)".to_owned(), |made| {
            made.resource.version().to_string()
        });
        writeln!(text, "{} {name} {version}", kind.short()).unwrap();
    }
    insta::assert_snapshot!("level_1", text);
}

#[test]
fn everything_that_is_referred_to_is_there() {
    let missing: Vec<_> = reached(&mesh(), "web-4")
        .into_iter()
        .filter(|(_, made)| made.is_none())
        .map(|(link, _)| link)
        .collect();
    assert_eq!(missing, []);
}

/// Rule D6 of what an xDS server must keep: an Envoy whose listener changes may wait for its routes again.
#[test]
fn d6_a_route_that_changes_leaves_the_listeners_bytes_alone() {
    let mut log = mesh();
    let versions = |log: &Log, kind: TypeUrl| {
        let all = reached(log, "web-4").into_iter();
        all.filter(|((one, _), _)| *one == kind)
            .map(|((_, name), made)| (name, made.unwrap().resource.version().to_string()))
            .collect::<BTreeMap<_, _>>()
    };
    let listeners = versions(&log, TypeUrl::Listener);
    let routes = versions(&log, TypeUrl::Route);
    let route = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: new, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web, port: 80}], rules: [{matches: [{path: {type: PathPrefix, value: /new}}], backendRefs: [{name: web-v2, port: 80}]}]}\n";
    log.run(puts(route)).accepted().unwrap();
    assert_ne!(versions(&log, TypeUrl::Route), routes);
    assert_eq!(versions(&log, TypeUrl::Listener), listeners);
}

#[test]
fn a_workload_without_an_envoy_has_no_listeners_of_its_own() {
    let own: Vec<_> = reached(&mesh(), "web-1")
        .into_iter()
        .filter(|((kind, name), made)| {
            made.is_some() && crate::xds::names::owner(*kind, name).is_some()
        })
        .map(|(link, _)| link)
        .collect();
    assert_eq!(own, []);
}

#[test]
fn chains_of_the_mesh_port_are_told_apart_by_sni_and_alpn_and_clear_ones_are_for_permissive_ports()
{
    let mut log = mesh();
    let chains = |log: &Log| {
        let listener: Listener = read(log, TypeUrl::Listener, "in/shop/web-4");
        let names = listener
            .filter_chains
            .iter()
            .map(|chain| chain.name.clone());
        names.collect::<Vec<_>>()
    };
    assert_eq!(chains(&log), ["mesh http 8080"]);
    let permissive = "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default, namespace: maille-system}\nspec: {}\n";
    log.run(puts(permissive)).accepted().unwrap();
    assert_eq!(chains(&log), ["mesh http 8080", "clear http 8080"]);
    let mut detected = envoy("web-4");
    detected.generation = 2;
    detected.ports[0].protocol = 0;
    // No service leads there that declares HTTP.
    detected.labels.clear();
    log.run(Command::Register(detected)).accepted().unwrap();
    let expected = [
        "mesh http 8080",
        "mesh tcp 8080",
        "clear http 8080",
        "clear tcp 8080",
    ];
    assert_eq!(chains(&log), expected);
}

#[test]
fn an_endpoint_is_called_at_its_mesh_port_and_named_after_its_target_port() {
    let log = mesh();
    let assignment: ClusterLoadAssignment = read(&log, TypeUrl::Endpoints, "shop/web:80");
    let text = format!("{assignment:?}");
    assert!(
        text.contains("8080.maille") && text.contains("4743"),
        "{text}"
    );
    let unmeshed: ClusterLoadAssignment = read(&log, TypeUrl::Endpoints, "shop/db:5432");
    let text = format!("{unmeshed:?}");
    assert!(!text.contains("maille") && text.contains("5432"), "{text}");
}

#[test]
fn a_service_is_taken_only_from_the_identities_behind_it() {
    let mut log = mesh();
    let names = |log: &Log, service: &str| {
        let secret: Secret = read(log, TypeUrl::Secret, &format!("peers/shop/{service}"));
        let Some(secret::Type::ValidationContext(context)) = secret.r#type else {
            panic!("{secret:?}")
        };
        let names = context.match_typed_subject_alt_names.into_iter();
        names
            .map(|one| format!("{:?}", one.matcher.unwrap().match_pattern.unwrap()))
            .collect::<BTreeSet<_>>()
    };
    let both = ["envoy", "web"]
        .map(|account| format!("Exact(\"spiffe://test.mesh/ns/shop/sa/{account}\")"));
    assert_eq!(names(&log, "web"), both.into());
    // Never an empty list: that would be anybody.
    assert_eq!(
        names(&log, "db"),
        ["Exact(\"spiffe://test.mesh/nobody\")".to_owned()].into()
    );
    let end = crate::model::command::EndInstances {
        ends: vec![crate::model::command::InstanceEnd {
            name: Name::new("shop", "web-4"),
            generation: 1,
        }],
    };
    log.run(Command::EndInstances(end)).accepted().unwrap();
    assert_eq!(names(&log, "web").len(), 1);
}

#[test]
fn opaque_connections_have_a_cluster_of_their_own_with_the_same_endpoints() {
    let log = mesh();
    let http: Cluster = read(&log, TypeUrl::Cluster, "shop/web:81");
    let opaque: Cluster = read(&log, TypeUrl::Cluster, "shop/web:81/tcp");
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
fn an_envoy_has_no_bounds_but_those_that_are_written() {
    let log = mesh();
    let bounds = |name: &str| {
        let cluster: Cluster = read(&log, TypeUrl::Cluster, name);
        let all = cluster.circuit_breakers.unwrap().thresholds[0];
        [
            all.max_connections,
            all.max_pending_requests,
            all.max_requests,
        ]
        .map(|bound| bound.unwrap().value)
    };
    assert_eq!(bounds("shop/web:80"), [100, u32::MAX, 1000]);
    let unwritten = [
        "shop/api:80",
        "shop/web:81/tcp",
        "app/shop/web-4:8080",
        PASSTHROUGH,
    ];
    for name in unwritten {
        assert_eq!(bounds(name), [u32::MAX; 3], "{name}");
    }
}

#[test]
fn an_envoy_ejects_only_who_fails_in_a_row() {
    let cluster: Cluster = read(&mesh(), TypeUrl::Cluster, "shop/web:80");
    let ejection = cluster.outlier_detection.unwrap();
    assert_eq!(ejection.consecutive_5xx.unwrap().value, 5);
    // Absent it would be a hundred percent.
    assert_eq!(ejection.enforcing_success_rate.unwrap().value, 0);
}

/// What the only chain of `shop/web-4` does with requests.
fn manager(log: &Log) -> HttpConnectionManager {
    manager_of(&read(log, TypeUrl::Listener, "in/shop/web-4"))
}

fn manager_of(listener: &Listener) -> HttpConnectionManager {
    let filter = listener.filter_chains[0].filters.last().unwrap();
    let Some(filter::ConfigType::TypedConfig(manager)) = &filter.config_type else {
        panic!("{filter:?}")
    };
    HttpConnectionManager::decode(manager.value.clone()).unwrap()
}

/// What is taken out of requests behind Envoy's own headers.
fn removed(manager: &HttpConnectionManager) -> BTreeSet<&String> {
    let Some(RouteSpecifier::RouteConfig(routes)) = &manager.route_specifier else {
        panic!("the routes come otherwise")
    };
    let route = &routes.virtual_hosts[0].routes[0];
    route.request_headers_to_remove.iter().collect()
}

#[test]
fn no_spelling_of_the_callers_header_reaches_the_application_but_envoys_own() {
    let manager = manager(&mesh());
    let [extension] = &manager.early_header_mutation_extensions[..] else {
        panic!("{manager:?}")
    };
    let config = extension.typed_config.clone().unwrap();
    assert_eq!(config.type_url, early::HeaderMutation::type_url());
    let config = early::HeaderMutation::decode(config.value).unwrap();
    let [mutation] = &config.mutations[..] else {
        panic!("{config:?}")
    };
    let Some(Action::RemoveOnMatch(forged)) = &mutation.action else {
        panic!("{mutation:?}")
    };
    let is_removed = |name: &str| paths::matches(forged.key_matcher.as_ref().unwrap(), name);
    for name in [
        "x-forwarded-client-cert",
        "x_forwarded_client_cert",
        "x-forwarded_client-cert",
        "x.forwarded.client!cert",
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
    // Envoy's own is there by then.
    assert!(removed(&manager).is_empty());
}

#[test]
fn an_envoy_before_1_40_is_told_forged_names_one_by_one() {
    let log = mesh();
    let made = unlogged(log.state.mesh(), &"in/shop/web-4".into()).unwrap();
    let listener = Listener::decode(made.resource.body().clone()).unwrap();
    let manager = manager_of(&listener);
    // One before 1.36 would refuse the whole listener.
    assert!(manager.early_header_mutation_extensions.is_empty());
    let removed = removed(&manager);
    // Each of three dashes may be a `_`, and one must.
    assert_eq!(removed.len(), 7);
    for name in removed {
        assert!(name.contains('_'), "{name}");
        assert_eq!(name.replace('_', "-"), "x-forwarded-client-cert");
    }
}

/// The same without the sample's own rules.
fn ungoverned() -> Log {
    let mut log = mesh();
    let policies = log.state.mesh().authorization_policies();
    let names: Vec<_> = policies.keys().cloned().collect();
    for name in names {
        log.delete(Kind::AuthorizationPolicy, &name.namespace, &name.name)
            .accepted()
            .unwrap();
    }
    log
}

/// The rules of `shop/web-4:8080`, and what would hold if it were more than a rehearsal; `None`: anybody may.
fn rules(log: &Log, form: &str) -> [Option<Rbac>; 2] {
    let name: Arc<str> = format!("authz/shop/web-4:8080/{form}").into();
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
fn rules_become_filters() {
    let mut text = String::new();
    let mut check = |spec: &str| {
        let mut log = mesh();
        log.run(puts(&policy(spec))).accepted().unwrap();
        for form in ["http/deny", "http/allow", "tcp/deny", "tcp/allow"] {
            let [rules, _] = rules(&log, form);
            let ours = rules.map(|mut rules| {
                rules.policies.retain(|name, _| name.starts_with("shop/zz"));
                rules
            });
            writeln!(text, "{spec}\n  {form}: {ours:?}").unwrap();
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

#[test]
fn a_rehearsal_becomes_shadow_rules_in_the_same_words() {
    let told = |spec: &str, form: &str| {
        let mut log = ungoverned();
        log.run(puts(&policy(spec))).accepted().unwrap();
        rules(&log, form)
    };
    for (spec, own) in [
        (
            "action: Deny, rules: [{to: [{paths: ['/private*']}]}]",
            "deny",
        ),
        (
            "action: Allow, rules: [{from: [{namespaces: [shop]}]}]",
            "allow",
        ),
    ] {
        for form in ["http/deny", "http/allow", "tcp/deny", "tcp/allow"] {
            let [held, none] = told(&format!("{{{spec}}}"), form);
            assert_eq!((held.is_some(), none), (form.ends_with(own), None));
            let rehearsed = told(&format!("{{audit: true, {spec}}}"), form);
            assert_eq!(rehearsed, [None, held], "{spec} {form}");
        }
    }
}
