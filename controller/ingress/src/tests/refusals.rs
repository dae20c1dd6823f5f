//! The requests that a refused Ingress blocks, for the causes that `generated` lacks.

use super::gateway::route;
use super::*;

const SNIPPET: (&str, &str) = ("configuration-snippet", "allow ::1; deny all;");

/// Refuses an Ingress beside open ones for `shop.test` and for all other hosts. A request is a host
/// and a path, and has a leading `!` if it must not be blocked.
fn check(cluster: &Cluster, refused: Value, requests: &[&str]) -> Translation {
    let results = run_in(
        cluster,
        json!({}),
        &[
            ingress("a", &[], &["Prefix / web"]),
            on_host("", ingress("b", &[], &["Prefix / web"])),
            refused,
        ],
    );
    assert_eq!(results[2].severity(), Severity::Refusal);
    for request in requests {
        let url = request.trim_start_matches('!');
        let (host, path) = url.split_at(url.find('/').unwrap());
        let expected = if request.starts_with('!') {
            "web"
        } else {
            "blocked"
        };
        assert_eq!(route(&results, host, path), expected, "{request}");
    }
    results[2].clone()
}

fn blocks(refused: Value, requests: &[&str]) -> Translation {
    check(&Cluster::default(), refused, requests)
}

#[test]
fn the_spellings_that_a_backend_may_treat_as_equal_are_blocked() {
    let paths = ["Prefix /admin web", "Exact /v1:purge web"];
    let requests = [
        "shop.test/ADMIN/users",
        "shop.test/admin.json",
        "shop.test/v1%3Apurge/",
        "!shop.test/administrator",
        "!shop.test/v1:purge/all",
    ];
    blocks(ingress("c", &[SNIPPET], &paths), &requests);
    let anchored = ingress(
        "c",
        &[SNIPPET, ("use-regex", "true")],
        &["Prefix /admin$ web"],
    );
    blocks(
        anchored,
        &[
            "shop.test/admin/",
            "shop.test/admin.json",
            "!shop.test/admin/a",
        ],
    );
}

#[test]
fn aliases_and_redirects_are_blocked() {
    let annotations = [
        ("server-alias", r"b.test, ~^c\d"),
        ("from-to-www-redirect", "true"),
        ("app-root", "/app"),
    ];
    let refused = on_host("a.test", ingress("c", &annotations, &["Prefix /app web"]));
    let requests = ["b.test/app", "www.a.test/x", "a.test/", "!else.test/x"];
    assert!(has_gap(&blocks(refused, &requests)));
}

#[test]
fn a_default_backend_or_a_restriction_of_the_host_blocks_the_other_paths() {
    let site = |annotations: &[_]| on_host("a.test", ingress("c", annotations, &["Prefix /a web"]));
    blocks(site(&[("server-snippet", SNIPPET.1)]), &["a.test/x"]);
    blocks(site(&[("auth-tls-secret", "ca")]), &["a.test/x"]);
    let mut bucket = site(&[]);
    bucket["spec"]["defaultBackend"] = json!({"resource": {"kind": "Bucket", "name": "files"}});
    blocks(bucket, &["a.test/x", "!shop.test/x"]);
}

#[test]
fn rules_that_cannot_be_parsed_are_blocked() {
    let admin = || ingress("c", &[], &["Prefix /admin web"]);
    let requests = ["shop.test/admin/users", "!shop.test/x"];
    let mut misspelled = admin();
    misspelled["spec"]["tsl"] = json!([]);
    blocks(misspelled, &requests);
    blocks(on_host("Shop.Test.", admin()), &requests);
}

#[test]
fn too_many_paths_block_the_host() {
    let paths: Vec<String> = (0..=1_000).map(|it| format!("Exact /{it} web")).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let own = blocks(
        ingress("c", &[], &paths),
        &["shop.test/1000", "!else.test/1000"],
    );
    let foreign = blocks(ingress("team/c", &[], &paths), &["!shop.test/1000"]);
    assert_eq!([has_gap(&own), has_gap(&foreign)], [false, true]);
}

#[test]
fn a_longer_prefix_of_another_route_keeps_its_requests() {
    let rule =
        json!({"matches": [{"path": {"value": "/api/v2"}}], "backendRefs": [{"name": "web"}]});
    let manifest = json!({"kind": "HTTPRoute", "spec": {"rules": [rule]}});
    let routes = vec![OtherRoute {
        manifest,
        has_policies: false,
    }];
    let cluster = Cluster {
        routes,
        ..Cluster::default()
    };
    let result = check(
        &cluster,
        ingress("c", &[SNIPPET], &["Prefix /api web"]),
        &[],
    );
    assert_eq!(
        (table(&result), has_gap(&result)),
        (vec!["/api -".to_owned()], true)
    );
}

#[test]
fn a_forbidden_listener_blocks_no_other_paths() {
    let cluster = Cluster {
        forbidden: "ListenerSet",
        ..Cluster::default()
    };
    let refused = with_tls(ingress(
        "c",
        &[("use-regex", "true")],
        &["Prefix /(a|b)/c web"],
    ));
    check(&cluster, refused, &["shop.test/B/c", "!shop.test/c"]);
}

#[test]
fn an_ingress_that_can_have_no_routes_has_a_gap() {
    let cluster = Cluster {
        forbidden: "HTTPRoute",
        ..Cluster::default()
    };
    assert!(has_gap(&check(
        &cluster,
        ingress("c", &[], &["Prefix /a web"]),
        &[]
    )));
}

#[test]
fn a_refused_rewrite_blocks_the_requests_of_its_expression() {
    let refused = ingress(
        "c",
        &[("rewrite-target", "/$host")],
        &["Prefix /admin(.*) web"],
    );
    assert!(!has_gap(&blocks(refused, &["shop.test/admin/users"])));
}
