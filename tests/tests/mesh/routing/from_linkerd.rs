//! Sidecars route and retry as Linkerd would, with the output of `maille migrate linkerd`.

use anyhow::ensure;
use maille_tests::mesh::{Mesh, await_ok, send_line, service};
use maille_tests::sidecar::SidecarKind;
use serde_json::json;

for_each_kind!(translated_objects_keep_their_meaning);

/// `MORE` stands for more routes than one HTTPRoute holds.
const OBJECTS: &str = "
apiVersion: linkerd.io/v1alpha2
kind: ServiceProfile
metadata: {name: profile.shop.svc.cluster.local}
spec:
  retryBudget: {retryRatio: 0.2, minRetriesPerSecond: 10, ttl: 10s}
  routes:
    - {name: broad, condition: {pathRegex: '/pay/.*'}}
    - {name: read, condition: {method: GET, pathRegex: '/books/[^/]*'}, isRetryable: true}
    - {name: any, condition: {pathRegex: /any}, isRetryable: true}
    - {name: slow, condition: {pathRegex: '/slow|/late'}, timeout: 50ms}
MORE
    - {name: hidden, condition: {method: GET, pathRegex: /pay/by/card}, isRetryable: true}
    - {name: last, condition: {method: PUT}, isRetryable: true}
---
apiVersion: linkerd.io/v1alpha2
kind: ServiceProfile
metadata: {name: budget.shop.svc.cluster.local}
spec:
  retryBudget: {retryRatio: 0, minRetriesPerSecond: 0, ttl: 10s}
  routes: [{name: all, condition: {method: GET}, isRetryable: true}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: route, annotations: {retry.linkerd.io/http: 5xx}}
spec:
  parentRefs: [{group: core, kind: Service, name: route}]
  rules: [{matches: [{path: {value: /books}}]}]
---
apiVersion: policy.linkerd.io/v1beta3
kind: HTTPRoute
metadata: {name: canary}
spec:
  parentRefs: [{group: core, kind: Service, name: annotated, port: 80}]
  rules: [{}, {matches: [{path: {value: /next}}], backendRefs: [{name: next, port: 80}]}]
---
apiVersion: split.smi-spec.io/v1alpha1
kind: TrafficSplit
metadata: {name: split}
spec: {service: split, backends: [{service: split, weight: 0m}, {service: next, weight: 1000m}]}
";
const SERVICES: [(&str, &str); 6] = [
    ("profile", "one"),
    ("budget", "one"),
    ("route", "one"),
    ("annotated", "one"),
    ("split", "one"),
    ("next", "two"),
];
/// A Service, a request whose first attempt gets 500, its final status, and the attempts at `one`
/// and at `two`.
const CASES: [(&str, &str, u16, [u64; 2]); 14] = [
    ("profile", "GET /books/1?page=2", 200, [2, 0]),
    ("profile", "POST /books/1", 500, [1, 0]),
    ("profile", "GET /books/1/unmatched", 500, [1, 0]),
    ("profile", "GET /pay/by/card", 500, [1, 0]),
    ("profile", "POST /any", 200, [2, 0]),
    ("profile", "PUT /pay/", 500, [1, 0]),
    ("profile", "PUT /other", 200, [2, 0]),
    ("budget", "GET /", 500, [1, 0]),
    ("route", "GET /books", 200, [2, 0]),
    ("route", "POST /books", 200, [2, 0]),
    ("route", "GET /unmatched", 404, [0, 0]),
    ("annotated", "POST /", 200, [2, 0]),
    ("annotated", "GET /next", 200, [0, 2]),
    ("split", "GET /", 500, [0, 1]),
];

fn input() -> String {
    let more = (0..20).map(|it| format!("    - {{name: more, condition: {{pathRegex: /{it}}}}}\n"));
    let mut text = OBJECTS.replace("MORE\n", &more.collect::<String>());
    for (name, app) in SERVICES {
        let mut service = service(name, app, "http");
        // A profile overrides the annotation.
        if matches!(name, "annotated" | "profile") {
            service["metadata"]["annotations"] = json!({"retry.linkerd.io/http": "5xx"});
        }
        text += &format!("---\n{service}\n");
    }
    text
}

async fn translated_objects_keep_their_meaning(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one", "two"]).await?;
    let listeners = mesh.add_services("http", &SERVICES).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let file = mesh
        .cluster
        .path()
        .join("linkerd.yaml")
        .display()
        .to_string();
    std::fs::write(&file, input())?;
    let output = mesh
        .cluster
        .cli(&[
            "migrate",
            "linkerd",
            "-n",
            "shop",
            "--manifests",
            "-f",
            &file,
        ])
        .await?;
    ensure!(output.code == Some(0), "{output:#?}");
    mesh.apply(&output.stdout).await?;

    for (key, (name, request, status, expected)) in CASES.into_iter().enumerate() {
        let listen = listeners[SERVICES.iter().position(|it| it.0 == name).unwrap()];
        let line = format!("{request} x-key={key} x-fail-first=1 x-reply-status=500");
        let response = send_line(listen, &line).await?;
        let attempts = ["one", "two"].map(|it| mesh.application(it).attempts(&key.to_string()));
        ensure!(
            response.status == status && attempts == expected,
            "{name} {request}: {attempts:?}, {response:?}"
        );
    }
    let response = send_line(listeners[0], "GET /slower x-reply-delay=5000").await?;
    ensure!(response.status == 504, "{response:?}");
    Ok(())
}
