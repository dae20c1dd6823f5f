use serde_json::json;

use super::*;
use crate::commands::check::testing::typed;

fn metadata(annotations: Value) -> Value {
    json!({"namespace": "shop", "labels": {"app": "api"}, "annotations": annotations})
}

fn service(annotations: Value) -> Service {
    let ports = json!([{"name": "stats", "port": 80, "targetPort": "metrics"}]);
    let spec = json!({"selector": {"app": "api"}, "ports": ports});
    typed(&json!({"metadata": metadata(annotations), "spec": spec}))
}

fn monitor(namespaces: Value, list: &str, port: &str) -> Value {
    let selector = json!({"matchLabels": {"app": "api"}});
    json!({
        "metadata": {"namespace": "monitoring"},
        "spec": {"selector": selector, "namespaceSelector": namespaces, list: [{"port": port}]},
    })
}

fn check(annotations: Value, sources: ScrapeSources, expected: &[u32]) {
    let ports = json!([{"containerPort": 8080}, {"name": "metrics", "containerPort": 9090}]);
    let pod =
        json!({"metadata": metadata(annotations), "spec": {"containers": [{"ports": ports}]}});
    let services = sources.service_selectors();
    let found = scrape_targets(&typed(&pod), &sources, &services);
    assert_eq!(Vec::from_iter(found.iter().map(|it| it.port)), expected);
}

#[test]
fn annotations_on_pods_and_services_mark_ports() {
    let scrape = || json!({"prometheus.io/scrape": "true"});
    let at = |scrape: &str| json!({"prometheus.io/scrape": scrape, "prometheus.io/port": "7000"});
    check(Value::Null, ScrapeSources::default(), &[]);
    check(at("false"), ScrapeSources::default(), &[]);
    check(at("true"), ScrapeSources::default(), &[7000]);
    check(scrape(), ScrapeSources::default(), &[8080, 9090]);
    let with = |annotations: Value| ScrapeSources {
        services: vec![service(annotations)],
        ..ScrapeSources::default()
    };
    check(Value::Null, with(Value::Null), &[]);
    check(Value::Null, with(scrape()), &[9090]);
    check(Value::Null, with(at("true")), &[7000]);
}

#[test]
fn monitors_mark_ports_in_the_namespaces_that_they_select() {
    for (namespaces, expected) in [
        (json!({"any": true}), &[9090][..]),
        (json!({"matchNames": ["shop"]}), &[9090][..]),
        (json!({"matchNames": ["bank"]}), &[][..]),
        (Value::Null, &[][..]),
    ] {
        let pod_sources = ScrapeSources {
            pod_monitors: vec![monitor(
                namespaces.clone(),
                "podMetricsEndpoints",
                "metrics",
            )],
            ..ScrapeSources::default()
        };
        check(Value::Null, pod_sources, expected);
        let service_sources = ScrapeSources {
            services: vec![service(Value::Null)],
            service_monitors: vec![monitor(namespaces, "endpoints", "stats")],
            ..ScrapeSources::default()
        };
        check(Value::Null, service_sources, expected);
    }
}
