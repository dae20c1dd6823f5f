#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;

mod authorizers;
mod gateway;
mod generated;
mod hosts;
mod nginx;
mod refusals;
mod settings;

/// Has every Service but `gone` and `alias`, and rejects look-ahead in regular expressions. Only
/// the namespace `shared` has ReferenceGrants.
#[derive(Default)]
struct Cluster {
    /// The routes for `shop.test`.
    routes: Vec<OtherRoute>,
    /// A kind whose objects are invalid.
    forbidden: &'static str,
    /// The `externalName` of the Service `alias`.
    external_name: Option<&'static str>,
}

impl Environment for Cluster {
    fn service(&self, namespace: &str, name: &str) -> ServiceLookup {
        match name {
            _ if namespace.contains('.') => ServiceLookup::Missing,
            "gone" | "outside" => ServiceLookup::Missing,
            "alias" => ServiceLookup::ExternalName,
            _ => ServiceLookup::Found {
                ports: vec![("http".to_owned(), 80), ("admin".to_owned(), 81)],
                has_traffic_policy: false,
            },
        }
    }

    fn service_spec(&self, _: &str, name: &str) -> Option<Value> {
        let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}]);
        match self.external_name.filter(|_| name == "alias") {
            Some(host) => {
                Some(json!({"type": "ExternalName", "externalName": host, "ports": ports}))
            }
            None => (name == "targeted").then(|| json!({"ports": ports})),
        }
    }

    fn is_granted(&self, reference: Reference<'_>) -> Option<bool> {
        Some(reference.to.1 == "shared")
    }

    fn config_map(&self, _: &str, name: &str) -> Option<BTreeMap<String, String>> {
        (name != "gone").then(|| BTreeMap::from([("X-A".to_owned(), "1".to_owned())]))
    }

    fn validate(&self, object: &Value) -> Result<(), String> {
        if object.to_string().contains("(?!") {
            return Err("look-ahead is not supported".to_owned());
        }
        if object["kind"] == self.forbidden {
            return Err("not allowed".to_owned());
        }
        Ok(())
    }

    fn other_routes(&self, _: (&str, &str), hostname: &str) -> Vec<OtherRoute> {
        let routes = self.routes.iter().filter(|_| hostname == "shop.test");
        routes.cloned().collect()
    }
}

/// Builds an Ingress for `shop.test`. A path is written as `TYPE PATH SERVICE`.
fn ingress(name: &str, annotations: &[(&str, &str)], paths: &[&str]) -> Value {
    let path = |text: &&str| {
        let words: Vec<&str> = text.split(' ').collect();
        let backend = json!({"service": {"name": words[2], "port": {"name": "http"}}});
        json!({"pathType": words[0], "path": words[1], "backend": backend})
    };
    let annotation = |(key, value): &(&str, &str)| {
        let prefix = if key.contains('/') {
            ""
        } else {
            annotations::PREFIX
        };
        (format!("{prefix}{key}"), json!(value))
    };
    let annotations: Value = annotations.iter().map(annotation).collect();
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    let paths: Vec<Value> = paths.iter().map(path).collect();
    json!({
        "metadata": {"name": name, "namespace": namespace, "annotations": annotations},
        "spec": {"rules": [{"host": "shop.test", "http": {"paths": paths}}]},
    })
}

fn run(ingresses: &[Value]) -> Vec<Translation> {
    run_in_class(json!({"maille.dev/auth-services": "auth/login"}), ingresses)
}

fn run_in_class(annotations: Value, ingresses: &[Value]) -> Vec<Translation> {
    run_in(&Cluster::default(), annotations, ingresses)
}

fn on_host(host: &str, mut ingress: Value) -> Value {
    ingress["spec"]["rules"][0]["host"] = json!(host);
    ingress
}

fn with_tls(mut ingress: Value) -> Value {
    ingress["spec"]["tls"] = json!([{"secretName": "site"}]);
    ingress
}

fn has_gap(translation: &Translation) -> bool {
    let mut findings = translation.findings.iter();
    findings.any(|it| it.subject == PROTECTION_GAP)
}

fn run_in(cluster: &Cluster, annotations: Value, ingresses: &[Value]) -> Vec<Translation> {
    let class = json!({"metadata": {"annotations": annotations}});
    let class = Some(&class);
    let inputs: Vec<_> = ingresses
        .iter()
        .map(|ingress| Input { ingress, class })
        .collect();
    let gateway = json!({"metadata": {"name": "edge", "namespace": "edge"}});
    translate(&gateway, &inputs, cluster)
}

fn of_kind<'a>(translation: &'a Translation, kind: &str) -> Vec<&'a Value> {
    let objects = translation.objects.iter();
    objects
        .filter(|it| it["kind"] == kind)
        .map(|it| &it["spec"])
        .collect()
}

/// Returns each match as `PATH SERVICE`, with `-` for no Service.
fn table(translation: &Translation) -> Vec<String> {
    let items = |list: &Value| list.as_array().unwrap().clone();
    let mut out = Vec::new();
    for rule in of_kind(translation, "HTTPRoute")
        .iter()
        .flat_map(|it| items(&it["rules"]))
    {
        let service = rule["backendRefs"][0]["name"].as_str().unwrap_or("-");
        for condition in items(&rule["matches"]) {
            out.push(format!(
                "{} {service}",
                condition["path"]["value"].as_str().unwrap()
            ));
        }
    }
    out
}

#[test]
fn a_restriction_that_cannot_be_enforced_refuses_the_ingress_and_blocks_its_paths() {
    let basic = [("auth-type", "basic"), ("auth-secret", "users")];
    let cases: [&[(&str, &str)]; 16] = [
        &[("configuration-snippet", "allow 10.0.0.1; deny all;")],
        &[("auth-snippet", "return 401;")],
        &[("auth-tls-secret", "shop/ca")],
        &[("auth-type", "digest"), basic[1]],
        &[basic[0], ("auth-secret", "other/users")],
        &[basic[1]],
        &[
            ("satisfy", "any"),
            basic[0],
            basic[1],
            ("whitelist-source-range", "10.0.0.0/8"),
        ],
        &[("auth-url", "https://outside.example/check")],
        &[("auth-url", "http://ledger.bank.svc/transfer")],
        &[("auth-url", "http://login.auth.svc/check?user=$remote_user")],
        &[("whitelist-source-range", "10.0.0.0/33")],
        &[("whitelist-source-range", ",")],
        &[("whitelist-source-ranges", "10.0.0.0/8")],
        &[
            ("whitelist-source-range", "10.0.0.0/8"),
            ("ssl-passthrough", "true"),
        ],
        &[("enable-modsecurity", "true")],
        &[("traefik.ingress.kubernetes.io/router.middlewares", "login")],
    ];
    for annotations in cases {
        let refused = &run(&[ingress("a", annotations, &["Prefix /admin web"])])[0];
        assert_eq!(refused.severity(), Severity::Refusal, "{annotations:?}");
        assert!(refused.findings[0].subject.contains(annotations[0].0) || annotations.len() > 1);
        let rows = table(refused);
        assert_eq!(rows[0], "/admin -", "{annotations:?}");
        assert!(rows.iter().all(|it| it.ends_with(" -")), "{rows:?}");
        let kinds = Vec::from_iter(refused.objects.iter().map(|it| &it["kind"]));
        assert_eq!(kinds, ["HTTPPolicy", "HTTPRoute"], "{annotations:?}");
    }
}

#[test]
fn an_invalid_object_refuses_only_its_ingress() {
    let paths = ["Prefix /ok web", "Prefix /admin/(?!public) web"];
    let invalid = ingress("a", &[("use-regex", "true")], &paths);
    let results = run(&[invalid, ingress("b", &[], &["Prefix / web"])]);
    assert_eq!(
        results[0].findings[0].message,
        "look-ahead is not supported"
    );
    assert_eq!(table(&results[0]), ["(?i)/admin/.* -", "(?i)/ok.* -"]);
    assert_eq!(
        (table(&results[1]), results[1].findings.len()),
        (vec!["/ web".to_owned()], 0)
    );
}

#[test]
fn a_restriction_of_a_host_refuses_its_other_ingresses_but_not_an_older_tenant() {
    let results = run(&[
        ingress("bank/older", &[], &["Prefix /a web"]),
        ingress("a", &[], &["Prefix /b web"]),
        ingress("b", &[("server-snippet", "deny all;")], &["Prefix /c web"]),
        ingress("team/newer", &[], &["Prefix /d web"]),
    ]);
    let tables: Vec<String> = results.iter().map(|it| table(it).remove(0)).collect();
    assert_eq!(tables, ["/a web", "/b -", "/c -", "/d -"]);
}

#[test]
fn the_oldest_ingress_gets_a_path_and_annotations_stay_with_their_ingress() {
    let annotations = [
        ("whitelist-source-range", "10.1.2.3/8, ::1"),
        ("use-regex", "true"),
    ];
    let mut older = ingress("team/z", &annotations, &["Prefix /api one"]);
    older["metadata"]["creationTimestamp"] = json!("2020-01-01T00:00:00Z");
    older["spec"]["tls"] = json!([{"hosts": ["*.test"], "secretName": "site"}]);
    let results = run(&[
        ingress("a", &[], &["Prefix /api two", "Prefix /web two"]),
        older,
    ]);
    let expected = "spec.rules: `shop.test/api` belongs to the older Ingress team/z";
    assert_eq!(results[0].findings[0].to_string(), expected);
    assert_eq!(table(&results[0]), ["(?i)/web.* -", "(?i)/web.* two"]);
    assert!(of_kind(&results[0], "AuthorizationPolicy").is_empty());
    let sources = &of_kind(&results[1], "AuthorizationPolicy")[0]["rules"][0]["from"];
    assert_eq!(*sources, json!([{"networks": ["10.0.0.0/8", "::1/128"]}]));
    let allowed = &of_kind(&results[1], "ListenerSet")[0]["listeners"][0]["allowedRoutes"];
    let requirement = &allowed["namespaces"]["selector"]["matchExpressions"][0];
    assert_eq!(requirement["values"], json!(["shop", "team"]));
}

#[test]
fn a_longer_path_has_a_longer_expression() {
    let regex = ingress(
        "a",
        &[("use-regex", "true")],
        &["Prefix /(.*) one", "Prefix /docs one"],
    );
    let results = run(&[
        regex,
        ingress("b", &[], &["Prefix /admin two", "Exact /a two"]),
    ]);
    assert_eq!(table(&results[0]), ["(?i)/(.*).* one", "(?i)/docs.*.* one"]);
    assert_eq!(table(&results[1]), ["(?i)/admin.* two", "(?i)/a.* two"]);
}

#[test]
fn a_large_ingress_is_split_and_each_route_has_the_policies() {
    let paths: Vec<String> = (0..40)
        .map(|index| format!("Prefix /{index} web"))
        .collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let result = &run(&[ingress(
        "a",
        &[("auth-url", "http://login.auth.svc/check")],
        &paths,
    )])[0];
    let kinds = [
        "HTTPRoute",
        "ExternalAuthPolicy",
        "HTTPPolicy",
        "ReferenceGrant",
    ];
    assert_eq!(kinds.map(|kind| of_kind(result, kind).len()), [3, 3, 3, 1]);
    assert_eq!(table(result).len(), 40);
}

#[test]
fn a_canary_gets_no_requests_from_another_namespace_or_without_its_allow_list() {
    let canary = [
        ("canary", "true"),
        ("canary-weight", "100"),
        ("whitelist-source-range", "::1"),
    ];
    for (name, count, is_used) in [("b", 2, true), ("team/b", 2, false), ("b", 3, false)] {
        let main = ingress("a", &[], &["Prefix / one"]);
        let results = run(&[main, ingress(name, &canary[..count], &["Prefix / two"])]);
        let backends = &of_kind(&results[0], "HTTPRoute")[0]["rules"][0]["backendRefs"];
        assert_eq!(backends[1]["name"] == "two", is_used, "{name} {count}");
        assert_eq!(results[1].findings.is_empty(), is_used, "{name} {count}");
    }
}

#[test]
fn an_invalid_canary_does_not_affect_the_main_ingress() {
    let canary = [
        ("canary", "true"),
        ("canary-by-header", "x"),
        ("canary-by-header-pattern", "(?!a)"),
    ];
    let results = run(&[
        ingress("a", &[], &["Prefix / one"]),
        ingress("b", &canary, &["Prefix / two"]),
    ]);
    assert_eq!(table(&results[0]), ["/ one"]);
    assert_eq!(results[1].severity(), Severity::Refusal);
}

#[test]
fn findings_have_the_severity_of_their_effect() {
    for (annotation, service, expected) in [
        (("proxy-buffer-size", "8k"), "web", Severity::Note),
        (("enable-modsecurity", "false"), "web", Severity::Note),
        (
            ("cert-manager.io/cluster-issuer", "acme"),
            "web",
            Severity::Note,
        ),
        (("configuration-snippet", " "), "web", Severity::Note),
        (("proxy-body-size", "8MB"), "web", Severity::Difference),
        (("limit-connections", "5"), "web", Severity::Note),
        (("limit-rate", "5"), "web", Severity::Difference),
        (("custom-headers", "shop/headers"), "web", Severity::Note),
        (("custom-headers", "gone"), "web", Severity::Difference),
        (
            ("custom-headers", "bank/headers"),
            "web",
            Severity::Difference,
        ),
        (
            ("auth-url", "https://$host/oauth2/auth"),
            "web",
            Severity::Difference,
        ),
        (("use-regex", "false"), "gone", Severity::Difference),
        (("use-regex", "false"), "alias", Severity::Refusal),
        (("backend-protocol", "FCGI"), "web", Severity::Refusal),
    ] {
        let result = &run(&[ingress(
            "a",
            &[annotation],
            &[&format!("Prefix / {service}")],
        )])[0];
        assert_eq!(
            result.severity(),
            expected,
            "{annotation:?}: {:?}",
            result.findings
        );
    }
}

#[test]
fn only_ingresses_of_our_classes_are_selected() {
    let class = |name: &str, controller: &str, annotations: Value| json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"controller": controller}});
    let is_default = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
    let ours = class(
        "maille",
        CONTROLLER_NAME,
        json!({"maille.dev/also-serve-class": "old"}),
    );
    let other = class("nginx", "k8s.io/ingress-nginx", is_default);
    let legacy = json!({"annotations": {"kubernetes.io/ingress.class": "maille"}});
    for (ingress, expected) in [
        (json!({"spec": {"ingressClassName": "maille"}}), Some(false)),
        (json!({"spec": {"ingressClassName": "old"}}), Some(true)),
        (
            json!({"spec": {"ingressClassName": "nginx"}, "metadata": legacy}),
            None,
        ),
        (json!({"metadata": legacy}), Some(false)),
        (json!({}), None),
    ] {
        let found = class_of(&ingress, &[&other, &ours]);
        assert_eq!(found.map(|it| it.is_shared), expected, "{ingress}");
    }
}
