//! Manifests as `kubectl` and Helm write them.

use super::{custom, lines, read, report, route, service};
use crate::manifest::{problem::MAX_PROBLEMS, read_bytes};

const PORT: &str = "selector: {app: a}, ports: [{port: 80}]";
const BACKEND: &str = "  - backendRefs: [{name: a, port: 80}]\n";

/// Asserts that `text` gives the same objects as `plain`, with warnings about exactly these fields.
#[track_caller]
fn check(text: &str, plain: &str, warnings: &[&str]) {
    let objects = |text: &str| {
        let parsed = read([("mesh.yaml", text)]);
        assert!(parsed.problems.is_empty(), "{}", lines(&parsed));
        let objects = parsed.objects.iter().map(|item| item.object.to_json());
        objects.collect::<Vec<_>>()
    };
    assert_eq!(objects(text), objects(plain), "{text}");
    let parsed = read([("mesh.yaml", text)]);
    let paths: Vec<&str> = parsed.warnings.iter().map(|item| &*item.path).collect();
    assert_eq!(paths, warnings, "{}", lines(&parsed));
}

#[track_caller]
fn check_reports(text: &str, expected: &str) {
    let output = report(text);
    assert!(output.contains(expected), "{text}\n{output}");
}

fn web() -> String {
    service(&format!("{{{PORT}}}"))
}

#[test]
fn empty_values_count_as_unset() {
    let metadata = "{name: web, namespace: '', labels: , annotations: ~, creationTimestamp: null}";
    check(&web().replace("{name: web}", metadata), &web(), &[]);
    let spec = "{type: '', clusterIP: '', externalIPs: [], sessionAffinity: , selector: {app: a}, \
                ports: [{name: '', port: 80.0, targetPort: 0, nodePort: null, protocol: ''}]}";
    check(&service(spec), &web(), &[]);
    check(
        &route(&format!("{BACKEND}    filters:\n  hostnames:\n")),
        &route(BACKEND),
        &[],
    );
    check(&route(""), &route("  - {}\n"), &["spec.rules[0]"]);
    check(
        &custom("AuthorizationPolicy", "{audit: yes, rules: [{from: }]}"),
        &custom("AuthorizationPolicy", "{audit: true, rules: [{}]}"),
        &["spec.rules[0].from"],
    );
}

#[test]
fn a_label_without_a_value_is_unset_in_metadata_and_an_error_in_a_selector() {
    let metadata = "{name: web, labels: {a: }, annotations: {b: }}";
    check(&web().replace("{name: web}", metadata), &web(), &[]);
    check_reports(
        &service("{selector: {app: a, tier: }, ports: [{port: 80}]}"),
        "spec.selector.tier: missing value",
    );
}

#[test]
fn an_inline_key_set_is_stored_without_its_byte_order_mark() {
    let keys = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
    let policy = |jwks: &str| {
        let spec = serde_json::json!({
            "targetRef": {"kind": "Service", "name": "web"},
            "issuers": [{"issuer": "https://login.example", "audiences": ["web"], "jwks": jwks}],
        });
        custom(
            "JWTPolicy",
            &spec.to_string().replace('\u{feff}', "\\ufeff"),
        )
    };
    check(&policy(&format!("\u{feff}{keys}")), &policy(keys), &[]);
}

#[test]
fn a_field_without_effect_gets_a_warning() {
    let spec = "{type: LoadBalancer, loadBalancerIP: 192.0.2.1, internalTrafficPolicy: Local, \
                selector: {app: a}, ports: [{port: 80, nodePort: 30080}, {port: 80, protocol: UDP}]}";
    let ignored = [
        "spec.type",
        "spec.loadBalancerIP",
        "spec.internalTrafficPolicy",
        "spec.ports[0].nodePort",
        "spec.ports[1]",
    ];
    check(&service(spec), &web(), &ignored);
    let text = web().replace("name: web", "name: web, finalizers: [a]");
    check(&text, &web(), &["metadata.finalizers"]);
    let parents = "[{group: networking.istio.io, name: edge}, {group: gateway.networking.k8s.io, kind: Service";
    let text = route(BACKEND).replace("[{kind: Service", parents);
    check(&text, &route(BACKEND), &["spec.parentRefs[0]"]);
    let text = route(&format!("{BACKEND}    refused: why\n"));
    check(&text, &route(BACKEND), &["spec.rules[0].refused"]);
    let settings = custom("MeshSettings", "{}").replace("name: p", "name: default");
    let text = settings.replace("name: default", "name: default, namespace: shop");
    check(&text, &settings, &["metadata.namespace"]);
}

#[test]
fn names_follow_the_rules_of_kubernetes() {
    let name = format!("shop.{}", "a".repeat(100));
    let metadata = format!("name: {name}, annotations: {{Example.com/a: b}}");
    let text = route(BACKEND).replace("name: r", &metadata);
    assert_eq!(report(&text), format!("object HTTPRoute default/{name}"));
    check_reports(
        &web().replace("name: web", "name: a.b"),
        "`a.b` is not a valid name",
    );
    let parents = "name: web, sectionName: a}, {kind: Service, name: web, sectionName: b";
    let text = route(BACKEND).replace("name: web", parents);
    assert_eq!(report(&text), "object HTTPRoute default/r");
}

#[test]
fn lists_are_read_item_by_item() {
    let item = format!("metadata: {{name: web}}, spec: {{{PORT}}}");
    let typed = format!("{{apiVersion: v1, kind: Service, {item}}}");
    for list in [
        format!("{{apiVersion: v1, kind: ServiceList, items: [{{{item}}}]}}"),
        format!("{{kind: List, items: [{{kind: List, items: [{typed}]}}]}}"),
        format!("{{index: 7, items: [{typed}]}}"),
    ] {
        check(&list, &web(), &[]);
    }
}

#[test]
fn objects_that_do_not_concern_the_mesh_are_skipped_with_one_line() {
    let object = |version: &str, kind: &str| {
        format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: a}}}}")
    };
    for (text, expected) in [
        (
            object("v1", "Namespace"),
            "Namespace a: not a mesh resource",
        ),
        (object("v1", "Secret"), "Secret a: not a mesh resource"),
        (
            object("networking.istio.io/v1", "Gateway"),
            "Gateway a: not a mesh resource",
        ),
        (
            object("cert-manager.io/v1", "Issuer"),
            "Issuer a: not a mesh resource",
        ),
        (
            service("{type: ExternalName, externalName: a}"),
            "Service web: an ExternalName",
        ),
        (service("{clusterIP: None}"), "Service web: it is headless"),
        (
            service("{ports: [{port: 53, protocol: UDP}]}"),
            "Service web: it has no TCP port",
        ),
        (
            route(BACKEND).replace("kind: Service", "kind: Mesh"),
            "HTTPRoute r: none of its",
        ),
    ] {
        let output = report(&text);
        let start = format!("warning mesh.yaml:1:1: skipped {expected}");
        assert!(
            output.starts_with(&start) && !output.contains('\n'),
            "{output}"
        );
    }
}

#[test]
fn settings_and_policies_of_other_meshes_cause_warnings() {
    let deny = "annotations: {config.linkerd.io/default-inbound-policy: deny}";
    let namespace = |fields: &str| {
        format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: a, {fields}}}}}")
    };
    let dropped = "default-inbound-policy is a security policy that Maille drops";
    let retried = format!(
        "{{apiVersion: v1, kind: Service, spec: {{{PORT}}}, \
         metadata: {{name: a, annotations: {{retry.linkerd.io/http: 5xx}}}}}}"
    );
    for (text, expected) in [
        // The mesh skips the first, and stores the second.
        (namespace(deny), dropped),
        (namespace(&format!("{deny}, labels: {{team: a}}")), dropped),
        (
            namespace("labels: {istio.io/dataplane-mode: ambient}"),
            "ztunnel",
        ),
        (
            retried,
            "metadata.annotations: retry.linkerd.io/http has no effect",
        ),
        (
            "{apiVersion: policy.linkerd.io/v1beta3, kind: Server}".to_owned(),
            "not a mesh resource; this security policy of Linkerd is dropped",
        ),
    ] {
        let output = report(&text);
        assert!(output.contains(expected), "{output}");
        assert!(
            !output.lines().any(|it| it.starts_with("error")),
            "{output}"
        );
    }
}

#[test]
fn misspellings_are_still_errors() {
    for (text, expected) in [
        (
            "{apiVersion: apps/v1, kind: Deploymnt}".to_owned(),
            "did you mean `Deployment`?",
        ),
        (
            custom("TrafficPolcy", "{}"),
            "did you mean `TrafficPolicy`?",
        ),
        (
            custom("AuthorizationPolcy", "{}").replace("maille.dev", "maille.io"),
            "did you mean `AuthorizationPolicy`?",
        ),
        (
            custom("AuthorizationPolicy", "{}").replace("maille.dev", "security.istio.io"),
            "requires apiVersion",
        ),
        (route(BACKEND).replace("/v1", "/v2"), "requires apiVersion"),
        (
            service(&format!("{{{PORT}, selectr: }}")),
            "unknown field `selectr`",
        ),
        (
            service("{clusterIP: None, prots: []}"),
            "unknown field `prots`",
        ),
        (
            service("{ports: [{prot: 53, protocol: UDP}]}"),
            "unknown field `prot`",
        ),
        (
            route(BACKEND).replace("parentRefs", "parentRef"),
            "unknown field `parentRef`",
        ),
        (
            route(BACKEND).replace("kind: Service", "kind: Servce"),
            "unsupported value `Servce`",
        ),
        (
            route(BACKEND).replace("kind: Service", "knid: Service"),
            "unknown field `knid`",
        ),
        (web() + &web(), "separate objects with `---`"),
    ] {
        assert!(report(&text).starts_with("error "), "{text}");
        check_reports(&text, expected);
    }
}

#[test]
fn kubernetes_and_files_store_the_same_duration() {
    let spec = serde_json::json!({"targetRef": {"name": "web"}, "timeout": "1.5s"});
    let text = custom("TrafficPolicy", &spec.to_string());
    let applied = read([("mesh.yaml", text.as_str())])
        .objects
        .remove(0)
        .object;
    let observed = crate::manifest::value::read(applied.kind(), applied.metadata(), &spec);
    assert_eq!(observed.objects[0].object.to_json(), applied.to_json());
    assert!(applied.to_json().contains(r#""timeout":"1s500ms""#));
}

#[test]
fn errors_are_bounded_in_number_and_length() {
    let fields: Vec<String> = (0..5_000).map(|index| format!("f{index}: 1")).collect();
    let text = service(&format!(
        "{{{}: 1, {}}}",
        "é".repeat(1_000),
        fields.join(", ")
    ));
    let problems = read([("a.yaml", text.as_str()), ("b.yaml", text.as_str())]).problems;
    assert_eq!(problems.len(), MAX_PROBLEMS);
    assert!(problems[0].message.len() < 1_100, "{}", problems[0]);
}

proptest::proptest! {
    #[test]
    fn no_bytes_make_the_reader_panic(
        bytes in proptest::prelude::any::<Vec<u8>>(),
        spec in "([\\[\\]{},]|&a |\\*a|<<: |(ports|rules|parentRefs|kind|items|clusterIP): |None|1.5|~){0,12}",
    ) {
        read_bytes(&bytes);
        read_bytes(service(&spec).as_bytes());
        read_bytes(route(&format!("    {spec}")).as_bytes());
    }
}
