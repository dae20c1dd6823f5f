//! The server of an `auth-url`, for the cases that `generated` lacks.

use super::*;

const URL: &str = "http://shop.test/sso/verify";
const OWN_HOST_URL: &str = "https://$host/sso/verify";
const ALLOW_LIST: (&str, &str) = ("whitelist-source-range", "192.0.2.0/24");

fn login(annotations: &[(&str, &str)]) -> Value {
    ingress("login", annotations, &["Prefix /sso login"])
}

/// Returns the Service, the host and the target of the check for `url`, or else the refusal. The
/// Ingress with the URL has `/` of `shop.test`, if the URL is on `$host`.
fn resolve(cluster: &Cluster, class: Value, url: &str, others: &[Value]) -> String {
    let host = if url.contains("$host") {
        "shop.test"
    } else {
        "site.test"
    };
    let site = on_host(
        host,
        ingress("site", &[("auth-url", url)], &["Prefix / web"]),
    );
    let result = run_in(cluster, class, &[&[site][..], others].concat()).remove(0);
    match of_kind(&result, "ExternalAuthPolicy").first() {
        Some(policy) => {
            let (service, http) = (&policy["backendRef"]["name"], &policy["http"]);
            let fields = [service, &http["host"], &http["checkPath"]];
            fields.map(|it| it.as_str().unwrap_or("-")).join(" ")
        }
        None => format!("refused: {}", result.findings[0]),
    }
}

#[track_caller]
fn check(url: &str, others: &[Value], expected: &str) {
    let actual = resolve(&Cluster::default(), json!({}), url, others);
    assert!(actual.contains(expected), "{url}: {actual}");
}

#[test]
fn a_check_is_the_request_that_the_urls_backend_would_get() {
    let annotations = [("rewrite-target", "/$2"), ("upstream-vhost", "inner.test")];
    let sso = ingress("sso", &annotations, &["Prefix /sso(/|$)(.*) login"]);
    let others = [ingress("portal", &[], &["Prefix / web"]), sso];
    check(
        "http://shop.test/sso/verify?a=%2F",
        &others,
        "login inner.test /verify?a=%2F",
    );
    check("http://shop.test:80/ssox", &others, "web shop.test /ssox");
    let secure = [with_tls(login(&[]))];
    check("https://shop.test/sso", &secure, "login shop.test /sso");
    let alias = [login(&[("server-alias", "login.shop.test")])];
    check(
        "http://login.shop.test/sso",
        &alias,
        "login login.shop.test /sso",
    );
}

#[test]
fn a_url_whose_response_may_differ_refuses_the_ingress() {
    let basic = [("auth-type", "basic"), ("auth-secret", "users")];
    let canary = ingress(
        "next",
        &[("canary", "true"), ("canary-weight", "1")],
        &["Prefix /sso next"],
    );
    let plain = || vec![login(&[])];
    let secure = || vec![with_tls(login(&[]))];
    let with = |annotation| vec![with_tls(login(&[annotation]))];
    let https = "https://shop.test/sso/verify";
    for (url, others, reason) in [
        (URL, vec![login(&basic)], "has its own authentication"),
        (
            https,
            with(("auth-url", "http://next.shop.svc/")),
            "has its own authentication",
        ),
        (https, with(("auth-url", https)), "has an `auth-url`"),
        (https, with(("temporal-redirect", "/away")), "redirects it"),
        (https, with(("auth-type", "digest")), "blocks it"),
        (
            https,
            with(("auth-tls-secret", "ca")),
            "client certificates",
        ),
        (https, with(("ssl-passthrough", "true")), "ssl-passthrough"),
        (https, with(("backend-protocol", "GRPC")), "gRPC"),
        (https, with(("rewrite-target", "/a?b")), "rewrites it"),
        (URL, secure(), "redirects it to HTTPS"),
        ("$scheme://shop.test/sso", secure(), "redirects it to HTTPS"),
        (URL, vec![login(&[]), canary], "has a canary"),
        ("http://shop.test:9091/sso", plain(), "the port 9091"),
        ("http://shop.test/sso/../a", plain(), "servers disagree"),
        ("http://shop.test/%73so", plain(), "servers disagree"),
        ("http://site.test/sso", plain(), "has an `auth-url`"),
        (
            "https://shop.test/sso",
            vec![on_host("*.test", login(&[]))],
            "no Ingress lists",
        ),
        (
            URL,
            vec![ingress("bank/login", &[], &["Prefix / login"])],
            "another namespace",
        ),
        (
            OWN_HOST_URL,
            vec![login(&basic)],
            "has its own authentication",
        ),
        (
            OWN_HOST_URL,
            vec![ingress(
                "login",
                &[("rewrite-target", "/$1")],
                &["Prefix /sso/(.*) login"],
            )],
            "with groups",
        ),
        ("http://$host:9091/sso", plain(), "the port 9091"),
    ] {
        check(url, &others, "refused: auth-url: ");
        check(url, &others, reason);
    }
}

#[test]
fn the_gateway_routes_a_check_for_the_requests_host() {
    for annotations in [&[][..], &[("rewrite-target", "/auth")]] {
        check(OWN_HOST_URL, &[login(annotations)], "- - /sso/verify");
    }
}

#[test]
fn an_allow_list_that_the_client_has_passed_anyway_is_no_difference() {
    let class = json!({format!("{}{}", annotations::PREFIX, ALLOW_LIST.0): ALLOW_LIST.1});
    let actual = resolve(&Cluster::default(), class, URL, &[login(&[])]);
    assert_eq!(actual, "login shop.test /sso/verify");
    check(URL, &[login(&[ALLOW_LIST])], "allow-list");
}

#[test]
fn an_ingress_cannot_take_over_the_name_of_a_service() {
    let host = "login.shop.svc.cluster.local";
    let others = [on_host(host, ingress("other", &[], &["Prefix / web"]))];
    check(
        &format!("http://{host}/a"),
        &others,
        &format!("login {host} /a"),
    );
}

#[test]
fn another_route_that_may_get_the_url_refuses_the_ingress() {
    let route = |name: &str, prefix: &str| {
        let rules = json!([{"matches": [{"path": {"value": prefix}}]}]);
        let metadata = json!({"namespace": "shop", "name": name});
        json!({"kind": "HTTPRoute", "metadata": metadata, "spec": {"rules": rules}})
    };
    let mut foreign = ingress("sso", &[], &["Prefix /sso/v.* login"]);
    foreign["kind"] = json!("Ingress");
    for (manifest, has_policies, url, expected) in [
        (
            route("sso", "/sso/verify"),
            false,
            URL,
            "HTTPRoute shop/sso may serve it",
        ),
        (route("all", "/"), true, URL, "login shop.test"),
        (route("login-0123456789", "/sso"), true, URL, "may serve it"),
        (
            route("login-0123456789", "/sso"),
            false,
            URL,
            "login shop.test",
        ),
        (foreign, false, URL, "Ingress shop/sso may serve it"),
        (
            route("sso", "/sso/verify"),
            false,
            OWN_HOST_URL,
            "- - /sso/verify",
        ),
        (
            route("sso", "/sso/verify"),
            true,
            OWN_HOST_URL,
            "has policies",
        ),
    ] {
        let routes = vec![OtherRoute {
            manifest,
            has_policies,
        }];
        let cluster = Cluster {
            routes,
            ..Cluster::default()
        };
        let actual = resolve(&cluster, json!({}), url, &[login(&[])]);
        assert!(actual.contains(expected), "{expected}: {actual}");
    }
}

#[test]
fn an_unserved_ingress_of_an_unrelated_namespace_causes_only_a_gap() {
    let mut manifest = ingress("bank/sso", &[], &["Prefix /sso/verify login"]);
    manifest["kind"] = json!("Ingress");
    let routes = vec![OtherRoute {
        manifest,
        has_policies: false,
    }];
    let cluster = Cluster {
        routes,
        ..Cluster::default()
    };
    let site = ingress("site", &[("auth-url", URL)], &["Prefix / web"]);
    let ingresses = [on_host("site.test", site), login(&[])];
    let result = &run_in(&cluster, json!({}), &ingresses)[0];
    assert!(has_gap(result) && result.severity() == Severity::Difference);
    let class = json!({"maille.dev/auth-services": "bank/login"});
    assert_eq!(
        run_in(&cluster, class, &ingresses)[0].severity(),
        Severity::Refusal
    );
}

#[test]
fn the_server_of_a_check_may_have_a_regular_expression_as_its_path() {
    let ingresses = [
        on_host(
            "site.test",
            ingress("site", &[("auth-url", URL)], &["Prefix / web"]),
        ),
        ingress("portal", &[], &["Prefix / portal"]),
        ingress("sso", &[("use-regex", "true")], &["Prefix /sso/.* login"]),
    ];
    let results = run_in_class(json!({}), &ingresses);
    let policy = of_kind(&results[0], "ExternalAuthPolicy")[0];
    assert_eq!(policy["backendRef"]["name"], "login");
    assert!(!results.iter().any(has_gap));
}
