//! Generated sets of Ingresses, whose translation is compared with the model of ingress-nginx.
//! The seed is fixed; `PROPTEST_CASES` extends the sample.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::gateway::route;
use super::nginx::{self, Ingress, LOOK_AHEADS};
use super::*;

const SNIPPET: (&str, &str) = ("configuration-snippet", "allow ::1; deny all;");
const ALLOW_LIST: (&str, &str) = ("whitelist-source-range", "192.0.2.0/24");
const HOSTS: [&str; 4] = [
    "www.shop.test",
    "alias.shop.test",
    "else.shop.test",
    "else.test",
];
const REQUESTS: [&str; 14] = [
    "/", "/a", "/A", "/a/", "/ab", "/a/b", "/A/B", "/a/c", "/a/b/c", "/b", "/b/b", "/B/b", "/c/b",
    "/c",
];

fn any_ingress() -> impl Strategy<Value = Ingress> {
    let paths = [
        "/a",
        "/a/",
        "/a/b",
        "/b",
        "/a(.*)",
        "/(.*)",
        "/(.)/b$",
        "/c|/b",
        LOOK_AHEADS[0].0,
        LOOK_AHEADS[1].0,
    ];
    let kinds = vec!["Exact", "Prefix", "ImplementationSpecific"];
    let path =
        prop_oneof![5 => (select(kinds), select(paths.to_vec())), 1 => Just(("Prefix", "/"))];
    let matching = prop_oneof![
        6 => Just(None),
        1 => Just(Some(("use-regex", "true"))),
        1 => Just(Some(("rewrite-target", "/to$1"))),
        1 => Just(Some(("rewrite-target", "/to?host=$host"))),
    ];
    let access = select(vec![None, None, None, Some(ALLOW_LIST), Some(SNIPPET)]);
    let alias = proptest::option::weighted(0.15, Just(("server-alias", HOSTS[1])));
    let host = prop_oneof![6 => Just(HOSTS[0]), 1 => Just("*.shop.test"), 1 => Just("")];
    let paths = proptest::collection::vec(path, 1..3);
    let parts = (
        host,
        paths,
        [matching.boxed(), access.boxed(), alias.boxed()],
        proptest::bool::weighted(0.15),
    );
    parts.prop_map(|(host, paths, annotations, has_default_backend)| Ingress {
        host,
        paths,
        annotations: annotations.into_iter().flatten().collect(),
        has_default_backend,
    })
}

fn manifests(ingresses: &[Ingress]) -> Vec<Value> {
    let manifest = |(index, model): (usize, &Ingress)| {
        let paths = model.paths.iter().enumerate();
        let paths = paths.map(|(number, (kind, path))| format!("{kind} {path} s{index}-{number}"));
        let paths: Vec<String> = paths.collect();
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        let mut manifest = on_host(
            model.host,
            ingress(&format!("i{index}"), &model.annotations, &paths),
        );
        if model.has_default_backend {
            let service = json!({"name": format!("s{index}-default"), "port": {"number": 80}});
            manifest["spec"]["defaultBackend"] = json!({"service": service});
        }
        manifest
    };
    ingresses.iter().enumerate().map(manifest).collect()
}

fn all_requests() -> impl Iterator<Item = (&'static str, &'static str)> {
    HOSTS
        .into_iter()
        .flat_map(|host| REQUESTS.map(|path| (host, path)))
}

/// Returns whether a request lacks only the final slash of a path. The gateway gives it to that
/// path, where nginx may redirect it.
fn lacks_slash(ingresses: &[Ingress], path: &str) -> bool {
    let mut written = ingresses.iter().flat_map(|it| &it.paths);
    written.any(|(_, it)| *it == format!("{path}/"))
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_refused_ingress_blocks_what_nginx_would_give_it(
        ingresses in proptest::collection::vec(any_ingress(), 2..5),
    ) {
        let results = run_in_class(json!({}), &manifests(&ingresses));
        for (host, path) in all_requests() {
            let owner = nginx::select(&ingresses, host, path).map(|it| it.ingress);
            if owner.is_some_and(|it| results[it].severity() == Severity::Refusal) {
                let outcome = route(&results, host, path);
                let is_safe = outcome == "blocked" || lacks_slash(&ingresses, path);
                prop_assert!(is_safe, "{host}{path}: {outcome}");
            }
        }
    }

    #[test]
    fn a_refusal_gives_no_request_of_an_ingress_to_another(
        mut ingresses in proptest::collection::vec(any_ingress(), 2..5),
        index in 0..2_usize,
    ) {
        let served = run(&manifests(&ingresses));
        ingresses[index].annotations.push(SNIPPET);
        let refused = run(&manifests(&ingresses));
        for (host, path) in all_requests() {
            if route(&served, host, path).starts_with(&format!("s{index}-")) {
                prop_assert_eq!(route(&refused, host, path), "blocked", "{}{}", host, path);
            }
        }
    }

    #[test]
    fn a_check_goes_where_a_request_for_its_url_goes(
        ingresses in proptest::collection::vec(any_ingress(), 1..4),
        host in select(vec![HOSTS[0], HOSTS[0], HOSTS[0], HOSTS[1]]),
    ) {
        let mut all = manifests(&ingresses);
        for (index, path) in REQUESTS.iter().enumerate() {
            let url = format!("http://{host}{path}");
            let site = ingress(&format!("site{index}"), &[("auth-url", &url)], &["Prefix / web"]);
            all.push(on_host(&format!("site{index}.example"), site));
        }
        let results = run_in_class(json!({}), &all);
        let check_of = |site: &Translation| {
            let policy = *of_kind(site, "ExternalAuthPolicy").first()?;
            let fields = [&policy["backendRef"]["name"], &policy["http"]["checkPath"]];
            Some(fields.map(|it| it.as_str().unwrap().to_owned()))
        };
        for (path, site) in REQUESTS.iter().zip(&results[ingresses.len()..]) {
            let Some(check) = check_of(site) else { continue };
            prop_assert_eq!(&check[0], &route(&results, host, path), "{}", path);
            if lacks_slash(&ingresses, path) {
                continue;
            }
            let location = nginx::select(&ingresses, host, path).unwrap();
            prop_assert!(ingresses[location.ingress].annotation(ALLOW_LIST.0).is_none());
            let expected = [location.service.clone(), location.upstream_path(&ingresses, path)];
            prop_assert_eq!(check, expected, "{}", path);
        }
    }
}
