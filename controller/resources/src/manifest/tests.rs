//! Tests of manifest validation: what is accepted, what is rejected, and with which messages.
#![allow(clippy::unwrap_used)]

mod kubernetes;
mod round_trip;
mod secrets;

use serde_json::json;

use super::{ParsedManifests, crd, read, reference, value};
use crate::{Kind, kinds::Metadata};

/// Parses `text` and returns one line for each error, warning and object.
fn report(text: &str) -> String {
    let parsed = read([("mesh.yaml", text)]);
    lines(&parsed)
}

fn lines(parsed: &ParsedManifests) -> String {
    let problems = parsed
        .problems
        .iter()
        .map(|problem| format!("error {problem}"));
    let warnings = parsed
        .warnings
        .iter()
        .map(|warning| format!("warning {warning}"));
    let objects = parsed
        .objects
        .iter()
        .map(|entry| format!("object {}", entry.key));
    problems
        .chain(warnings)
        .chain(objects)
        .collect::<Vec<_>>()
        .join("\n")
}

fn route(rest: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: r}}\nspec:\n  parentRefs: [{{kind: Service, name: web}}]\n  rules:\n{rest}"
    )
}

fn custom(kind: &str, spec: &str) -> String {
    format!("apiVersion: maille.dev/v1alpha1\nkind: {kind}\nmetadata: {{name: p}}\nspec: {spec}\n")
}

fn service(spec: &str) -> String {
    format!("apiVersion: v1\nkind: Service\nmetadata: {{name: web}}\nspec: {spec}\n")
}

#[test]
fn documents_are_identified_by_version_and_kind() {
    let output = [
            "just text",
            "kind: Service\nmetadata: {name: a}",
            "apiVersion: v1\nkind: Servise\nmetadata: {name: a}\nspec: {}",
            "apiVersion: v1\nkind: svc\nmetadata: {name: a}\nspec: {}",
            "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a}\nspec: {}",
            "apiVersion: gateway.networking.k8s.io/v1beta1\nkind: HTTPRoute\nmetadata: {name: a}\nspec: {}",
            "apiVersion: v1\nkind: 7\nmetadata: {name: a}",
            "apiVersion: v1\nkind: Service",
            "apiVersion: v1\nkind: Service\nmetadata: {name: Web_1, uid: x, labels: {'-a': b, c: 'x y', d: 1}, anotations: {}}\nspec: {ports: [{port: 1}], selector: {a: b}}\nmore: 1",
            "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {ports: [{port: 1}], selector: {a: b}}\nstatus: {anything: 1}",
        ]
        .map(report)
        .join("\n---\n");
    insta::assert_snapshot!(output);
}

#[test]
fn errors_from_all_documents_and_files_are_reported_together() {
    let first = "apiVersion: v1\nkind: Service\nmetadata: {name: a}\nspec: {ports: []}\n---\n# nothing\n---\napiVersion: v1\nkind: Service\nmetadata:\n  name: b\nspec:\n  selectors: {app: b}\n  ports:\n  - port: 70000\n  - prot: 80\n";
    let second = "apiVersion: v1\nkind: Service\nmetadata: {name: c}\nspec: {selector: {app: c}, ports: [{port: 80}]}\n---\n{ this: is [ not yaml\n";
    let third = "{\"apiVersion\": \"v1\", \"kind\": \"Service\", \"metadata\": {\"name\": \"c\"},\n \"spec\": {\"selector\": {\"app\": \"c\"}, \"ports\": [{\"port\": 80}]}}";
    let output = lines(&read([
        ("a.yaml", first),
        ("b.yaml", second),
        ("c.json", third),
    ]));
    insta::assert_snapshot!(output);
}

#[test]
fn services_are_checked() {
    let output = [
            "{selector: {app: a}}",
            "{selector: {app: a}, ports: []}",
            "{ports: [{port: 80}]}",
            "{selector: {app: a}, ports: [{port: 80, name: a}, {port: 80, name: b}]}",
            "{selector: {app: a}, ports: [{port: 80, name: a}, {port: 81, name: a}, {port: 82}]}",
            "{selector: {app: a}, ports: [{port: 80, protocol: tcp, appProtocol: htpp, targetPort: -1}]}",
            "{selector: {app: a}, ports: [{port: '80', targetPort: Http_Port}]}",
            "{selector: {app: a}, ports: {port: 80}, type: LoadBalancer, clusterIP: None}",
            "{selector: [app], ports: }",
            "{selector: {app: a, app: b}, ports: [{port: 80, port: 81}]}",
        ]
        .map(|spec| report(&service(spec)))
        .join("\n---\n");
    insta::assert_snapshot!(output);
}

#[test]
fn routes_are_checked() {
    let output = [
            "  - backendRefs: [{name: a, port: 80, weight: 0}, {name: b, port: 80, weight: 0}]\n",
            "  - backendRefs: [{name: a, port: 80}, {name: a, port: 80}]\n    timeouts: {request: 1s, backendRequest: 2s}\n",
            "  - backendRefs: [{name: a}]\n    timeouts: {request: 10, backendRequest: 1.5sec}\n",
            "  - matches:\n    - path: {type: RegularExpression, value: '/a(b'}\n      headers: [{name: 'x y', value: z}, {name: A, value: b}, {name: a, value: b}]\n      method: get\n    backendRefs: [{name: a, port: 80}]\n",
            "  - matches: [{path: {type: Prefix, value: /a}}, {path: {value: a}}, {path: {type: Exact, value: '/a/../b'}}, {queryParams: [{name: q, type: RegularExpression, value: '*'}]}]\n    backendRefs: [{name: a, port: 80}]\n",
            "  - filters: [{type: RequestRedirect, requestRedirect: {statusCode: 304}}]\n    backendRefs: [{name: a, port: 80}]\n",
            "  - filters:\n    - {type: URLRewrite, requestRedirect: {port: 80}}\n    - {type: RequestMirror}\n    backendRefs: [{name: a, port: 80}]\n",
            "  - matches: [{path: {type: Exact, value: /a}}]\n    filters:\n    - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /b}}}\n    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Host, value: a}], add: [{name: x-a, value: b}], remove: [X-A]}}\n    - {type: ResponseHeaderModifier, responseHeaderModifier: {}}\n    - {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [a]}}\n    backendRefs: [{name: a, port: 80, filters: [{type: URLRewrite, urlRewrite: {hostname: b}}]}]\n",
            "  - {}\n",
        ]
        .map(|rules| report(&route(rules)))
        .join("\n---\n");
    insta::assert_snapshot!(output);
    let output = report(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: r, namespace: shop}\nspec: {parentRefs: [{kind: Unknown, name: g}, {kind: Service, name: a, namespace: other}], hostnames: [a], rules: [{backendRefs: [{name: a, port: 1}]}]}",
    );
    insta::assert_snapshot!("parents", output);
}

#[test]
fn an_empty_header_value_is_rejected() {
    let output = report(&route(
        "  - filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-a, value: b}, {name: x-b, value: ''}]}}]\n    backendRefs: [{name: a, port: 80}]\n",
    ));
    assert!(
        output.contains(".set[1].value: the value is empty"),
        "{output}"
    );
    assert!(!output.contains(".set[0]"), "{output}");
}

#[test]
fn grpc_routes_are_checked() {
    let check = |parents: &str, rules: &str, expected: &[&str]| {
        let output = report(&format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: GRPCRoute\nmetadata: {{name: r, namespace: shop}}\nspec:\n  parentRefs: [{parents}]\n  rules:\n{rules}"
        ));
        for text in expected {
            assert!(output.contains(text), "{text}\n{output}");
        }
    };
    let web = "{kind: Service, name: web}";
    let backend = "  - backendRefs: [{name: a, port: 80}]\n";
    check(web, backend, &["object GRPCRoute shop/r"]);
    check(
        web,
        "  - matches: [{method: {}}, {method: {service: shop/Cart, method: a.b}}, {method: {type: RegularExpression, service: '('}}]\n    backendRefs: [{name: a, port: 80}]\n",
        &[
            "error mesh.yaml:7:",
            "`shop/Cart` is not a valid gRPC service name",
            "`a.b` is not a valid gRPC method name",
            "`(` is not a valid regular expression",
        ],
    );
    check(
        web,
        "  - matches: [{path: {value: /a}}]\n    filters: [{type: URLRewrite}]\n    timeouts: {request: 1s}\n",
        &[
            "unknown field `path`",
            "unsupported value `URLRewrite`",
            "unknown field `timeouts`",
        ],
    );
    check(web, "  - {}\n", &["its calls fail with UNAVAILABLE"]);
    check(
        "{kind: Service, name: web, namespace: desk}, {kind: Service, name: web}, {kind: Service, name: web, port: 80}, {kind: Service, name: web, namespace: shop}",
        backend,
        &[
            "spec.parentRefs[3]: duplicate parent",
            "already covers all ports of Service web",
        ],
    );
}

#[test]
fn tcp_routes_are_checked() {
    let check = |rules: &str, expected: &str| {
        let output = report(&format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: TCPRoute\nmetadata: {{name: r, namespace: shop}}\nspec:\n  parentRefs: [{{kind: Service, name: db}}]\n  rules: [{rules}]\n"
        ));
        assert!(output.contains(expected), "{expected}\n{output}");
    };
    let backend = "{backendRefs: [{name: a, port: 80}]}";
    check(backend, "object TCPRoute shop/r");
    check("{}", "its connections are rejected");
    check("{matches: []}", "unknown field `matches`");
    check(
        "{backendRefs: [{name: a, port: 80, weight: 0}]}",
        "no backend would receive traffic",
    );
    check(
        &format!("{backend}, {backend}"),
        "spec.rules[1]: only one rule is allowed",
    );
}

#[test]
fn the_names_of_a_tls_route_are_checked() {
    let check = |hostnames: &str, expected: &str| {
        let output = report(&format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: TLSRoute\nmetadata: {{name: r, namespace: shop}}\nspec:\n  parentRefs: [{{kind: Service, name: db}}]\n  hostnames: [{hostnames}]\n  rules: [{{backendRefs: [{{name: a, port: 80}}]}}]\n"
        ));
        assert!(output.contains(expected), "{expected}\n{output}");
    };
    check("db.example, '*.example'", "object TLSRoute shop/r");
    check("", "spec.hostnames");
    check("a.b, a.b", "spec.hostnames[1]: duplicate name");
    for invalid in ["192.0.2.1", "'*'", "'a.*.b'", "A.b", "'*.*.b'"] {
        check(invalid, "is not a valid TLS server name");
    }
}

#[test]
fn custom_kinds_are_checked() {
    let output = [
            custom("Workload", "{addresses: [10.0.0.300, 0.0.0.0], ports: [{port: 80}, {port: 80}], locality: 'eu//a', upstreams: [{listen: '9000', service: {name: a, port: 1}}]}"),
            custom("Workload", "{upstreams: [{listen: '0.0.0.0:9000', service: {name: a, port: 1}}, {listen: '0.0.0.0:9000', service: {name: b}}]}"),
            custom("Workload", "{upstreams: [{listen: '0.0.0.0:9000', service: {name: a, port: 1}}, {listen: '0.0.0.0:9000', service: {name: b, port: 2}}]}"),
            custom("Workload", "{accessLog: yes}"),
            custom("AuthorizationPolicy", "{action: Deny}"),
            custom("AuthorizationPolicy", "{action: allow, rules: []}"),
            custom("AuthorizationPolicy", "{selector: {matchLabels: {}}, targetRef: {name: web}, rules: [{from: [{}], to: [{}]}]}"),
            custom("AuthorizationPolicy", "{rules: [{from: [{identities: ['web', 'spiffe://*/sa/a', 'spiffe://test/ns/a/sa/*', 'spiffe://test/ns/a/sa/b']}], to: [{methods: [get], paths: ['a', '/a/*', '*'], ports: [0]}]}]}"),
            custom("TrafficPolicy", "{targetRef: {name: web}}"),
            custom("TrafficPolicy", "{targetRef: {name: web}, balancer: {type: maglev, slowStart: 1m}}"),
            custom("TrafficPolicy", "{targetRef: {name: web}, balancer: {slowStart: 0s}}"),
            custom("TrafficPolicy", "{targetRef: {name: web}, balancer: {type: peakEwma, hashHeader: x-user}, timeout: 1s, retries: {attempts: 11, on: [5xx, 503, 200, 6xx, gatewayerror], perTryTimeout: 2s}}"),
            custom("TrafficPolicy", "{targetRef: {name: web}, timeout: 1s, retries: {attempts: 2, on: [5xx, 503, 5xx], perTryTimeout: 2s, backoff: {base: 0s}, budget: {percent: 0, minConcurrency: 0}}, ejection: {consecutiveErrors: 5, interval: 0s, baseTime: 10s, maxTime: 1s, maxPercent: 0}}"),
            custom("MeshSettings", "{}"),
            "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {mtls: {mode: strict, overrides: [{namespace: a, mode: Strict}, {namespace: a, mode: Permissive}]}, vipRange: {v4: 10.0.0.0/33, v6: 'fd00::/120'}, identity: {leafLifetime: 1s}, dns: {ttl: 2h}}".to_owned(),
            "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {mtls: {overrides: [{namespace: a, mode: Strict}, {namespace: a, mode: Permissive}]}, vipRange: {v4: 10.0.0.0/28, v6: 'fd00::/120'}, identity: {leafLifetime: 1s}, dns: {ttl: 2h}}".to_owned(),
            "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {accessLog: {format: off, overrides: [{namespace: a}]}}".to_owned(),
            "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {accessLog: {overrides: [{namespace: a, format: json}, {namespace: a, format: none}]}}".to_owned(),
        ]
        .map(|text| report(&text))
        .join("\n---\n");
    insta::assert_snapshot!(output);
}

#[test]
fn the_quickstart_is_valid_and_has_no_warning() {
    let text = include_str!("../../../../docs/quickstart/mesh.yaml");
    let output = report(text);
    assert!(
        output.lines().all(|line| line.starts_with("object ")),
        "{output}"
    );
}

/// Returns the mesh's objects in those `yaml` blocks of a page that hold complete manifests.
fn examples(page: &str) -> Vec<&str> {
    let is_ours = |document: &&str| {
        Kind::ALL.into_iter().any(|kind| {
            let (version, name) = (kind.api_version(), kind.name());
            document.starts_with(&format!("apiVersion: {version}\nkind: {name}\n"))
        })
    };
    // A `<!-- check: ... -->` line marks a block as something other than complete manifests.
    page.match_indices("```yaml\n")
        .filter(|(offset, _)| !page[..*offset].trim_end().ends_with("-->"))
        .filter_map(|(offset, fence)| page[offset + fence.len()..].split("```").next())
        .flat_map(|block| block.split("\n---\n"))
        .filter(is_ours)
        .collect()
}

#[test]
fn the_examples_in_the_docs_are_valid() {
    let mut paths = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")];
    let mut checked = 0;
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(&path).unwrap();
            paths.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        if path.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        let page = std::fs::read_to_string(&path).unwrap();
        for example in examples(&page) {
            let output = report(example);
            assert!(
                output.lines().all(|line| line.starts_with("object ")),
                "{}: {output}\n{example}",
                path.display()
            );
            checked += 1;
        }
    }
    assert!(checked > 0, "no page shows an object");
}

#[test]
fn stored_json_is_canonical() {
    let check = |text: &str, expected: &str| {
        let parsed = read([("mesh.yaml", text)]);
        assert_eq!(
            lines(&ParsedManifests {
                objects: vec![],
                ..ParsedManifests::default()
            }),
            "",
            "{text}"
        );
        assert!(parsed.problems.is_empty(), "{}", lines(&parsed));
        assert_eq!(parsed.objects[0].object.to_json(), expected);
    };
    check(
        "kind: Service\napiVersion: v1\nspec: {type: ClusterIP, ports: [{protocol: TCP, port: 80}], selector: {b: c, a: d}}\nmetadata: {labels: {}, name: web}\n",
        r#"{"apiVersion":"v1","kind":"Service","metadata":{"name":"web","namespace":"default"},"spec":{"selector":{"a":"d","b":"c"},"ports":[{"port":80}]}}"#,
    );
    check(
        &route(
            "  - {backendRefs: [{group: core, kind: Service, name: a, port: 80, weight: 1}], timeouts: {request: 1500ms}}\n",
        ),
        r#"{"apiVersion":"gateway.networking.k8s.io/v1","kind":"HTTPRoute","metadata":{"name":"r","namespace":"default"},"spec":{"parentRefs":[{"kind":"Service","name":"web"}],"rules":[{"backendRefs":[{"name":"a","port":80}],"timeouts":{"request":"1s500ms"}}]}}"#,
    );
    check(
        "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {}\n",
        r#"{"apiVersion":"maille.dev/v1alpha1","kind":"MeshSettings","metadata":{"name":"default","namespace":"maille-system"},"spec":{}}"#,
    );
}

#[test]
fn no_text_makes_reading_panic() {
    use proptest::prelude::*;
    let text = prop_oneof![
        "\\PC{0,200}",
        "(apiVersion: v1\nkind: Service\nmetadata: \\{name: a\\}\nspec: )[\\[\\]{}:, a-z0-9\n&*!|>'\"-]{0,80}",
    ];
    proptest!(ProptestConfig { cases: 400, ..ProptestConfig::default() }, |(text in text)| {
        read([("mesh.yaml", text.as_str())]);
    });
}

/// `kubectl` and Helm parse an unquoted `on` as `true`.
#[test]
fn the_key_true_is_accepted_as_an_alias_of_on() {
    let metadata = Metadata {
        name: "p".to_owned(),
        namespace: "shop".to_owned(),
        ..Metadata::default()
    };
    let read = |retries: serde_json::Value| {
        let spec = json!({"targetRef": {"name": "web"}, "retries": retries});
        value::read(Kind::TrafficPolicy, &metadata, &spec)
    };
    let aliased = read(json!({"attempts": 1, "true": [409]}));
    let intended = read(json!({"attempts": 1, "on": [409]}));
    let text = |parsed: &ParsedManifests| parsed.objects[0].object.to_json();
    assert_eq!(text(&aliased), text(&intended));
    let both = lines(&read(json!({"attempts": 1, "on": [409], "true": [503]})));
    assert!(
        both.contains("spec.retries.on: duplicate key `on`"),
        "{both}"
    );
}

#[test]
fn the_configuration_reference_is_up_to_date() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/resources.md"
    );
    let generated = reference::page::markdown();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &generated).unwrap();
    }
    assert!(
        generated == std::fs::read_to_string(path).unwrap_or_default(),
        "docs/reference/resources.md is out of date; run this test with UPDATE_DOCS=1 to rewrite it"
    );
}

#[test]
fn the_reference_describes_shared_structures_once() {
    let page = reference::page::markdown();
    for field in [
        "allowOrigins",
        "remove",
        "numerator",
        "weight",
        "replaceFullPath",
        "perTryTimeout",
        "lifetimeType",
    ] {
        // The `cors` of an HTTPPolicy is another structure than the filter.
        let lines = page.lines().filter(|it| !it.starts_with("| `spec.cors."));
        let rows = lines.filter(|line| {
            let name = line
                .strip_prefix("| `")
                .and_then(|rest| rest.split('`').next());
            name.and_then(|name| name.rsplit('.').next()) == Some(field)
        });
        assert_eq!(rows.count(), 1, "{field}");
    }
}

fn chart_file(path: &str) -> std::path::PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../charts", path]
        .iter()
        .collect()
}

#[test]
fn the_crd_definitions_are_up_to_date() {
    let crds = crd::custom_kinds().map(|kind| {
        let path = format!("maille-crds/templates/{}.yaml", kind.plural());
        (path, crd::to_yaml(kind).unwrap())
    });
    let policies = (
        "maille/templates/_policies.tpl".to_owned(),
        crd::policies_template(),
    );
    for (path, generated) in crds.chain([policies]) {
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(chart_file(&path), &generated).unwrap();
        }
        let committed = std::fs::read_to_string(chart_file(&path)).unwrap_or_default();
        assert!(
            generated == committed,
            "{path} is out of date; run this test with UPDATE_DOCS=1 to rewrite it"
        );
    }
}

#[test]
fn the_roles_of_controllers_and_users_name_every_kind() {
    for file in ["access.yaml", "users.yaml"] {
        let path = chart_file(&format!("maille/templates/{file}"));
        let text = std::fs::read_to_string(path).unwrap() + &crd::policies_template();
        let words: Vec<&str> = text.split([' ', ',', '[', ']', '\n']).collect();
        // Controllers derive the imports, and do not watch them.
        let is_needed = |kind: &Kind| file == "users.yaml" || *kind != Kind::ServiceImport;
        for kind in Kind::ALL.into_iter().filter(is_needed) {
            assert!(words.contains(&kind.plural()), "{file} lacks {kind}");
        }
    }
}
