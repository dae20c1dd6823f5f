#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use crate::output::Migration;
use crate::testing;

const LINKERD: &str = "policy.linkerd.io/v1beta3";
const GATEWAY: &str = "gateway.networking.k8s.io/v1";
const PARENT: &str = "parentRefs: [{group: core, kind: Service, name: api, port: 80}]";
const RETRYABLE: &str = "routes: [{name: a, condition: {pathRegex: /a}, isRetryable: true}]";

fn object(version: &str, kind: &str, metadata: &str, spec: &str) -> String {
    format!(
        "apiVersion: {version}\nkind: {kind}\nmetadata: {{{metadata}}}\nspec: {{{spec}}}\n---\n"
    )
}

fn service(annotations: &str, ports: &str) -> String {
    let metadata = format!("name: api, annotations: {{{annotations}}}");
    object(
        "v1",
        "Service",
        &metadata,
        &format!("selector: {{app: api}}, ports: [{ports}]"),
    )
}

fn api() -> String {
    service("", "{port: 80}")
}

fn profile(spec: &str) -> String {
    object(
        "linkerd.io/v1alpha2",
        "ServiceProfile",
        "name: api.shop.svc.cluster.local",
        spec,
    )
}

fn route(version: &str, metadata: &str, spec: &str) -> String {
    object(version, "HTTPRoute", &format!("name: r, {metadata}"), spec)
}

fn deployment(annotations: &str) -> String {
    let metadata = format!("metadata: {{labels: {{app: api}}, annotations: {{{annotations}}}}}");
    let spec = "spec: {containers: [{ports: [{name: db, containerPort: 7000}]}]}";
    object(
        "apps/v1",
        "Deployment",
        "name: api",
        &format!("template: {{{metadata}, {spec}}}"),
    )
}

/// Asserts the names of the output, and that the findings contain a text.
#[track_caller]
fn check(documents: &str, names: &[&str], finding: &str) -> Migration {
    let mut migration = Migration::default();
    super::translate(&testing::input(documents), &mut migration);
    let findings = migration.findings.values().flatten();
    let text = Vec::from_iter(findings.map(|it| format!("{:?} {it}", it.severity))).join("\n");
    assert!(text.contains(finding), "{text}");
    assert_eq!(
        text.contains("Refusal"),
        finding.contains("Refusal"),
        "{text}"
    );
    assert_eq!(
        Vec::from_iter(migration.objects.keys().map(|it| &it.2)),
        names,
        "{text}"
    );
    migration
}

fn spec(migration: &Migration, index: usize) -> &Value {
    &migration.objects.values().nth(index).unwrap()["spec"]
}

#[test]
fn a_profile_retries_only_its_retryable_routes_and_failures() {
    let routes = "retryBudget: {retryRatio: 0.5, minRetriesPerSecond: 7, ttl: 10s}, routes: [{
        name: 'GET /a/{id}', condition: {method: GET}, isRetryable: true, timeout: 1.5s,
        responseClasses: [{condition: {status: {min: 429}}, isFailure: true},
                          {condition: {not: {status: {min: 503, max: 504}}}}]}]";
    let output = check(
        &(api() + &profile(routes)),
        &["api-profile-80", "api"],
        "not their rate",
    );
    let rules = &spec(&output, 0)["rules"];
    assert_eq!(
        rules[0],
        json!({"backendRefs": [{"name": "api", "port": 80}]})
    );
    assert_eq!(rules[1]["name"], "get-a-id");
    assert_eq!(rules[1]["retry"]["codes"], json!([429, 503, 504]));
    assert_eq!(rules[1]["timeouts"]["request"], "1s500ms");
    let budget = json!({"percent": 50, "minConcurrency": 7});
    assert_eq!(
        spec(&output, 1)["retries"],
        json!({"attempts": 0, "budget": budget})
    );
}

#[test]
fn conditions_become_matches_or_are_refused() {
    let with = |it: &str| api() + &profile(&format!("routes: [{{name: a, condition: {it}}}]"));
    for (condition, count, path) in [
        (
            "{pathRegex: /a, any: [{method: GET}, {method: put}]}",
            2,
            "/a",
        ),
        (
            "{all: [{not: {method: POST}}, {pathRegex: '^/(a|b)$'}]}",
            8,
            "^/(a|b)$",
        ),
        ("{pathRegex: '/a|/b'}", 1, ".*(?:^/a|/b$).*"),
    ] {
        let output = check(&with(condition), &["api-profile-80"], "");
        let matches = spec(&output, 0)["rules"][1]["matches"].as_array().unwrap();
        assert_eq!(
            (matches.len(), &matches[0]["path"]["value"]),
            (count, &json!(path))
        );
    }
    for condition in [
        "{not: {pathRegex: /a}}",
        "{method: GET, path_regex: /a}",
        "{pathRegex: '/('}",
        "{}",
    ] {
        check(&with(condition), &[], "Refusal");
    }
}

#[test]
fn a_split_joins_the_profile_and_covers_opaque_ports() {
    let backends = "service: api, backends: [{service: a, weight: 1}, {service: b, weight: 500m}]";
    let split = object(
        "split.smi-spec.io/v1alpha1",
        "TrafficSplit",
        "name: s",
        backends,
    );
    let ports = "{port: 80}, {port: 81}, {port: 53, protocol: UDP}";
    let input = service("config.linkerd.io/opaque-ports: 81", ports) + &split + &profile(RETRYABLE);
    let output = check(
        &input,
        &["api-profile-80", "api-profile-81"],
        "fails its share",
    );
    let backend =
        |name: &str, port: u16, it: u32| json!({"name": name, "port": port, "weight": it});
    let backends = |port| json!([backend("a", port, 1000), backend("b", port, 500)]);
    assert_eq!(spec(&output, 0)["rules"][1]["backendRefs"], backends(80));
    assert_eq!(
        spec(&output, 1)["rules"],
        json!([{"backendRefs": backends(81)}])
    );
    check(&split, &["api-profile-80"], "assumes port 80");
}

#[test]
fn a_split_that_linkerd_ignores_is_reported() {
    let backends = "service: api, backends: [{service: api, weight: 1}]";
    let split = object(
        "split.smi-spec.io/v1alpha2",
        "TrafficSplit",
        "name: s",
        backends,
    );
    let copy = profile("dstOverrides: [{authority: 'api.shop.svc.cluster.local.:80', weight: 1}]");
    for (profile, count) in [("", 1), (copy.as_str(), 0)] {
        let mut input = testing::input(&(api() + &split + profile));
        input.is_complete = true;
        let findings = crate::translate(&input, false)
            .findings
            .into_values()
            .flatten();
        assert_eq!(
            findings
                .filter(|it| it.message.contains("linkerd-smi"))
                .count(),
            count
        );
    }
}

#[test]
fn a_profile_overrides_routes_and_annotations() {
    let annotated = service("retry.linkerd.io/http: 5xx", "{port: 80}");
    let with = |other: String| other + &profile(RETRYABLE);
    check(
        &with(annotated.clone()),
        &["api-profile-80"],
        "overrides them",
    );
    check(
        &with(route(LINKERD, "", PARENT)),
        &["api-profile-80"],
        "overrides it",
    );
    check(
        &with(route(GATEWAY, "", PARENT)),
        &["api-profile-80"],
        "Refusal spec.parentRefs",
    );
    check(&(annotated + &profile("")), &["api"], "");
}

#[test]
fn linkerd_keeps_its_view_of_the_routes() {
    let annotations = "annotations: {retry.linkerd.io/http: '502-503', retry.linkerd.io/limit: 0}";
    let copy = check(&route(LINKERD, annotations, PARENT), &["r-linkerd"], "");
    assert!(spec(&copy, 0)["parentRefs"][0]["group"].is_null());

    let portless = route(GATEWAY, annotations, &PARENT.replace(", port: 80", ""));
    check(
        &portless,
        &[],
        "Refusal spec.parentRefs: a rule without `backendRefs`",
    );
    let service = service("", "{port: 80}, {port: 81}");
    let edited = check(&(portless + &service), &["r", "r-part-2"], "");
    for (object, port) in edited.objects.values().zip([80, 81]) {
        let parent = json!({"group": "core", "kind": "Service", "name": "api", "port": port});
        let retry = json!({"attempts": 1, "codes": [502, 503]});
        let rule = json!({"backendRefs": [{"name": "api", "port": port}], "retry": retry});
        assert_eq!(
            object["spec"],
            json!({"parentRefs": [parent], "rules": [rule]})
        );
        assert_eq!(
            object["metadata"]["annotations"]["retry.linkerd.io/http"],
            "502-503"
        );
        let labels = &object["metadata"]["labels"];
        assert_eq!(labels[crate::output::GENERATED_LABEL].is_null(), port == 80);
        assert_eq!(labels["maille.dev/retry-methods"], "all");
    }
    // A second run has nothing to change.
    for object in edited.objects.values().chain(copy.objects.values()) {
        check(&format!("{service}{object}"), &[], "");
    }
}

#[test]
fn differences_of_routes_are_reported() {
    let with = |spec: &str| route(LINKERD, "", &format!("{PARENT}, {spec}"));
    check(&with("hostnames: [a.example]"), &["r-linkerd"], "all hosts");
    check(
        &with("rules: [{backendRefs: [{name: a}]}]"),
        &[],
        "Refusal spec",
    );
    let foreign = "rules: [{backendRefs: [{name: a, namespace: b, port: 80}]}]";
    check(
        &with(foreign),
        &[],
        "Refusal backend b/a: needs a ReferenceGrant",
    );
    let regexes = "rules: [{matches: [{path: {type: RegularExpression, value: '/.*'}}]},
        {matches: [{path: {type: RegularExpression, value: '/a/.*'}}]}]";
    check(&with(regexes), &["r-linkerd"], "prefers the longer");
    let consumer = route(
        LINKERD,
        "namespace: desk",
        &PARENT.replace("80", "80, namespace: shop"),
    );
    check(
        &(with("") + &consumer),
        &["r-linkerd"; 2],
        "Linkerd merges both",
    );
    let mixed = route(GATEWAY, "", &PARENT.replace(']', ", {name: edge}]"));
    check(
        &mixed,
        &[],
        "Refusal spec.parentRefs: the rules must change",
    );
    let taken = object(GATEWAY, "HTTPRoute", "name: r-linkerd", "");
    check(&(with("") + &taken), &[], "Refusal metadata.name");
}

#[test]
fn fields_that_the_crd_lacks_are_omitted() {
    let versions = "versions: [{schema: {openAPIV3Schema: {properties: {spec: {properties: {
        rules: {items: {properties: {name: {}}}}}}}}}}]";
    let name = "name: httproutes.gateway.networking.k8s.io";
    let crd = object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        name,
        versions,
    );
    let output = check(
        &(crd + &profile(RETRYABLE)),
        &["api-profile-80"],
        "`retry`: is omitted",
    );
    assert!(spec(&output, 0)["rules"][1]["retry"].is_null());
}

#[test]
fn annotations_of_a_service_become_a_policy() {
    let annotations = "retry.linkerd.io/http: '429, 502-504', retry.linkerd.io/limit: 20,
        timeout.linkerd.io/request: 2s, balancer.linkerd.io/failure-accrual: consecutive";
    let annotated = service(annotations, "{port: 80}");
    let expected = json!({
        "targetRef": {"name": "api"},
        "timeout": "2s",
        "retries": {"attempts": 10, "on": ["gateway-error", 429], "budget": {"percent": 100}},
        "ejection": {"consecutiveErrors": 7, "baseTime": "1s", "maxTime": "1m", "maxPercent": 100},
    });
    assert_eq!(
        *spec(&check(&annotated, &["api"], "at most 10"), 0),
        expected
    );
    let overrides = "annotations: {retry.linkerd.io/limit: 1, timeout.linkerd.io/request: 0}";
    let output = check(
        &(route(LINKERD, overrides, PARENT) + &annotated),
        &["r-linkerd", "api"],
        "http: may be inherited",
    );
    assert_eq!(spec(&output, 0)["rules"][0]["timeouts"]["request"], "0s");
    let own = object(
        "maille.dev/v1alpha1",
        "TrafficPolicy",
        "name: a",
        "targetRef: {name: api}",
    );
    check(&(annotated + &own), &[], "already targets");
    for (annotation, finding) in [
        ("timeout.linkerd.io/request: 5", "Refusal timeout"),
        ("retry.linkerd.io/http: 4xx", "Refusal retry"),
        (
            "retry.linkerd.io/htpp: 5xx",
            "Difference retry.linkerd.io/htpp",
        ),
        ("timeout.linkerd.io/idle: 5s", "no idle timeout"),
    ] {
        check(&service(annotation, "{port: 80}"), &[], finding);
    }
}

#[test]
fn a_port_that_only_its_pods_mark_as_opaque_keeps_its_http_settings() {
    let pods = deployment("config.linkerd.io/opaque-ports: '80'");
    let route = route(LINKERD, "", &format!("{PARENT}, rules: [{{}}]"));
    for (settings, name) in [
        (api() + &route, "r-linkerd"),
        (
            api() + &profile("routes: [{name: a, condition: {method: GET}}]"),
            "api-profile-80",
        ),
        (
            service("timeout.linkerd.io/request: 5s", "{port: 80}"),
            "api",
        ),
    ] {
        assert!(check(&(settings + &pods), &[name], "").patches.is_empty());
    }
}

#[test]
fn port_settings_become_patches() {
    let paths = |input: String, finding: &str| {
        let operations = check(&input, &[], finding).patches.into_values().flatten();
        Vec::from_iter(
            operations
                .filter(|it| it["op"] == "add")
                .map(|it| it["path"].clone()),
        )
    };
    let service = service("", "{port: 80, targetPort: db}, {port: 3306}");
    let opaque = deployment("config.linkerd.io/opaque-ports: 'db,9'");
    assert_eq!(
        paths(opaque + &service, "target port `9`"),
        ["/spec/ports/0/appProtocol"]
    );
    assert_eq!(
        paths(deployment("") + &service, ""),
        ["/spec/ports/1/appProtocol"]
    );
    let server = object(
        LINKERD,
        "Server",
        "name: s",
        "podSelector: {}, port: db, proxyProtocol: TLS",
    );
    assert_eq!(paths(deployment("") + &service + &server, "").len(), 2);

    let http = server.replace(
        "port: db, proxyProtocol: TLS",
        "port: 3306, proxyProtocol: gRPC",
    );
    assert!(paths(deployment("") + &service + &http, "expects HTTP").is_empty());
    let owned = service.replace(
        "name: api,",
        "name: api, ownerReferences: [{kind: DB, name: a}],",
    );
    paths(deployment("") + &owned, "Difference DB a: manages");

    let skipped =
        |ports: &str| deployment(&format!("config.linkerd.io/skip-outbound-ports: {ports}"));
    let path = "/spec/template/metadata/annotations/config.maille.dev~1skip-outbound-ports";
    assert_eq!(paths(skipped("443"), ""), [path]);
    assert!(paths(skipped("https"), "Refusal").is_empty());
    assert_eq!(
        paths(
            deployment("linkerd.io/inject: disabled"),
            "maille.dev/inject"
        )
        .len(),
        1
    );
    assert!(paths(deployment("linkerd.io/inject: ingress"), "l5d-dst-override").is_empty());
}
