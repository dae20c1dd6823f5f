//! Tests of how a single rule translates in each dialect.
#![allow(clippy::unwrap_used)]

use prost::Message;
use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::envoy::config::cluster::v3::cluster::LbPolicy;
use xds_api::envoy::config::core::v3::TypedExtensionConfig;
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;
use xds_api::envoy::config::listener::v3::{FilterChain, Listener, filter};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{Route, RouteAction, RouteConfiguration, route_action};
use xds_api::envoy::extensions::filters::http::cors::v3::CorsPolicy;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::ClusterSpecifier;

use super::route::l4::BLACKHOLE;
use super::*;
use controller_model::testing::observe::{pod, shop, source, too_many_services, user_settings};
use controller_model::testing::{TestLog, puts};
use controller_model::{Command, Instance, Kind, ObjectKey, Observe, ObservedObject};

mod auth;
mod backend_tls;
mod balancing;
mod cached;
mod connect_timeouts;
mod declared;
mod egress;
mod exposure;
mod faults;
mod gateway;
mod isolation;
mod route_policies;
mod failover;
mod peering;
mod rate_limits;
mod opaque_ports;
mod capabilities;
mod readiness;
mod route_retry;
mod selectors;
mod sessions;

const SERVICES: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 80, appProtocol: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: copy, namespace: shop}
spec: {selector: {app: copy}, ports: [{port: 80, appProtocol: http}]}
";

/// Returns a mesh where `web` has one `HTTPRoute`, whose only rule forwards to it.
fn mesh(filters: &str) -> TestLog {
    let route = format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{filters: [{filters}], backendRefs: [{{name: web, port: 80}}]}}]}}\n"
    );
    let mut log = TestLog::new();
    log.run(puts(&format!("{SERVICES}---\n{route}")))
        .into_result()
        .unwrap();
    log
}

/// Returns the routes of `web` and the clusters that they reference.
fn routes(dialect: Dialect, filters: &str) -> (Vec<Route>, Vec<String>) {
    let log = mesh(filters);
    let (mesh, port) = (log.state.mesh(), ServicePortRef::new("shop", "web", 80));
    let found = translate(
        dialect,
        mesh,
        TypeUrl::Route,
        &port.resource(),
        Some("shop"),
    )
    .unwrap();
    let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    let links = found.links.iter().map(|(_, name)| name.to_string());
    (own_routes(&decoded).to_vec(), links.collect())
}

/// Returns the routes of the first virtual host, without Envoy's rejections of logins.
fn own_routes(config: &RouteConfiguration) -> &[Route] {
    let routes = &config.virtual_hosts[0].routes;
    &routes[routes.partition_point(|it| it.name == route::connection_auth::REJECTION_NAME)..]
}

fn forward_action(dialect: Dialect, filters: &str) -> (RouteAction, Vec<String>) {
    let (mut routes, links) = routes(dialect, filters);
    match routes.remove(0).action {
        Some(Action::Route(action)) => (action, links),
        other => panic!("{other:?}"),
    }
}

#[test]
fn mirrors_are_sent_to_dialects_that_support_them() {
    let mirror = |more: &str| {
        format!(
            "{{type: RequestMirror, requestMirror: {{backendRef: {{name: copy, port: 80}}{more}}}}}"
        )
    };
    let check = |dialect: Dialect, filters: &str, expected: &[(&str, Option<u32>)]| {
        let (action, links) = forward_action(dialect, filters);
        let found = action.request_mirror_policies.iter().map(|item| {
            let fraction = item.runtime_fraction.as_ref();
            let fraction =
                fraction.map(|fraction| fraction.default_value.as_ref().unwrap().numerator);
            // Only Envoy appends a suffix to the mirrored request's host.
            assert_eq!(
                item.disable_shadow_host_suffix_append,
                dialect == Dialect::Envoy
            );
            (item.cluster.as_str(), fraction)
        });
        assert_eq!(found.collect::<Vec<_>>(), expected, "{dialect:?} {filters}");
        let is_linked = links.iter().any(|name| name == "shop/copy:80");
        assert_eq!(is_linked, !expected.is_empty(), "{links:?}");
    };
    let two = format!("{}, {}", mirror(""), mirror(", percent: 5"));
    let expected = [("shop/copy:80", None), ("shop/copy:80", Some(50_000))];
    check(Dialect::Native, &two, &expected);
    check(Dialect::Envoy, &two, &expected);
    check(Dialect::Grpc, &two, &[]);
    check(Dialect::Native, "", &[]);
}

#[test]
fn route_overrides_or_disables_the_per_try_timeout() {
    let check = |timeouts: &str, expected: Option<i64>| {
        let mut log = mesh("");
        let more = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: web, namespace: shop}}\nspec: {{targetRef: {{name: web}}, retries: {{attempts: 1, perTryTimeout: 2s}}}}\n---\napiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{timeouts: {{{timeouts}}}, backendRefs: [{{name: web, port: 80}}]}}]}}\n"
        );
        log.run(puts(&more)).into_result().unwrap();
        for dialect in [Dialect::Native, Dialect::Envoy] {
            let name = "shop/web:80".into();
            let found = translate(dialect, log.state.mesh(), TypeUrl::Route, &name, None).unwrap();
            let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
            let Some(Action::Route(action)) = &own_routes(&decoded)[0].action else {
                panic!("{decoded:?}")
            };
            let policy = action.retry_policy.as_ref().unwrap();
            let limit = policy.per_try_timeout.map(|limit| limit.seconds);
            assert_eq!(limit, expected, "{dialect:?} {timeouts}");
        }
    };
    check("request: 9s", Some(2));
    check("backendRequest: 5s", Some(5));
    check("backendRequest: 0s", None);
}

#[test]
fn backend_timeout_covers_the_body() {
    let check = |rule: &str, expected: (i64, bool)| {
        let mut log = capabilities::mesh();
        let spec = format!(
            "parentRefs: [{{kind: Service, name: web}}], rules: [{{{rule}, backendRefs: [{{name: web, port: 80}}]}}]"
        );
        let route = capabilities::manifest(Kind::HttpRoute, ("shop", "web"), &spec);
        log.put(&route).into_result().unwrap();
        let [envoy, native] = [Dialect::Envoy, Dialect::Native].map(|dialect| {
            let name = "shop/web:80".into();
            let found = translate(dialect, log.state.mesh(), TypeUrl::Route, &name, None).unwrap();
            let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
            own_routes(&decoded)[0].clone()
        });
        let Some(Action::Route(action)) = envoy.action else {
            panic!("{envoy:?}")
        };
        let extension = native.typed_per_filter_config.get("maille.retry");
        let extension =
            extension.map(|it| xds_api::maille::v1::RouteRetry::decode(it.value.clone()).unwrap());
        let covers_body = extension.is_some_and(|it| it.timeout_covers_body);
        assert_eq!(
            (action.timeout.unwrap().seconds, covers_body),
            expected,
            "{rule}"
        );
    };
    check("timeouts: {backendRequest: 5s}", (5, true));
    check("timeouts: {backendRequest: 0s}", (0, false));
    let retry = "retry: {attempts: 2, backoff: 100ms}";
    check(
        &format!("{retry}, timeouts: {{backendRequest: 5s}}"),
        (17, true),
    );
    check(
        &format!("{retry}, timeouts: {{backendRequest: 5s, request: 9s}}"),
        (9, true),
    );
}

#[test]
fn envoy_missing_backend_status_depends_on_route_kind() {
    use route_action::ClusterNotFoundResponseCode::{InternalServerError, ServiceUnavailable};

    for (kind, expected) in [
        ("HTTPRoute", InternalServerError),
        ("GRPCRoute", ServiceUnavailable),
    ] {
        let route = format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: {kind}\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{backendRefs: [{{name: web, port: 80}}, {{name: copy, port: 80}}]}}]}}\n"
        );
        let mut log = TestLog::new();
        let response = log.run(puts(&format!("{SERVICES}---\n{route}")));
        response.into_result().unwrap();
        let (mesh, name) = (log.state.mesh(), "shop/web:80".into());
        let found = translate(Dialect::Envoy, mesh, TypeUrl::Route, &name, None).unwrap();
        let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
        let Some(Action::Route(action)) = &own_routes(&decoded)[0].action else {
            panic!("{decoded:?}")
        };
        assert_eq!(action.cluster_not_found_response_code(), expected, "{kind}");
    }
}

#[test]
fn redirect_does_not_inherit_the_request_port() {
    let check = |port: u16, redirect: &str, expected: [u32; 2]| {
        let services = SERVICES.replace("port: 80", &format!("port: {port}"));
        let route = format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{filters: [{{type: RequestRedirect, requestRedirect: {{{redirect}}}}}]}}]}}\n"
        );
        let mut log = TestLog::new();
        log.run(puts(&format!("{services}---\n{route}")))
            .into_result()
            .unwrap();
        let name: Arc<str> = format!("shop/web:{port}").into();
        let actual = [Dialect::Native, Dialect::Envoy].map(|dialect| {
            let found = translate(dialect, log.state.mesh(), TypeUrl::Route, &name, None).unwrap();
            let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
            match &own_routes(&decoded)[0].action {
                Some(Action::Redirect(redirect)) => redirect.port_redirect,
                other => panic!("{other:?}"),
            }
        });
        assert_eq!(actual, expected, "{port} {redirect}");
    };
    check(80, "scheme: https", [443, 0]);
    // Without an explicit port, Envoy would redirect to https://web:8080.
    check(8080, "scheme: https", [443, 443]);
    check(8080, "scheme: https, hostname: a.test", [443, 0]);
    check(8080, "port: 80", [80, 80]);
    check(8080, "hostname: a.test", [8080, 8080]);
}

#[test]
fn a_leading_dot_in_a_grpc_service_is_ignored() {
    use xds_api::envoy::config::route::v3::route_match::PathSpecifier;

    let route = "apiVersion: gateway.networking.k8s.io/v1\nkind: GRPCRoute\nmetadata: {name: web, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{matches: [{method: {service: .shop.Cart, method: Add}}]}]}\n";
    let mut log = TestLog::new();
    log.put(&format!("{SERVICES}---\n{route}"))
        .into_result()
        .unwrap();
    for dialect in Dialect::ALL {
        let name = "shop/web:80".into();
        let found = translate(dialect, log.state.mesh(), TypeUrl::Route, &name, None).unwrap();
        let routes = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
        let condition = own_routes(&routes)[0].r#match.clone().unwrap();
        assert_eq!(
            condition.path_specifier,
            Some(PathSpecifier::Path("/shop.Cart/Add".to_owned()))
        );
    }
}

#[test]
fn header_values_are_escaped_for_envoy() {
    let filter = "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-share, value: '50% %REQ(x)%'}]}}";
    let check = |dialect: Dialect, expected: &str| {
        let (routes, _) = routes(dialect, filter);
        let header = routes[0].request_headers_to_add[0].header.as_ref().unwrap();
        assert_eq!(header.value, expected, "{dialect:?}");
    };
    check(Dialect::Native, "50% %REQ(x)%");
    check(Dialect::Envoy, "50%% %%REQ(x)%%");
}

/// By default, Envoy applies the rule's changes last.
#[test]
fn backend_request_header_changes_apply_last() {
    let change = |changes: &str| {
        format!("filters: [{{type: RequestHeaderModifier, requestHeaderModifier: {{{changes}}}}}]")
    };
    let rule_filters = change(
        "remove: [x-canary], set: [{name: x-version, value: '1'}, {name: x-gone, value: a}], add: [{name: x-more, value: a}, {name: x-own, value: a}]",
    );
    let backend_filters = change(
        "remove: [x-gone], set: [{name: x-canary, value: b}, {name: x-version, value: '2'}, {name: x-own, value: b}], add: [{name: x-more, value: b}]",
    );
    let mut log = mesh("");
    let route = format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: web, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{{rule_filters}, backendRefs: [{{name: web, port: 80}}, {{name: copy, port: 80, {backend_filters}}}]}}]}}\n"
    );
    log.run(puts(&route)).into_result().unwrap();
    let (mesh, name) = (log.state.mesh(), "shop/web:80".into());
    let found = translate(Dialect::Envoy, mesh, TypeUrl::Route, &name, None).unwrap();
    let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    let route = &own_routes(&decoded)[0];
    assert_eq!(route.request_headers_to_add, []);
    assert_eq!(route.request_headers_to_remove, [""; 0]);
    let Some(Action::Route(action)) = &route.action else {
        panic!("{route:?}")
    };
    let Some(route_action::ClusterSpecifier::WeightedClusters(weighted)) =
        &action.cluster_specifier
    else {
        panic!("{action:?}")
    };
    let actual = weighted.clusters.iter().map(|item| {
        let headers = item.request_headers_to_add.iter();
        let headers = headers.map(|item| item.header.as_ref().unwrap());
        let add: Vec<String> = headers
            .map(|header| format!("{}={}", header.key, header.value))
            .collect();
        [item.request_headers_to_remove.join(" "), add.join(" ")]
    });
    let expected = [
        ["x-canary", "x-version=1 x-gone=a x-more=a x-own=a"],
        [
            "x-gone x-canary",
            "x-more=a x-canary=b x-version=2 x-own=b x-more=b",
        ],
    ];
    assert_eq!(actual.collect::<Vec<_>>(), expected);
}

#[test]
fn cors_route_gets_a_policy_and_its_listener_the_filter() {
    let filter = "{type: CORS, cors: {allowOrigins: ['https://shop.example'], allowMethods: [PUT, DELETE], allowCredentials: true, exposeHeaders: ['*']}}";
    for dialect in [Dialect::Native, Dialect::Envoy] {
        let (routes, _) = routes(dialect, filter);
        let policy = &routes[0].typed_per_filter_config["envoy.filters.http.cors"];
        let policy = CorsPolicy::decode(policy.value.clone()).unwrap();
        assert_eq!(policy.allow_origin_string_match.len(), 1);
        assert_eq!(policy.allow_methods, "PUT, DELETE");
        assert_eq!((&*policy.expose_headers, &*policy.max_age), ("", "5"));
        // Otherwise caches would serve one origin's response to another.
        let added = routes[0].response_headers_to_add.iter();
        let mut added = added.filter_map(|item| item.header.as_ref());
        assert!(added.any(|header| header.key == "vary" && header.value == "origin"));
    }
    assert_eq!(
        routes(Dialect::Grpc, filter).0[0].typed_per_filter_config,
        [].into()
    );
    for filter in [filter, ""] {
        let log = mesh(filter);
        assert_eq!(has_cors_filter(log.state.mesh(), None), !filter.is_empty());
    }
}

/// Returns whether Envoy's listener for `web` has the CORS filter for a client namespace.
fn has_cors_filter(mesh: &Mesh, client: Option<&str>) -> bool {
    let vip = mesh.vips()[&Name::new("shop", "web")].v4;
    let name: Arc<str> = format!("out/{vip}:80").into();
    // A namespace gets its own listener only if its routes affect it.
    let client =
        client.filter(|_| routing_service(mesh, TypeUrl::Listener, &name, client).is_some());
    let listener = translate(Dialect::Envoy, mesh, TypeUrl::Listener, &name, client);
    let bytes = listener.unwrap().resource.body().clone();
    let name = b"envoy.filters.http.cors";
    bytes.windows(name.len()).any(|window| window == name)
}

#[test]
fn consumer_cors_route_does_not_change_other_namespaces_listeners() {
    let route = "
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: desk}
spec:
  parentRefs: [{kind: Service, name: web, namespace: shop}]
  rules: [{filters: [{type: CORS, cors: {allowOrigins: ['*']}}], backendRefs: [{name: web, namespace: shop, port: 80}]}]
";
    let mut log = TestLog::new();
    log.put(&format!("{SERVICES}{route}"))
        .into_result()
        .unwrap();
    let mesh = log.state.mesh();
    let found = [None, Some("desk")].map(|client| has_cors_filter(mesh, client));
    assert_eq!(found, [false, true]);
}

#[test]
fn service_without_a_vip_is_reached_at_its_cluster_ip() {
    let mut log = TestLog::new();
    let range = user_settings("{vipRange: {v4: 10.9.0.0/24}}");
    log.run(range).into_result().unwrap();
    log.run(Command::Observe(too_many_services()))
        .into_result()
        .unwrap();
    let mesh = log.state.mesh();
    assert!(!mesh.vips().contains_key(&Name::new("shop", "web")));
    let links = |dialect, name: &str| {
        let found = translate(dialect, mesh, TypeUrl::Listener, &name.into(), None);
        found.unwrap().links.len()
    };
    for dialect in [Dialect::Native, Dialect::Envoy] {
        assert!(links(dialect, "out/10.96.0.7:80") > 0, "{dialect:?}");
    }
    // The DNS name exists but has no address.
    assert_eq!(links(Dialect::Native, "host/web.shop"), 0);
}

#[test]
fn session_affinity_applies_unless_a_policy_sets_a_balancer() {
    let check = |affinity: &str, policy: &str, expected: LbPolicy| {
        let mut log = mesh("");
        let service = SERVICES.split("---").next().unwrap();
        let service = service.replace("spec: {", &format!("spec: {{{affinity}"));
        log.run(puts(&service)).into_result().unwrap();
        if !policy.is_empty() {
            log.run(puts(&format!("apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: web, namespace: shop}}\nspec: {{targetRef: {{name: web}}, {policy}}}\n"))).into_result().unwrap();
        }
        let name = "shop/web:80".into();
        let found = native::translate(log.state.mesh(), TypeUrl::Cluster, &name, None).unwrap();
        let cluster = Cluster::decode(found.resource.body().clone()).unwrap();
        assert_eq!(cluster.lb_policy(), expected, "{affinity} {policy}");
    };
    let client = "sessionAffinity: ClientIP, ";
    check("", "", LbPolicy::RoundRobin);
    check(client, "", LbPolicy::RingHash);
    check(client, "timeout: 1s", LbPolicy::RingHash);
    check(client, "balancer: {type: roundRobin}", LbPolicy::RoundRobin);
}

#[test]
fn node_local_service_has_only_endpoints_on_the_clients_node() {
    let pod_on = |name: &str, node: &str, address: &str| Instance {
        node: node.to_owned(),
        addresses: vec![address.to_owned()],
        ..pod(name, source(name, 1))
    };
    let check = |more: &str| {
        let mut observation = shop(1);
        let json = &mut observation.objects[0].json;
        let local = format!(r#""internalTrafficPolicy":"Local",{more}"selector""#);
        *json = json.replace(r#""selector""#, &local);
        let idle = Instance {
            labels: [].into(),
            ..pod_on("idle", "three", "10.0.0.3")
        };
        observation.pods = vec![
            pod_on("web-1", "one", "10.0.0.1"),
            pod_on("web-2", "two", "10.0.0.2"),
            idle,
        ];
        let mut log = TestLog::new();
        assert_eq!(log.run(Command::Observe(observation)).skipped, 0);
        let (mesh, port) = (log.state.mesh(), ServicePortRef::new("shop", "web", 80));
        for dialect in Dialect::ALL {
            let hosts_for = |client: &str| {
                let location = workload_location(dialect, mesh, &Name::new("shop", client));
                let relevant = relevant_location(dialect, mesh, &port, &location);
                let found = locality_endpoints(dialect, mesh, port.resource(), &port, relevant);
                let body = found.unwrap().resource.body().clone();
                let groups = ClusterLoadAssignment::decode(body).unwrap().endpoints;
                let endpoints = groups.into_iter().flat_map(|group| group.lb_endpoints);
                let hosts = endpoints.map(|item| format!("{:?}", item.host_identifier));
                hosts.collect::<Vec<_>>()
            };
            for (client, address) in [("web-1", "10.0.0.1"), ("web-2", "10.0.0.2")] {
                let hosts_for = hosts_for(client);
                let is_local = hosts_for.len() == 1 && hosts_for[0].contains(address);
                assert!(is_local, "{dialect:?} {more} {client}: {hosts_for:?}");
            }
            for client in ["idle", "host"] {
                assert_eq!(hosts_for(client), [""; 0], "{dialect:?} {more} {client}");
            }
        }
    };
    check("");
    check(r#""trafficDistribution":"PreferSameZone","#);
    // Applies even though a hashing balancer ignores locality.
    check(r#""sessionAffinity":"ClientIP","#);
}

/// Returns the cluster specifier and dependencies of a client's TCP proxy for `db`.
fn tcp_split(dialect: Dialect, log: &TestLog, client: &str) -> (ClusterSpecifier, Vec<String>) {
    let mesh = log.state.mesh();
    let fetch = |kind, name: &str| {
        let found = translate(dialect, mesh, kind, &name.into(), Some(client)).unwrap();
        let links: Vec<String> = found
            .links
            .iter()
            .map(|(_, name)| name.to_string())
            .collect();
        (found.resource.body().clone(), links)
    };
    let vip = mesh.vips()[&Name::new("shop", "db")].v4;
    let (listener, mut links) = fetch(TypeUrl::Listener, &format!("out/{vip}:1"));
    let listener = Listener::decode(listener).unwrap();
    // A `TCPRoute` disables protocol detection, even on an undeclared port.
    assert_eq!(listener.listener_filters, []);
    let chains = listener.filter_chains.into_iter();
    let chains: Vec<_> = chains.chain(listener.default_filter_chain).collect();
    let [FilterChain { filters, .. }] = &chains[..] else {
        panic!("{chains:?}")
    };
    let proxy = match filters[0].config_type.clone().unwrap() {
        filter::ConfigType::TypedConfig(any) => any,
        filter::ConfigType::ConfigDiscovery(_) => {
            assert_eq!(links, [filters[0].name.as_str()]);
            let (extension, dependencies) = fetch(TypeUrl::Extension, &filters[0].name);
            links = dependencies;
            let extension = TypedExtensionConfig::decode(extension).unwrap();
            extension.typed_config.unwrap()
        }
    };
    let proxy = TcpProxy::decode(proxy.value).unwrap();
    (proxy.cluster_specifier.unwrap(), links)
}

#[test]
fn tcp_route_splits_connections_and_drops_unusable_shares() {
    let services = "
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {selector: {app: db}, ports: [{name: any, port: 1}, {name: sql, port: 2, appProtocol: tcp}]}
---
";
    let check = |backends: &str, expected: &[(&str, u32)]| {
        let route = format!(
            r#"{{"apiVersion":"gateway.networking.k8s.io/v1","kind":"TCPRoute","metadata":{{"name":"db","namespace":"shop"}},"spec":{{"parentRefs":[{{"kind":"Service","name":"db","port":1}}],"rules":[{{"backendRefs":[{backends}]}}]}}}}"#
        );
        let Command::WriteObjects(services) = puts(&format!("{SERVICES}---{services}")) else {
            unreachable!("puts returns WriteObjects")
        };
        let services = services.puts.into_iter().map(|put| (put.key, put.json));
        let key = ObjectKey::new(Kind::TcpRoute, Name::new("shop", "db"));
        let objects = services.chain([(key, route)]);
        // Routes from Kubernetes can have backends that are missing or not permitted.
        let observed = objects.map(|(key, json)| ObservedObject {
            source: source(&key.to_string(), 1),
            key,
            json,
            manager: String::new(),
        });
        let mut log = TestLog::new();
        log.run(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            objects: observed.collect(),
            ..Observe::default()
        }));
        for (dialect, suffix) in [(Dialect::Native, ""), (Dialect::Envoy, "/tcp")] {
            let (specifier, links) = tcp_split(dialect, &log, "shop");
            let shares = match specifier {
                ClusterSpecifier::Cluster(name) => vec![(name, 0)],
                ClusterSpecifier::WeightedClusters(weighted) => {
                    let shares = weighted.clusters.into_iter();
                    shares.map(|share| (share.name, share.weight)).collect()
                }
            };
            let name = |name: &str| match name {
                BLACKHOLE => name.to_owned(),
                _ => format!("shop/{name}{suffix}"),
            };
            let expected_shares = expected.iter().map(|(item, weight)| (name(item), *weight));
            assert_eq!(
                shares,
                expected_shares.collect::<Vec<_>>(),
                "{dialect:?} {backends}"
            );
            let linked = shares.iter().filter(|(name, _)| name != BLACKHOLE);
            assert!(linked.clone().all(|(name, _)| links.contains(name)));
            assert_eq!(links.len(), linked.count());
        }
    };
    let db = r#"{"name":"db","port":1,"weight":9}"#;
    check(db, &[("db:1", 0)]);
    check(
        &format!(r#"{db},{{"name":"db","port":2}}"#),
        &[("db:1", 9), ("db:2", 1)],
    );
    check(
        &format!(r#"{db},{{"name":"db","port":2,"weight":0}}"#),
        &[("db:1", 0)],
    );
    check(
        &format!(r#"{db},{{"name":"none","port":2,"weight":3}}"#),
        &[("db:1", 9), (BLACKHOLE, 3)],
    );
    // This backend accepts only HTTP.
    check(r#"{"name":"web","port":80}"#, &[(BLACKHOLE, 0)]);
    check(
        r#"{"name":"db","port":2,"refused":"RefNotPermitted"}"#,
        &[(BLACKHOLE, 0)],
    );
    check("", &[(BLACKHOLE, 0)]);
}

#[test]
fn tls_routes_match_by_sni_and_each_hostname_appears_once() {
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: db, namespace: shop}\nspec: {selector: {app: db}, ports: [{port: 1}]}\n";
    let route = |name: &str, hostnames: &str| {
        format!(
            "---\napiVersion: gateway.networking.k8s.io/v1\nkind: TLSRoute\nmetadata: {{name: {name}, namespace: shop}}\nspec: {{parentRefs: [{{kind: Service, name: db}}], hostnames: [{hostnames}], rules: [{{backendRefs: [{{name: db, port: 1}}]}}]}}\n"
        )
    };
    let (a, b) = ("'*.test', a.test", "a.test, b.example");
    let text = [
        service,
        &route("a", a),
        &route("b", b),
        &route("c", "a.test"),
    ]
    .concat();
    let mut log = TestLog::new();
    log.run(puts(&text)).into_result().unwrap();
    let mesh = log.state.mesh();
    let vip = mesh.vips()[&Name::new("shop", "db")].v4;
    let name = format!("out/{vip}:1").into();
    for (dialect, expected_links) in [
        (Dialect::Native, vec!["shop/db:1", "shop/db:1"]),
        (
            Dialect::Envoy,
            vec!["split/shop/db:1/shop/a", "split/shop/db:1/shop/b"],
        ),
    ] {
        let found = translate(dialect, mesh, TypeUrl::Listener, &name, None).unwrap();
        let links: Vec<&str> = found.links.iter().map(|(_, name)| &**name).collect();
        assert_eq!(links, expected_links);
        let listener = Listener::decode(found.resource.body().clone()).unwrap();
        assert_eq!(listener.default_filter_chain, None);
        let chains = listener.filter_chains.into_iter();
        let names = chains.map(|chain| chain.filter_chain_match.unwrap().server_names);
        let expected = [vec!["*.test", "a.test"], vec!["b.example"]];
        assert_eq!(names.collect::<Vec<_>>(), expected, "{dialect:?}");
    }
}
