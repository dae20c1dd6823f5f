//! Tests of the gRPC dialect: snapshots of resource versions, which pin the bytes, and invariants
//! that users rely on. The workspace tests check the behaviour with real gRPC libraries.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fmt::Write;

use prost::{Message, Name as MessageName};
use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::envoy::config::core::v3::{TransportSocket, transport_socket};
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;
use xds_api::envoy::config::listener::v3::{Listener, filter};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::ClusterSpecifier;
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::envoy::config::route::v3::{Route, RouteAction, RouteConfiguration, WeightedCluster};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    DownstreamTlsContext, UpstreamTlsContext, common_tls_context::ValidationContextType,
};

use super::*;
use crate::translate::native::tests::sample_at;
use crate::translate::route::matching::route_match;
use controller_model::kinds::route::http::Match;
use controller_model::testing::{TestLog, instance, puts};
use controller_model::{Command, Instance, Name};

const SERVER_LISTENER: &str = "serve/shop/api-1/0.0.0.0:50051";

/// Returns the native dialect's sample mesh, plus a gRPC server `api-1` behind the service `api`.
fn mesh() -> TestLog {
    mesh_at(xds_api::node::LEVEL)
}

fn mesh_at(level: u32) -> TestLog {
    let mut log = sample_at(level);
    register(&mut log, server("api-1"));
    let port = "apiVersion: v1\nkind: Service\nmetadata: {name: api, namespace: shop}\nspec: {selector: {app: api}, ports: [{port: 80, targetPort: 50051, appProtocol: grpc}]}\n";
    log.run(puts(port)).into_result().unwrap();
    log
}

fn server(name: &str) -> Instance {
    let mut registered = instance(name, 1);
    registered.name = Name::new("shop", name);
    registered.addresses = vec!["10.0.0.9".to_owned()];
    registered.labels = [("app".to_owned(), "api".to_owned())].into();
    registered.ports[0].port = 50051;
    registered.identity = "spiffe://test.mesh/ns/shop/sa/api".to_owned();
    registered.mesh = 3;
    registered
}

fn register(log: &mut TestLog, registered: Instance) {
    log.run(Command::Register(registered))
        .into_result()
        .unwrap();
}

fn put(log: &mut TestLog, kind: &str, version: &str, name: &str, spec: &str) {
    let text = format!(
        "apiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: shop}}\nspec: {spec}\n"
    );
    log.run(puts(&text)).into_result().unwrap();
}

fn decode_resource<M: Message + Default>(log: &TestLog, kind: TypeUrl, name: &str) -> M {
    let found = translate(log.state.mesh(), kind, &name.into(), None).unwrap();
    M::decode(found.resource.body().clone()).unwrap()
}

fn tls<M: Message + Default + MessageName>(socket: Option<TransportSocket>) -> M {
    let Some(transport_socket::ConfigType::TypedConfig(any)) = socket.unwrap().config_type else {
        panic!("the transport socket has no config")
    };
    assert_eq!(any.type_url, M::type_url());
    M::decode(any.value).unwrap()
}

/// Returns all resources reachable from the given listeners.
fn reachable(
    log: &TestLog,
    listeners: &[&str],
) -> BTreeMap<(TypeUrl, Arc<str>), Option<TranslatedResource>> {
    let pending = listeners.iter();
    let mut pending: Vec<(TypeUrl, Arc<str>)> = pending
        .map(|name| (TypeUrl::Listener, Arc::from(*name)))
        .collect();
    let mut found = BTreeMap::new();
    while let Some((kind, name)) = pending.pop() {
        if !found.contains_key(&(kind, name.clone())) {
            let translated = translate(log.state.mesh(), kind, &name, None);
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

/// Changing a level 5 resource would resend it to every gRPC app during an upgrade.
#[test]
fn level_5_bytes_are_stable() {
    let mut text = String::new();
    let listeners = [
        "web.shop.mesh:80",
        "web.shop.mesh:81",
        "api.shop.mesh:80",
        SERVER_LISTENER,
    ];
    for ((kind, name), translated) in reachable(&mesh_at(5), &listeners) {
        let version = translated.map_or("(missing)".to_owned(), |translated| {
            translated.resource.version().to_string()
        });
        writeln!(text, "{} {name} {version}", kind.short()).unwrap();
    }
    insta::assert_snapshot!("level_5", text);
}

#[test]
fn missing_or_non_http_port_has_no_listener() {
    let log = mesh();
    for name in [
        "db.shop.mesh:5432",
        "web.shop.mesh:82",
        "nobody.shop.mesh:80",
        "in/shop/web-1",
        "out/web.shop:80",
        "serve/shop/api-1/0.0.0.0:50052",
        "serve/shop/web-1/0.0.0.0:8080",
    ] {
        let found = translate(log.state.mesh(), TypeUrl::Listener, &name.into(), None);
        assert!(found.is_none(), "{name}");
    }
}

/// Renders each route of a port as its path match, header names and action.
fn routes(log: &TestLog, port: &str) -> Vec<String> {
    let routes: RouteConfiguration = decode_resource(log, TypeUrl::Route, port);
    let routes = routes
        .virtual_hosts
        .into_iter()
        .flat_map(|item| item.routes);
    let line = |route: Route| {
        let condition = route.r#match.unwrap();
        let path = format!("{:?}", condition.path_specifier.unwrap());
        let headers: Vec<_> = condition
            .headers
            .into_iter()
            .map(|item| item.name)
            .collect();
        let outcome = match route.action.unwrap() {
            Action::Route(_) => "forwarded",
            Action::NonForwardingAction(_) => "refused",
            other => panic!("{other:?}"),
        };
        format!("{path} {} {outcome}", headers.join(","))
    };
    routes.map(line).collect()
}

#[test]
fn only_matches_that_a_call_can_meet_are_kept() {
    let mut log = mesh();
    let mut check = |matches: &str, filters: &str, expected: &[&str]| {
        let spec = format!(
            "{{parentRefs: [{{kind: Service, name: api}}], rules: [{{matches: [{matches}], filters: [{filters}], backendRefs: [{{name: api, port: 80}}]}}]}}"
        );
        put(
            &mut log,
            "HTTPRoute",
            "gateway.networking.k8s.io/v1",
            "api",
            &spec,
        );
        assert_eq!(routes(&log, "shop/api:80"), expected, "{matches} {filters}");
    };
    let refused = r#"Prefix("/")  refused"#;
    let prefix = |value: &str| format!("{{path: {{type: PathPrefix, value: {value}}}}}");
    check(&prefix("/"), "", &[r#"Prefix("/")  forwarded"#]);
    check(&prefix("/a.S"), "", &[r#"Prefix("/a.S/")  forwarded"#]);
    check(&prefix("/a.S/"), "", &[r#"Prefix("/a.S/")  forwarded"#]);
    check(&prefix("/a.S/Get"), "", &[r#"Path("/a.S/Get")  forwarded"#]);
    check(&prefix("/a.S/Get/more"), "", &[refused]);
    let exact = |value: &str| format!("{{path: {{type: Exact, value: {value}}}}}");
    check(&exact("/a.S/Get"), "", &[r#"Path("/a.S/Get")  forwarded"#]);
    check(&exact("/a.S"), "", &[refused]);
    check("{method: POST}", "", &[r#"Prefix("/")  forwarded"#]);
    check("{method: GET}", "", &[refused]);
    check("{queryParams: [{name: q, value: x}]}", "", &[refused]);
    check(
        "{headers: [{name: X-User, value: x}]}",
        "",
        &[r#"Prefix("/") x-user forwarded"#],
    );
    // An unsupported filter that is unsafe to ignore fails the call.
    check(
        &prefix("/"),
        "{type: URLRewrite, urlRewrite: {hostname: other.test}}",
        &[refused],
    );
    // An unsupported filter that is safe to ignore is omitted.
    check(
        &prefix("/"),
        "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [x-user]}}",
        &[r#"Prefix("/")  forwarded"#],
    );
}

fn action(log: &TestLog) -> RouteAction {
    let routes: RouteConfiguration = decode_resource(log, TypeUrl::Route, "shop/api:80");
    match routes.virtual_hosts[0].routes[0].action.clone().unwrap() {
        Action::Route(action) => action,
        other => panic!("{other:?}"),
    }
}

#[test]
fn timeouts_and_retries_are_limited_to_grpc_features() {
    let mut log = mesh();
    let mut check = |policy: &str, timeouts: &str, limit: Option<i64>, retries: &str| {
        let spec = format!("{{targetRef: {{kind: Service, name: api}}, {policy}}}");
        put(
            &mut log,
            "TrafficPolicy",
            "maille.dev/v1alpha1",
            "api",
            &spec,
        );
        let spec = format!(
            "{{parentRefs: [{{kind: Service, name: api}}], rules: [{{{timeouts} backendRefs: [{{name: api, port: 80}}]}}]}}"
        );
        put(
            &mut log,
            "HTTPRoute",
            "gateway.networking.k8s.io/v1",
            "api",
            &spec,
        );
        let action = action(&log);
        let found = action
            .max_stream_duration
            .and_then(|item| item.max_stream_duration);
        assert_eq!(found.map(|item| item.seconds), limit, "{policy} {timeouts}");
        let found = action.retry_policy.map(|item| item.retry_on);
        assert_eq!(found.unwrap_or_default(), retries, "{policy} {timeouts}");
    };
    check("timeout: 10s", "", Some(10), "");
    check("timeout: 0s", "", None, "");
    check("timeout: 10s", "timeouts: {request: 3s},", Some(3), "");
    let attempt = "timeouts: {request: 3s, backendRequest: 1s},";
    check("timeout: 10s", attempt, Some(1), "");
    let retried = "timeout: 10s, retries: {attempts: 2, on: [5xx, unavailable, internal]}";
    check(retried, attempt, Some(3), "unavailable,internal");
    check("timeout: 10s, retries: {attempts: 2}", "", Some(10), "");
    // gRPC supports none of the default retry conditions, so there is one attempt.
    check("timeout: 10s, retries: {attempts: 2}", attempt, Some(1), "");
}

#[test]
fn retry_backoff_is_at_least_the_minimum_for_the_c_core() {
    let mut log = mesh();
    let retries = "retries: {attempts: 1, on: [unavailable], backoff: {base: 1ms, max: 20ms}}";
    let spec = format!("{{targetRef: {{kind: Service, name: api}}, {retries}}}");
    put(
        &mut log,
        "TrafficPolicy",
        "maille.dev/v1alpha1",
        "api",
        &spec,
    );
    let backoff = action(&log).retry_policy.unwrap().retry_back_off.unwrap();
    assert_eq!(backoff.base_interval.unwrap().nanos, 10_000_000);
    assert_eq!(backoff.max_interval.unwrap().nanos, 20_000_000);
}

#[test]
fn share_of_a_missing_service_fails_immediately() {
    let share = |name: &str| ClusterWeight {
        name: name.to_owned(),
        ..Default::default()
    };
    let clusters = vec![share("shop/api:80"), share("shop/gone:80")];
    let action = Action::Route(RouteAction {
        cluster_specifier: Some(ClusterSpecifier::WeightedClusters(WeightedCluster {
            clusters,
        })),
        ..Default::default()
    });
    let input = Route {
        r#match: Some(route_match(&Match::default())),
        action: Some(action),
        ..Default::default()
    };
    let adapted = route::adapt_route(input, &["shop/api:80".into()].into());
    let Some(Action::Route(action)) = adapted[0].action.clone() else {
        panic!("{adapted:?}")
    };
    let specifier = action.cluster_specifier;
    let Some(ClusterSpecifier::WeightedClusters(weighted)) = specifier else {
        panic!("{specifier:?}")
    };
    let names: Vec<_> = weighted
        .clusters
        .into_iter()
        .map(|item| item.name)
        .collect();
    assert_eq!(names, ["shop/api:80", BLACKHOLE]);
    for kind in [TypeUrl::Cluster, TypeUrl::Endpoints] {
        assert!(translate(mesh().state.mesh(), kind, &BLACKHOLE.into(), None).is_some());
    }
}

/// Returns the endpoints of `api`, as port and SNI, and the expected SANs (`None` for plaintext).
fn upstreams(log: &TestLog) -> (Vec<String>, Option<Vec<String>>) {
    let assignment: ClusterLoadAssignment = decode_resource(log, TypeUrl::Endpoints, "shop/api:80");
    let mut lines = Vec::new();
    for group in assignment.endpoints {
        assert!(group.locality.is_some());
        let weight = group.load_balancing_weight.unwrap().value;
        assert_eq!(weight as usize, group.lb_endpoints.len());
        for item in group.lb_endpoints {
            let text = format!("{item:?}");
            let port = ["4743", "50051"]
                .into_iter()
                .find(|port| text.contains(port));
            let sni = if text.contains("50051.maille") {
                "sni"
            } else {
                ""
            };
            lines.push(format!("{} {sni}", port.unwrap()));
        }
    }
    let cluster: Cluster = decode_resource(log, TypeUrl::Cluster, "shop/api:80");
    let names = cluster.transport_socket.map(|socket| {
        let context: UpstreamTlsContext = tls(Some(socket));
        let common = context.common_tls_context.unwrap();
        let Some(ValidationContextType::CombinedValidationContext(validation)) =
            common.validation_context_type
        else {
            panic!("{common:?}")
        };
        let names = validation
            .default_validation_context
            .unwrap()
            .match_subject_alt_names
            .into_iter();
        names
            .map(|item| format!("{:?}", item.match_pattern.unwrap()))
            .collect()
    });
    (lines, names)
}

#[test]
fn workloads_behind_one_mesh_port_are_one_endpoint() {
    let mut log = mesh();
    for name in ["api-2", "api-3"] {
        let mut native = server(name);
        native.mesh = 1;
        register(&mut log, native);
    }
    let (lines, _) = upstreams(&log);
    assert_eq!(lines, ["50051 sni", "4743 sni"]);
}

#[test]
fn unmeshed_endpoints_are_omitted_if_any_is_meshed() {
    let id = |name: &str| format!("Exact(\"spiffe://test.mesh/ns/shop/sa/{name}\")");
    let mut log = mesh();
    assert_eq!(
        upstreams(&log),
        (vec!["50051 sni".to_owned()], Some(vec![id("api")]))
    );
    let mut native = server("api-2");
    native.mesh = 1;
    native.identity = "spiffe://test.mesh/ns/shop/sa/native".to_owned();
    register(&mut log, native);
    let unmeshed = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: api-0, namespace: shop, labels: {app: api}}\nspec: {addresses: [192.0.2.1]}\n";
    log.run(puts(unmeshed)).into_result().unwrap();
    let (lines, names) = upstreams(&log);
    assert_eq!(lines, ["50051 sni", "4743 sni"]);
    assert_eq!(names, Some(vec![id("api"), id("native")]));
    let end = |name: &str| controller_model::command::InstanceRemoval {
        name: Name::new("shop", name),
        generation: 1,
    };
    let ends = vec![end("api-1"), end("api-2")];
    let end = controller_model::command::RemoveInstances { removals: ends };
    log.run(Command::RemoveInstances(end))
        .into_result()
        .unwrap();
    assert_eq!(upstreams(&log), (vec!["50051 ".to_owned()], None));
}

#[test]
fn empty_cluster_accepts_no_identity() {
    let mut log = mesh();
    let end = controller_model::command::RemoveInstances {
        removals: vec![controller_model::command::InstanceRemoval {
            name: Name::new("shop", "api-1"),
            generation: 1,
        }],
    };
    log.run(Command::RemoveInstances(end))
        .into_result()
        .unwrap();
    let unmatchable = vec!["Exact(\"spiffe://test.mesh/nobody\")".to_owned()];
    assert_eq!(upstreams(&log), (Vec::new(), Some(unmatchable)));
}

/// Returns the server's HTTP filter names and whether it requires a client certificate.
fn server_filters(log: &TestLog) -> (Vec<String>, bool) {
    let listener: Listener = decode_resource(log, TypeUrl::Listener, SERVER_LISTENER);
    let [chain] = listener.filter_chains.try_into().unwrap();
    let context: DownstreamTlsContext = tls(chain.transport_socket);
    let Some(filter::ConfigType::TypedConfig(any)) = chain.filters[0].config_type.clone() else {
        panic!("the filter has no inline config")
    };
    let manager = HttpConnectionManager::decode(any.value).unwrap();
    let names = manager.http_filters.into_iter().map(|item| item.name);
    (
        names.collect(),
        context.require_client_certificate.unwrap().value,
    )
}

#[test]
fn server_has_rbac_filters_and_requires_a_client_certificate() {
    let mut log = mesh();
    let router = "envoy.filters.http.router";
    assert_eq!(
        server_filters(&log),
        (vec!["deny".to_owned(), router.to_owned()], true)
    );
    let spec = "{action: Allow, rules: [{from: [{namespaces: [shop]}]}]}";
    put(
        &mut log,
        "AuthorizationPolicy",
        "maille.dev/v1alpha1",
        "zz",
        spec,
    );
    assert_eq!(server_filters(&log).0, ["deny", "allow", router]);
    let permissive = "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default, namespace: maille-system}\nspec: {}\n";
    log.run(puts(permissive)).into_result().unwrap();
    assert!(
        server_filters(&log).1,
        "permissive mode must not apply to gRPC servers"
    );
}
