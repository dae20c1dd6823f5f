use super::*;

const TLS: &str = "MeshTLSAuthentication";
const NETWORK: &str = "NetworkAuthentication";

fn server_authorization(client: &str) -> String {
    object(
        "ServerAuthorization",
        "old",
        &format!("server: {{name: web}}, client: {{{client}}}"),
    )
}

fn limit(fields: &str) -> String {
    let fields = fields.replace("rate", "requestsPerSecond");
    object(
        "HTTPLocalRateLimitPolicy",
        "limit",
        &format!("targetRef: {}, {fields}", reference("Server", "web")),
    )
}

#[test]
fn server_without_authorizations_denies_only_its_port() {
    for version in ["v1alpha1", "v1beta1", "v1beta2", "v1beta3"] {
        run(&[server("").replace("v1beta3", version)])
            .admits("")
            .has_objects(1);
    }
}

#[test]
fn access_policy_adds_to_the_authorizations() {
    let with = |policy: &str| {
        run(&[
            config("clusterNetworks: 10.0.0.0/8"),
            server(&format!("accessPolicy: {policy}")),
            grant("Server", "web", "a"),
        ])
    };
    with("deny").admits("{from: [{identities: [@a]}]}");
    with("all-unauthenticated").admits("{}");
    with("all-authenticated").admits("{from: [{identities: ['*']}]}");
    with("cluster-unauthenticated")
        .admits("{from: [{identities: [@a]}]}, {from: [{networks: [10.0.0.0/8]}]}");
    let audited = "action: Deny, audit: true, rules: [{from: [{notIdentities: [@a]}]}]";
    with("audit")
        .admits("{}")
        .has("linkerd-audit-web", &format!("{WEB_SCOPE}, {audited}"));
}

#[test]
fn all_required_authentications_must_hold() {
    let networks = object(
        NETWORK,
        "net",
        "networks: [{cidr: 10.0.0.1/8, except: [10.1.0.1]}]",
    );
    let with = |required| {
        run(&[
            server(""),
            networks.clone(),
            policy("Server", "web", required),
        ])
    };
    with(&[("ServiceAccount", "a"), (NETWORK, "net")])
        .admits("{from: [{identities: [@a], networks: [10.0.0.0/8], notNetworks: [10.1.0.1/32]}]}");
    with(&[]).admits("{}");
    with(&[(NETWORK, "net"), (TLS, "typo")])
        .admits("")
        .differs("for-web", "shop/typo");
    with(&[("ServiceAccount", "a"), ("ServiceAccount", "b")])
        .admits("")
        .refuses("for-web", "two identities");
    with(&[("ServiceAccount", "'*'")])
        .admits("")
        .refuses("for-web", "not a valid name");
}

#[test]
fn identities_keep_their_wildcards_and_their_domain() {
    for (identity, expected) in [
        ("*", "'*'"),
        ("*.example", "'*'"),
        ("*.serviceaccount.identity.l5d.example", "'*'"),
        ("*.shop.serviceaccount.identity.l5d.example", "@*"),
        ("a.shop.serviceaccount.identity.l5d.example", "@a"),
        ("a.shop.serviceaccount.identity.linkerd.cluster.local", ""),
        ("a*.shop.serviceaccount.identity.l5d.example", ""),
        ("a.*.serviceaccount.identity.l5d.example", ""),
        ("*ample", ""),
        ("spiffe://cluster.local/*", ""),
    ] {
        let result = run(&[
            config("identityTrustDomain: example"),
            server(""),
            object(TLS, "tls", &format!("identities: ['{identity}']")),
            policy("Server", "web", &[(TLS, "tls")]),
        ]);
        if expected.is_empty() {
            result.admits("").differs("tls", identity);
        } else {
            result.admits(&format!("{{from: [{{identities: [{expected}]}}]}}"));
        }
    }
}

#[test]
fn server_authorization_is_limited_to_the_cluster_by_default() {
    let with = |client| {
        run(&[
            config("clusterNetworks: 10.0.0.0/8"),
            server(""),
            server_authorization(client),
        ])
    };
    with("unauthenticated: true").admits("{from: [{networks: [10.0.0.0/8]}]}");
    with("unauthenticated: true, networks: [{cidr: 0.0.0.0/0}, {cidr: '::/0'}]").admits("{}");
    with("meshTLS: {serviceAccounts: [{name: a}]}")
        .admits("{from: [{identities: [@a], networks: [10.0.0.0/8]}]}");
    with("networks: [{cidr: 0.0.0.0/0}]")
        .admits("")
        .refuses("old", "set `unauthenticated`");
    with("unauthenticated: true, network: []")
        .admits("")
        .refuses("old", "unknown field");
}

#[test]
fn namespace_policy_reaches_only_the_servers_of_its_namespace() {
    run(&[server(""), grant("Namespace", "shop", "a")])
        .admits("{from: [{identities: [@a]}]}")
        .has_objects(1);
    run(&[server(""), grant("Namespace", "bank", "a")])
        .admits("")
        .refuses("for-bank", "rejects");
    run(&[grant("Namespace", "shop", "a")])
        .has_objects(0)
        .differs("for-shop", "not in the input");
}

#[test]
fn refused_server_denies_all_that_it_may_select() {
    let open = "accessPolicy: all-unauthenticated";
    for text in [
        server("extra: 1"),
        server("accessPolicy: open"),
        server("proxyProtocol: http"),
        server("") + open + "\n",
        server(open).replace("v1beta3", "v1beta1"),
    ] {
        run(&[text, policy("Server", "web", &[])])
            .denies_port()
            .refuses("web", "denied");
    }
    for (spec, scope) in [
        ("podSelector: {app: web}, port: 80", "ports: [80],"),
        ("podSelector: {}, port: '80'", "ports: [80],"),
        (
            "podSelector: {matchLabels: {a: '?'}}, port: 80",
            "ports: [80],",
        ),
        (
            "podSelector: {matchLabels: {linkerd.io/proxy-job: a}}, port: 80",
            "ports: [80],",
        ),
        (
            "podSelector: {matchLabels: {a: b}}, port: 70000",
            "selector: {matchLabels: {a: b}},",
        ),
        ("", ""),
    ] {
        run(&[object("Server", "web", spec)])
            .has("linkerd-server-web", &format!("{scope} {DENY_ALL}"))
            .refuses("web", "denied");
    }
    run(&[server_authorization("extra: 1")]).has("linkerd-refused", DENY_ALL);
}

#[test]
fn labels_and_ports_of_linkerds_proxy_are_dropped() {
    let selector = "podSelector: {matchLabels: {linkerd.io/workload-ns: shop}}";
    let with = |port: &str| {
        run(&[object(
            "Server",
            "web",
            &format!("{selector}, port: {port}"),
        )])
    };
    with("80").has("linkerd-server-web", "ports: [80], rules: []");
    for port in ["linkerd-admin", "4191"] {
        with(port).has_objects(0).differs("web", "NetworkPolicy");
    }
}

#[test]
fn port_4191_keeps_its_policy_if_the_admin_port_has_moved() {
    let moved = "annotations: {config.linkerd.io/admin-port: 9991}";
    for source in [
        config("{proxy: {ports: {admin: 9991}}}"),
        object("Namespace", &format!("shop, {moved}"), ""),
        object("Pod", &format!("web, {moved}"), ""),
    ] {
        let server = object("Server", "web", "podSelector: {}, port: 4191");
        run(&[source, server]).has("linkerd-server-web", "ports: [4191], rules: []");
    }
}

#[test]
fn linkerds_own_pods_get_no_policy() {
    let extension = "labels: {linkerd.io/extension: viz}";
    let mut documents = vec![
        config("{}"),
        object("Server", "webhook, namespace: l5d", WEB),
        object("ServerAuthorization", "invalid, namespace: viz", ""),
        object("Namespace", &format!("viz, {extension}"), ""),
        object("Pod", &format!("tap, namespace: viz, {extension}"), ""),
        object(
            "Server",
            "tap",
            "podSelector: {matchLabels: {linkerd.io/extension: viz}}, port: 80",
        ),
    ];
    run(&documents)
        .has_objects(0)
        .reports(Severity::Note, "webhook", "Linkerd's own pods");

    // An application that shares Linkerd's namespace keeps its protection.
    documents.push(object("Pod", "web, namespace: l5d", ""));
    run(&documents).has("linkerd-server-webhook", &format!("{WEB_SCOPE}, rules: []"));

    // The files may lack the workloads that share a namespace with an extension.
    run(&[
        object("Namespace", &format!("monitoring, {extension}"), ""),
        object("Server", "metrics, namespace: monitoring", WEB),
    ])
    .has("linkerd-server-metrics", &format!("{WEB_SCOPE}, rules: []"));

    let closed = run(&[
        config("{proxy: {defaultInboundPolicy: deny}}"),
        object("Namespace", "l5d", ""),
    ]);
    closed
        .has_objects(1)
        .has("default", "defaultAuthorization: Deny");
}

#[test]
fn server_for_external_workloads_opens_no_pod() {
    let denial = "action: Deny, rules: [{from: [{notIdentities: [@a]}]}]";
    run(&[
        server("").replace("podSelector", "externalWorkloadSelector"),
        grant("Server", "web", "a"),
    ])
    .has("linkerd-server-web", &format!("{WEB_SCOPE}, {denial}"))
    .has_objects(1);
}

#[test]
fn newer_server_cannot_open_the_port_of_an_older_one() {
    let with = |year: &str, spec: &str| {
        run(&[
            object(
                "Server",
                "web, creationTimestamp: '2024-01-01T00:00:00Z'",
                WEB,
            ),
            grant("Server", "web", "a"),
            object(
                "Server",
                &format!("open, creationTimestamp: '{year}-01-01T00:00:00Z'"),
                spec,
            ),
            policy("Server", "open", &[]),
        ])
    };
    let guard = format!("{WEB_SCOPE}, action: Deny, rules: [{{from: [{{notIdentities: [@a]}}]}}]");
    with("2025", WEB).has("linkerd-guard-web", &guard);
    with("unknown", WEB).has("linkerd-guard-web", &guard);
    with("2025", "podSelector: {matchLabels: {tier: a}}, port: 80")
        .has("linkerd-guard-web", &guard);
    with("2023", WEB).has_objects(2);
    with("2025", "podSelector: {matchLabels: {app: db}}, port: http").has_objects(2);
}

#[test]
fn port_with_two_names_is_guarded() {
    let with = |number: u16| {
        let ports =
            format!("{{name: http, containerPort: 80}}, {{name: admin, containerPort: {number}}}");
        let first = "{name: a, image: a, ports: [{name: http, containerPort: 79}]}";
        let containers = format!("containers: [{first}, {{name: b, image: b, ports: [{ports}]}}]");
        run(&[
            server(""),
            object(
                "Server",
                "admin",
                "podSelector: {}, port: admin, accessPolicy: all-unauthenticated",
            ),
            object("Pod", "web, labels: {app: web}", &containers),
        ])
    };
    with(80).has("linkerd-guard-web", &format!("{WEB_SCOPE}, {DENY_ALL}"));
    with(81).has_objects(2);
}

#[test]
fn rate_limit_covers_the_servers_port_and_never_rises() {
    let with = |rate: u32| {
        let entry = format!("{{rate: {rate}, clientRefs: [{{kind: ServiceAccount, name: a}}]}}");
        run(&[
            server(""),
            limit(&format!(
                "total: {{rate: 100}}, identity: {{rate: 20}}, overrides: [{entry}]"
            )),
        ])
    };
    let limits = "total: {requests: 100}, perKey: [{key: Identity, requests: 20}]";
    with(25)
        .has("linkerd-limit", &format!("{WEB_SCOPE}, {limits}"))
        .differs("limit", "lower limit");
    with(5).denies_port().refuses("limit", "exceed 5");
}

#[test]
fn audit_mode_enforces_no_policy() {
    let documents = [
        server(""),
        limit("total: {rate: 1}"),
        object("Server", "bad", ""),
    ];
    let result = run_in_mode(&documents, true);
    assert!(
        result
            .has_objects(3)
            .0
            .objects
            .values()
            .all(|it| it["spec"]["audit"] == true)
    );
}

#[test]
fn two_limits_of_a_port_become_one() {
    let other =
        limit("total: {rate: 9}, identity: {rate: 2}").replace("name: limit", "name: other");
    let limits = "total: {requests: 5}, perKey: [{key: Identity, requests: 2}]";
    run(&[server(""), limit("total: {rate: 5}"), other])
        .has("linkerd-other", &format!("{WEB_SCOPE}, {limits}"))
        .has_objects(2);
}

#[test]
fn temporary_objects_of_the_guide_open_nothing() {
    let name = "moving, labels: {moving-to: maille}";
    run(&[
        server(""),
        object("Server", name, "podSelector: {}, port: 80"),
        policy("Namespace", "shop", &[]).replace("for-shop", name),
    ])
    .admits("")
    .has_objects(1);
}

#[test]
fn canary_keeps_its_own_policies() {
    let of_web = "parentRefs: [{kind: Service, name: web, port: 80}]";
    let to_web = "backendRefs: [{name: web, port: 80}]";
    let mirror = "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: next}}}]";
    let exempt = "routedBackends: Exempt, ";
    for (parents, rule, field) in [
        (of_web, "backendRefs: [{name: next}]", exempt),
        (of_web, "backendRefs: [{name: web, port: 81}]", exempt),
        (of_web, &*format!("{to_web}, {mirror}"), exempt),
        (
            "parentRefs: [{name: edge}]",
            "backendRefs: [{name: web}, {name: next}]",
            exempt,
        ),
        (of_web, to_web, ""),
        ("parentRefs: [{name: edge}]", to_web, ""),
    ] {
        let route = format!("{parents}, rules: [{{{rule}}}]");
        run(&[server(""), object("GRPCRoute", "split", &route)]).has(
            "linkerd-server-web",
            &format!("{WEB_SCOPE}, {field}rules: []"),
        );
    }
}

#[test]
fn other_protocols_on_an_http_server_are_reported_or_denied() {
    let with = |protocol: &str| {
        let fields = format!("proxyProtocol: {protocol}");
        run(&[server(&fields), policy("Server", "web", &[])])
    };
    with("HTTP/1").differs("web", "appProtocol");
    with("HTTP/2").differs("web", "appProtocol");
    with("gRPC").admits("{to: [{methods: [POST]}]}");
}
