//! Tests of which combinations of policies and routes are reported, and why.
#![allow(clippy::unwrap_used)]

mod random;

use super::*;
use controller_model::policies::defaults::POLICY_DEFAULTS_LEVEL;
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, Instance, MeshMode};
use xds_api::node::LEVEL;

const JWT: &str = "issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.test/keys'}]";
const OTHER_JWT: &str = "issuers: [{issuer: b, audiences: [web], jwksUrl: 'https://b.test/keys'}]";
const FROM_SHOP: &str = "rules: [{from: [{namespaces: [shop]}]}]";
const FROM_BANK: &str = "rules: [{from: [{namespaces: [bank]}]}]";
const OF_WEB: &str = "parentRefs: [{kind: Service, name: web, namespace: shop}]";
const AT_EDGE: &str = "parentRefs: [{name: edge}]";

/// Builds an object. `name` may have a namespace other than `shop`.
fn object(kind: Kind, name: &str, spec: &str) -> String {
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    let version = kind.api_version();
    format!(
        "{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}, namespace: {namespace}}}, spec: {{{spec}}}}}"
    )
}

/// Builds a policy for a Service, and names it after that.
fn policy(kind: Kind, service: &str, spec: &str) -> String {
    let name = service.rsplit('/').next().unwrap();
    object(
        kind,
        service,
        &format!("targetRef: {{name: {name}}}, {spec}"),
    )
}

fn enforcing(spec: &str) -> String {
    format!("routedBackends: Enforce, {spec}")
}

fn backends(names: &[&str]) -> String {
    let reference = |name: &&str| match name.split_once('/') {
        Some((namespace, name)) => format!("{{name: {name}, namespace: {namespace}, port: 80}}"),
        None => format!("{{name: {name}, port: 80}}"),
    };
    let references: Vec<String> = names.iter().map(reference).collect();
    format!("backendRefs: [{}]", references.join(", "))
}

fn split(parents: &str, names: &[&str]) -> String {
    let spec = format!("{parents}, rules: [{{{}}}]", backends(names));
    object(Kind::HttpRoute, "split", &spec)
}

fn mesh(objects: &[String]) -> Mesh {
    log(LEVEL, objects).state.mesh().clone()
}

/// `v1` selects the workload of `web` by another label, `idle` has none, and `bare` no sidecar.
fn log(level: u32, objects: &[String]) -> TestLog {
    let mut log = TestLog::at_level(level);
    let services = [
        ("web", "app: web", 8080),
        ("v1", "version: web", 8080),
        ("next", "app: next", 8080),
        ("moved", "app: next", 9090),
        ("idle", "app: idle", 8080),
        ("subset", "app: web, hash: abc", 8080),
        ("bare", "app: bare", 8080),
        ("bank/vault", "app: vault", 8080),
    ];
    let services = services.map(|(name, selector, port)| {
        let spec = format!("selector: {{{selector}}}, ports: [{{port: 80, targetPort: {port}}}]");
        object(Kind::Service, name, &spec)
    });
    let gateway = "gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP}]";
    let gateway = [object(Kind::Gateway, "edge", gateway)];
    let apex = [object(Kind::Service, "apex", "ports: [{port: 80}]")];
    let all = [&services[..], &apex, &gateway, objects].concat();
    log.put(&all.join("\n---\n")).into_result().unwrap();
    for (namespace, app) in [
        ("shop", "web"),
        ("shop", "next"),
        ("shop", "bare"),
        ("bank", "vault"),
    ] {
        let mode = if app == "bare" {
            MeshMode::None
        } else {
            MeshMode::Native
        };
        let labels = ["app", "version"].map(|key| (key.to_owned(), app.to_owned()));
        let mut registered = Instance {
            name: Name::new(namespace, app),
            labels: labels.into(),
            mesh: mode as i32,
            ..instance(app, 1)
        };
        let mut second = registered.ports[0].clone();
        (second.name, second.port) = ("second".to_owned(), 9090);
        registered.ports.push(second);
        log.run(Command::Register(registered))
            .into_result()
            .unwrap();
    }
    log
}

/// Checks that the objects have one bypass for each expected text.
#[track_caller]
fn check(objects: &[String], expected: &[&str]) {
    check_mesh(&mesh(objects), expected);
}

/// Checks that the objects have these bypasses until the upgrade is finalized, and then none.
#[track_caller]
fn check_until_finalized(objects: &[String], expected: &[&str]) {
    let earlier = log(POLICY_DEFAULTS_LEVEL - 1, objects);
    check_mesh(earlier.state.mesh(), expected);
    check(objects, &[]);
}

#[track_caller]
fn check_mesh(mesh: &Mesh, expected: &[&str]) {
    let found = BypassFinder::new(mesh).touching(|_| true);
    let found: Vec<String> = found.iter().map(|it| it.describe(|_| true)).collect();
    let mut pairs = found.iter().zip(expected);
    assert!(
        found.len() == expected.len() && pairs.all(|(text, part)| text.contains(part)),
        "{found:#?}"
    );
}

#[test]
fn a_backend_is_reported_unless_its_workloads_enforce_the_policy() {
    let jwt = || policy(Kind::JwtPolicy, "web", JWT);
    for (backend, expected) in [
        ("bare", &["without a sidecar"][..]),
        ("bank/vault", &["cannot be extended"]),
        ("v1", &[]),
        ("subset", &[]),
    ] {
        check(&[jwt(), split(OF_WEB, &["web", backend])], expected);
    }
    for backend in ["next", "idle"] {
        let objects = [jwt(), split(OF_WEB, &["web", backend])];
        check_until_finalized(&objects, &["does not enforce it; set"]);
    }
}

#[test]
fn the_field_extends_a_policy_or_accepts_the_gap() {
    let route = || split(OF_WEB, &["next", "idle", "bare", "bank/vault"]);
    for (value, expected) in [
        ("Enforce", &["bank/vault", "shop/bare"][..]),
        ("EnforceWherePossible", &["shop/bare"]),
        ("Exempt", &[]),
    ] {
        let spec = format!("routedBackends: {value}, {JWT}");
        check(&[policy(Kind::JwtPolicy, "web", &spec), route()], expected);
    }
}

#[test]
fn an_equal_policy_of_the_backend_closes_the_gap() {
    for (kind, spec, weaker) in [
        (Kind::JwtPolicy, JWT, OTHER_JWT),
        (Kind::AuthorizationPolicy, FROM_SHOP, FROM_BANK),
        (
            Kind::RateLimitPolicy,
            "total: {requests: 5}",
            "total: {requests: 5}, audit: true",
        ),
    ] {
        for backend in ["next", "bank/vault"] {
            let base = [policy(kind, "web", spec), split(OF_WEB, &[backend])];
            check(&[&base[..], &[policy(kind, backend, spec)]].concat(), &[]);
            let objects = [&base[..], &[policy(kind, backend, weaker)]].concat();
            if kind == Kind::RateLimitPolicy && backend == "next" {
                // The extended limit applies beside the backend's own.
                check_until_finalized(&objects, &[backend]);
            } else {
                check(&objects, &[backend]);
            }
        }
    }
}

#[test]
fn an_extension_never_replaces_or_widens_a_policy_of_the_backend() {
    for (kind, extended, own) in [
        (Kind::JwtPolicy, JWT, OTHER_JWT),
        (Kind::AuthorizationPolicy, FROM_SHOP, FROM_BANK),
    ] {
        let mut objects = vec![
            policy(kind, "web", &enforcing(extended)),
            split(OF_WEB, &["next"]),
        ];
        let ports = |objects: &[String]| {
            let (workload, policy) = (Name::new("shop", "next"), Name::new("shop", "web"));
            Vec::from_iter(
                mesh(objects)
                    .policies_of(&workload)
                    .extended
                    .of(kind, &policy),
            )
        };
        assert_eq!(ports(&objects), [8080]);
        objects.push(policy(kind, "next", own));
        assert!(ports(&objects).is_empty());
        check(&objects, &["has other policies"]);
    }
}

#[test]
fn a_rule_for_a_port_number_is_compared_on_both_ports() {
    let deny = |port: u16| {
        let spec = format!("action: Deny, rules: [{{to: [{{ports: [{port}]}}]}}]");
        policy(Kind::AuthorizationPolicy, "web", &enforcing(&spec))
    };
    check(&[deny(8080), split(OF_WEB, &["next"])], &[]);
    check(
        &[deny(8080), split(OF_WEB, &["moved"])],
        &["another port number"],
    );
    check(&[deny(7070), split(OF_WEB, &["bank/vault"])], &[]);
}

#[test]
fn selectors_and_whole_namespaces_are_protected_too() {
    let authorize = |spec: &str| object(Kind::AuthorizationPolicy, "web", spec);
    let selector = format!("selector: {{matchLabels: {{app: web}}}}, {FROM_SHOP}");
    check_until_finalized(
        &[authorize(&selector), split(OF_WEB, &["next"])],
        &["shop/next"],
    );
    check(
        &[authorize(&enforcing(&selector)), split(OF_WEB, &["next"])],
        &[],
    );
    check_until_finalized(
        &[authorize(&selector), split(OF_WEB, &["idle"])],
        &["no workloads yet"],
    );
    check(
        &[authorize(FROM_SHOP), split(OF_WEB, &["next", "bank/vault"])],
        &["bank/vault"],
    );
    // Flagger relabels the stable version, so that the selector matches only the canary.
    let of_next = "parentRefs: [{kind: Service, name: next}]";
    check_until_finalized(
        &[authorize(&selector), split(of_next, &["next", "web"])],
        &["shop/next"],
    );
}

#[test]
fn a_gateways_canary_is_one_of_the_same_path() {
    let jwt = || policy(Kind::JwtPolicy, "web", JWT);
    let route = |condition: &str| {
        let (canary, stable) = (backends(&["next"]), backends(&["web"]));
        let spec =
            format!("{AT_EDGE}, rules: [{{matches: [{condition}], {canary}}}, {{{stable}}}]");
        object(Kind::HttpRoute, "split", &spec)
    };
    let by_header = || route("{headers: [{name: x-canary, value: 'yes'}]}");
    check_until_finalized(&[jwt(), by_header()], &["shop/next"]);
    check(&[jwt(), route("{path: {value: /static}}")], &[]);
    let at_gateway = format!("targetRef: {{kind: Gateway, name: edge}}, {JWT}");
    check(
        &[
            jwt(),
            by_header(),
            object(Kind::JwtPolicy, "edge", &at_gateway),
        ],
        &[],
    );
}

#[test]
fn another_namespace_cannot_extend_a_policy_or_learn_its_name() {
    let consumer = format!("{OF_WEB}, rules: [{{{}}}]", backends(&["shop/next"]));
    let objects = [
        policy(Kind::JwtPolicy, "web", &enforcing(JWT)),
        object(Kind::HttpRoute, "bank/mine", &consumer),
    ];
    check(&objects, &["cannot be extended"]);
    let found = BypassFinder::new(&mesh(&objects)).touching(|it| it == "bank");
    let text = found[0].describe(|it| it == "bank");
    assert!(
        text.contains("one JWTPolicy of the namespace `shop`"),
        "{text}"
    );
}

#[test]
fn a_policy_is_not_extended_to_another_namespace() {
    let objects = [
        policy(Kind::JwtPolicy, "web", JWT),
        split(OF_WEB, &["web", "bank/vault"]),
    ];
    let mesh = mesh(&objects);
    let policies = mesh.policies_of(&Name::new("bank", "vault"));
    assert!(policies.candidates.is_empty());
}

#[test]
fn a_backend_may_have_a_stricter_policy_unless_the_extension_is_requested() {
    let own = policy(Kind::AuthorizationPolicy, "next", FROM_SHOP);
    let objects = |spec: &str| {
        let open = policy(Kind::AuthorizationPolicy, "web", spec);
        [open, own.clone(), split(OF_WEB, &["next"])]
    };
    check(&objects("rules: [{}]"), &[]);
    check(&objects(&enforcing("rules: [{}]")), &["has other policies"]);
}

#[test]
fn an_authorizer_is_no_gap_and_gets_no_checks() {
    let spec = enforcing("backendRef: {name: next, port: 80}");
    let objects = [
        policy(Kind::ExternalAuthPolicy, "web", &spec),
        split(OF_WEB, &["web", "next"]),
    ];
    check(&objects, &[]);
    let (mesh, name) = (mesh(&objects), Name::new("shop", "web"));
    let extended = mesh.policies_of(&Name::new("shop", "next")).extended;
    assert!(extended.of(Kind::ExternalAuthPolicy, &name).is_empty());
}

#[test]
fn a_rewrite_is_reported_if_it_leaves_the_restricted_paths() {
    for (denied, prefix, replacement, expected) in [
        ("/api/admin", "/api", "/", &["`/api/admin` to `/admin`"][..]),
        ("/api/admin, /admin", "/api", "/", &[]),
        ("/admin", "/api", "/", &[]),
        ("/admin/*", "/admin/users", "/users", &["to `/users/*`"]),
        ("/admin", "/", "/v2", &["to `/v2/admin`"]),
        ("/v2/admin", "/", "/v2", &[]),
    ] {
        let deny = format!("action: Deny, rules: [{{to: [{{paths: [{denied}]}}]}}]");
        let path = format!("{{type: ReplacePrefixMatch, replacePrefixMatch: {replacement}}}");
        let rule = format!(
            "{{matches: [{{path: {{value: {prefix}}}}}], filters: [{{type: URLRewrite, urlRewrite: {{path: {path}}}}}], {}}}",
            backends(&["web"])
        );
        let route = object(
            Kind::HttpRoute,
            "strip",
            &format!("{OF_WEB}, rules: [{rule}]"),
        );
        check(
            &[policy(Kind::AuthorizationPolicy, "web", &deny), route],
            expected,
        );
    }
}

#[test]
fn a_service_without_a_selector_is_protected_only_by_extension() {
    let route = || split("parentRefs: [{kind: Service, name: apex}]", &["next"]);
    for (kind, spec) in [
        (Kind::JwtPolicy, JWT),
        (Kind::AuthorizationPolicy, FROM_SHOP),
    ] {
        check_until_finalized(&[policy(kind, "apex", spec), route()], &["shop/next"]);
        check(&[policy(kind, "apex", &enforcing(spec)), route()], &[]);
    }
}

#[test]
fn another_route_that_takes_a_protected_routes_requests_is_reported() {
    let route = |name: &str, parents: &str, rule: &str, backend: &str| {
        let spec = format!("{parents}, rules: [{{{rule}, {}}}]", backends(&[backend]));
        object(Kind::HttpRoute, name, &spec)
    };
    let matching = |path: &str| format!("matches: [{{path: {{value: {path}}}}}]");
    let by_header = "matches: [{path: {value: /admin}, headers: [{name: x-canary, value: a}]}]";
    let rewrite = "filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /v2}}}]";
    for (parents, rule, backend, expected) in [
        (OF_WEB, matching("/admin/users"), "next", &[][..]),
        (
            OF_WEB,
            matching("/admin/users"),
            "bare",
            &["without a sidecar"],
        ),
        (OF_WEB, matching("/administrators"), "bare", &[]),
        (
            OF_WEB,
            format!("{by_header}, {rewrite}"),
            "web",
            &["`/admin` to `/v2`"],
        ),
        (
            AT_EDGE,
            by_header.to_owned(),
            "next",
            &["chosen by a header"],
        ),
        (AT_EDGE, by_header.to_owned(), "web", &[]),
    ] {
        let jwt = format!("targetRef: {{kind: HTTPRoute, name: admin}}, {JWT}");
        let objects = [
            object(Kind::JwtPolicy, "admin", &jwt),
            route("admin", parents, &matching("/admin"), "web"),
            route("other", parents, &rule, backend),
        ];
        check(&objects, expected);
    }
}

#[test]
fn a_gateways_rule_that_shadows_a_protected_one_is_reported() {
    let route = |name: &str, condition: &str, backend: &str| {
        let spec = format!(
            "{AT_EDGE}, rules: [{{matches: [{{{condition}}}], {}}}]",
            backends(&[backend])
        );
        object(Kind::HttpRoute, name, &spec)
    };
    let jwt = format!("targetRef: {{kind: HTTPRoute, name: admin}}, {JWT}");
    let regex = |text: &str| format!("path: {{type: RegularExpression, value: '{text}'}}");
    let exempt = format!("routedBackends: Exempt, {jwt}");
    let prefix = |text: &str| format!("path: {{value: {text}}}");
    for (policy, condition, backend, expected) in [
        (
            &jwt,
            regex("/.*"),
            "next",
            &["shadows the protected one"][..],
        ),
        (&exempt, regex("/.*"), "next", &[]),
        (&jwt, regex("/.*"), "web", &[]),
        (&jwt, regex(".*[.]css"), "next", &[]),
        (&jwt, prefix("/"), "next", &[]),
        (&jwt, prefix("/"), "subset", &["has the same workloads"]),
        (&jwt, prefix("/admin/login"), "subset", &[]),
        (&jwt, prefix("/administrators"), "subset", &[]),
    ] {
        let objects = [
            object(Kind::JwtPolicy, "admin", policy),
            route("admin", &prefix("/admin"), "web"),
            route("other", &condition, backend),
        ];
        check(&objects, expected);
    }
    let reported = &["has rewritten the path"][..];
    for (modifier, expected) in [
        ("ReplacePrefixMatch, replacePrefixMatch: /", reported),
        ("ReplacePrefixMatch, replacePrefixMatch: /static", &[]),
        ("ReplaceFullPath, replaceFullPath: /admin/users", reported),
        ("ReplaceFullPath, replaceFullPath: /administrators", &[]),
    ] {
        let rewrite = format!("{{type: URLRewrite, urlRewrite: {{path: {{type: {modifier}}}}}}}");
        let rule = format!(
            "matches: [{{{}}}], filters: [{rewrite}], {}",
            prefix("/v2"),
            backends(&["web"])
        );
        let objects = [
            object(Kind::JwtPolicy, "admin", &jwt),
            route("admin", &prefix("/admin"), "web"),
            object(
                Kind::HttpRoute,
                "other",
                &format!("{AT_EDGE}, rules: [{{{rule}}}]"),
            ),
        ];
        check(&objects, expected);
    }
    let canary = "matches: [{path: {value: /admin}, headers: [{name: x-canary, value: a}]}], backendRefs: [{name: web, port: 80, weight: 0}, {name: next, port: 80}]";
    let objects = [
        object(Kind::JwtPolicy, "admin", &jwt),
        route("admin", &prefix("/admin"), "web"),
        object(
            Kind::HttpRoute,
            "other",
            &format!("{AT_EDGE}, rules: [{{{canary}}}]"),
        ),
    ];
    check(&objects, &["shop/next", "shop/web"]);
    let filter = "filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, backendRef: {name: idle, port: 80}}}]";
    let filtered = format!("{AT_EDGE}, rules: [{{{filter}, {}}}]", backends(&["web"]));
    let objects = [
        object(Kind::HttpRoute, "admin", &filtered),
        route("other", "headers: [{name: x-canary, value: a}]", "next"),
    ];
    check(&objects, &["chosen by a header"]);
}

#[test]
fn an_edit_that_replaces_a_gateways_protected_backend_gets_a_warning() {
    let jwt = policy(Kind::JwtPolicy, "web", &enforcing(JWT));
    let before = mesh(&[jwt, split(AT_EDGE, &["web", "next"])]);
    for (backends, expected) in [(&["next"][..], 1), (&["v1"], 0), (&["web", "next"], 0)] {
        let edited = split(AT_EDGE, backends);
        let parsed = controller_model::manifest::read([("route.yaml", edited.as_str())]);
        let route = &parsed.objects[0];
        let after = before.with_object(route.object.clone());
        let finder = BypassFinder::new(&after);
        let found = [
            finder.involving(&route.key),
            finder.replaced(&before, &route.key),
        ]
        .concat();
        assert_eq!(found.len(), expected, "{found:?}");
    }
}

#[test]
fn a_filter_that_hides_a_denied_host_or_header_is_reported() {
    let (host, header) = (
        "hosts: ['*.admin.test']",
        "headers: [{name: x-debug, values: ['*']}]",
    );
    let rewrite = |to: &str| format!("type: URLRewrite, urlRewrite: {{hostname: {to}}}");
    let remove = |name: &str| {
        format!("type: RequestHeaderModifier, requestHeaderModifier: {{remove: [{name}]}}")
    };
    for (denied, filter, expected) in [
        (host, rewrite("shop.test"), &["to `shop.test`"][..]),
        (host, rewrite("a.admin.test"), &[]),
        (header, remove("X-Debug"), &["changes the header"]),
        (header, remove("x-other"), &[]),
    ] {
        let deny = format!("action: Deny, rules: [{{to: [{{{denied}}}]}}]");
        let spec = format!(
            "{OF_WEB}, rules: [{{filters: [{{{filter}}}], {}}}]",
            backends(&["web"])
        );
        let route = object(Kind::HttpRoute, "change", &spec);
        check(
            &[policy(Kind::AuthorizationPolicy, "web", &deny), route],
            expected,
        );
    }
}

#[test]
fn a_search_for_overlaps_that_reaches_its_limit_is_reported() {
    let route = |name: &str| {
        let matches = (0..64).map(|it| format!("{{path: {{value: /{name}/{it}}}}}"));
        let matches = matches.collect::<Vec<_>>().join(", ");
        let rule = format!("{{matches: [{matches}], {}}}", backends(&["web"]));
        let spec = format!("{AT_EDGE}, rules: [{rule}, {rule}]");
        object(Kind::HttpRoute, name, &spec)
    };
    let jwt = format!("targetRef: {{kind: HTTPRoute, name: admin}}, {JWT}");
    // Each other route takes 128 * 128 comparisons.
    for (others, is_reported) in [(1, false), (13, true)] {
        let mut objects = vec![object(Kind::JwtPolicy, "admin", &jwt), route("admin")];
        objects.extend((0..others).map(|it| route(&format!("other-{it}"))));
        let mesh = mesh(&objects);
        let key = ObjectKey::new(Kind::HttpRoute, Name::new("shop", "admin"));
        let found = crate::warnings(&mesh, &mesh.parsed(&key).unwrap());
        let has_warning = found.iter().any(|it| it.1.contains("too many rules"));
        assert_eq!(has_warning, is_reported, "{found:?}");
    }
}

#[test]
fn a_failover_without_workloads_is_reported_unless_labels_or_ports_rule_the_policy_out() {
    let reported = &["shop/idle, whose absent workloads"][..];
    for (attachment, expected) in [
        ("selector: {matchLabels: {tier: gold}}", reported),
        ("targetRef: {name: v1}", reported),
        ("selector: {matchLabels: {app: web, tier: gold}}", &[]),
        ("targetRef: {name: web}", &[]),
        ("targetRef: {name: metrics}", &[]),
        (
            "targetRef: {name: v1}, routedBackends: EnforceWherePossible",
            &[],
        ),
    ] {
        let objects = [
            object(
                Kind::Service,
                "metrics",
                "selector: {tier: gold}, ports: [{port: 9090}]",
            ),
            policy(Kind::TrafficPolicy, "idle", "failover: OtherClusters"),
            object(Kind::JwtPolicy, "guard", &format!("{attachment}, {JWT}")),
        ];
        check(&objects, expected);
    }
}

#[test]
fn a_failover_without_workloads_is_reported_despite_a_named_port_or_an_unrelated_allow_policy() {
    let failover = |service| policy(Kind::TrafficPolicy, service, "failover: OtherClusters");
    let named = [
        object(
            Kind::Service,
            "named",
            "selector: {app: named}, ports: [{port: 80, targetPort: http}]",
        ),
        policy(
            Kind::AuthorizationPolicy,
            "named",
            "action: Deny, rules: [{to: [{ports: [8080]}]}]",
        ),
        failover("named"),
    ];
    check(&named, &["shop/named, whose absent workloads"]);
    let gold =
        format!("selector: {{matchLabels: {{tier: gold}}}}, routedBackends: Exempt, {FROM_SHOP}");
    let closed = [
        object(
            Kind::MeshSettings,
            "maille-system/default",
            "defaultAuthorization: Deny",
        ),
        object(Kind::AuthorizationPolicy, "gold", &gold),
        failover("idle"),
    ];
    check(&closed, &["`defaultAuthorization: Deny` may close"]);
}
