//! The verdicts on common settings. The differential test with nginx checks their behaviour.

use super::*;

fn single(annotations: &[(&str, &str)]) -> Translation {
    run(&[ingress("a", annotations, &["Prefix / web"])]).remove(0)
}

#[track_caller]
fn check(translation: &Translation, severity: Severity, text: &str) {
    let findings = Vec::from_iter(translation.findings.iter().map(Finding::to_string));
    let findings = findings.join("\n");
    assert_eq!(translation.severity(), severity, "{findings}");
    assert!(findings.contains(text), "{findings}");
}

#[test]
fn the_documented_logins_work() {
    let url = (
        "auth-url",
        "http://login.auth.svc.cluster.local/api/authz/auth-request",
    );
    let authelia = [
        ("auth-method", "GET"),
        ("auth-signin", "https://auth.test?rm=$request_method"),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Method $request_method;",
        ),
    ];
    let authentik = [
        ("auth-response-headers", "Set-Cookie,X-authentik-username"),
        (
            "auth-signin",
            "https://shop.test/start?rd=$scheme://$http_host$escaped_request_uri",
        ),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Host $http_host;\n",
        ),
    ];
    for settings in [authelia, authentik] {
        check(
            &single(&[&settings[..], &[url]].concat()),
            Severity::Note,
            "",
        );
    }
}

#[test]
fn only_non_idempotent_extends_retries_to_all_methods() {
    for (conditions, expected) in [("http_503", None), ("http_503 non_idempotent", Some("all"))] {
        let objects = single(&[("proxy-next-upstream", conditions)]).objects;
        let mut labels = objects.iter().map(|object| &object["metadata"]["labels"]);
        let label = labels.find_map(|labels| labels["maille.dev/retry-methods"].as_str());
        assert_eq!(label, expected, "{conditions}");
    }
}

#[test]
fn only_four_shapes_of_snippet_are_translated() {
    let (own, server) = ("configuration-snippet", "server-snippet");
    for annotation in [
        (
            own,
            "more_set_headers \"X-A: 1\" 'X-B: a;b'; # }\r\nadd_header X-C 1 always;",
        ),
        (own, "default_type text/plain; return 200 'a\\nb';"),
        (
            server,
            "location ~* \"^/metrics\" {\n  deny all;\n  return 403;\n}",
        ),
    ] {
        check(&single(&[annotation]), Severity::Note, "");
    }
    for annotation in [
        (own, "more_set_headers \"X-A: $request_id\";"),
        (own, "more_set_headers -s 404 \"X-A: 1\";"),
        (own, "add_header X-A 1; proxy_hide_header X-B;"),
        (own, "if ($arg_a) { return 403; }"),
        (own, "return 444;"),
        (own, "add_header X-A 1"),
        (server, "location /a { allow 10.0.0.0/8; deny all; }"),
        (server, "location /a { proxy_pass http://other; }"),
        (server, "location /a { location /a/b { deny all; } }"),
        (server, "location ~ ^/(?!a) { deny all; }"),
        (
            "auth-snippet",
            "proxy_set_header X-Forwarded-Host other.test;",
        ),
    ] {
        let refused = single(&[annotation]);
        check(&refused, Severity::Refusal, annotation.0);
        assert_eq!(table(&refused), ["/ -"], "{annotation:?}");
    }
}

#[test]
fn each_remaining_difference_is_named() {
    let both = "location ^~ /a { deny all; } location ~ \\.txt$ { return 200 a; }";
    let login = [
        ("auth-type", "basic"),
        ("auth-secret", "users"),
        ("auth-url", "http://login.auth.svc/check"),
        ("auth-signin", "https://login.test"),
    ];
    check(&single(&login), Severity::Difference, "auth-signin");
    for annotation in [
        ("upstream-vhost", "internal.test:8080"),
        ("x-forwarded-prefix", "/api"),
        ("rewrite-target", "https://new.test/?a=1"),
        ("server-snippet", both),
        ("alb.ingress.kubernetes.io/scheme", "internet-facing"),
    ] {
        let name = annotation.0.split('/').next().unwrap();
        check(&single(&[annotation]), Severity::Difference, name);
    }
}

#[test]
fn a_canary_differs_if_it_gets_fewer_requests_than_in_ingress_nginx() {
    let main = ingress("a", &[], &["Prefix /a web", "Prefix /b web"]);
    let (canary, redirect) = (("canary", "true"), ("permanent-redirect", "https://a.test"));
    let paths = ["Prefix /a new", "Prefix /b new"];
    for (annotations, paths, severity, text) in [
        (&[canary][..], &paths[..], Severity::Note, ""),
        (
            &[canary],
            &paths[..1],
            Severity::Difference,
            "`shop.test/b`, which has the same",
        ),
        (
            &[canary, redirect],
            &paths,
            Severity::Difference,
            "has a redirect",
        ),
    ] {
        let results = run(&[main.clone(), ingress("b", annotations, paths)]);
        check(&results[1], severity, text);
    }
}

#[test]
fn another_namespace_cannot_widen_an_open_path_over_a_restricted_one() {
    let open = ingress("a", &[], &["Exact / open", "Exact /a open"]);
    let private = ingress(
        "b",
        &[("whitelist-source-range", "::1")],
        &["Prefix / private"],
    );
    for (name, expected) in [("team/c", "private"), ("c", "open")] {
        let regex = ingress(name, &[("use-regex", "true")], &["Prefix /other web"]);
        let results = run(&[open.clone(), private.clone(), regex]);
        let services = ["/", "/b", "/admin"].map(|it| gateway::route(&results, "shop.test", it));
        assert_eq!(services, ["open", "private", expected]);
    }
}

#[test]
fn a_secret_of_another_namespace_needs_a_grant() {
    let basic = |secret| single(&[("auth-type", "basic"), ("auth-secret", secret)]);
    let granted = basic("shared/users");
    let reference = &of_kind(&granted, "BasicAuthPolicy")[0]["secretRef"];
    assert_eq!(*reference, json!({"name": "users", "namespace": "shared"}));
    check(&basic("bank/users"), Severity::Refusal, "ReferenceGrant");
}

#[test]
fn a_backend_may_have_a_target_port_or_an_external_name() {
    let mut targeted = ingress("a", &[], &["Prefix / targeted"]);
    let paths = &mut targeted["spec"]["rules"][0]["http"]["paths"];
    paths[0]["backend"]["service"]["port"] = json!({"number": 8080});
    let backend =
        |it: &Translation| of_kind(it, "HTTPRoute")[0]["rules"][0]["backendRefs"][0].clone();
    assert_eq!(backend(&run(&[targeted])[0])["port"], 80);

    let in_class = |class: Value, host| {
        let cluster = Cluster {
            external_name: Some(host),
            ..Cluster::default()
        };
        run_in(&cluster, class, &[ingress("a", &[], &["Prefix / alias"])]).remove(0)
    };
    let closed = in_class(json!({}), "bucket.s3.test");
    check(&closed, Severity::Refusal, "allow-external-names");
    assert!(of_kind(&closed, "ExternalService").is_empty());
    let translate = |host| in_class(json!({"maille.dev/allow-external-names": "true"}), host);
    let outside = translate("bucket.s3.test");
    check(&outside, Severity::Note, "");
    assert_eq!(backend(&outside)["kind"], "ExternalService");
    assert_eq!(
        backend(&translate("targeted.shared.svc.cluster.local"))["namespace"],
        "shared"
    );
    for host in [
        "web.bank.svc.cluster.local",
        "web.bank",
        "web-0.web.bank.svc.cluster.local",
        "10-0-0-5.bank.pod.cluster.local",
    ] {
        check(&translate(host), Severity::Refusal, "Service shop/alias");
    }
}

#[test]
fn no_annotation_applies_to_a_challenge() {
    let annotations = [
        ("permanent-redirect", "https://new.test"),
        ("rewrite-target", "/"),
        ("whitelist-source-range", "::1"),
        ("auth-tls-secret", "shop/ca"),
    ];
    let path = "/.well-known/acme-challenge/token";
    let solver = format!("ImplementationSpecific {path} cm-acme-http-solver-1");
    let site = with_tls(ingress("a", &annotations, &["Prefix / web", &solver]));
    let results = run(&[site]);
    assert_eq!(
        gateway::route(&results, "shop.test", path),
        "cm-acme-http-solver-1"
    );
    assert!(of_kind(&results[0], "AuthorizationPolicy").is_empty());
}
