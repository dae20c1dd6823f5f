//! Tests of `maille check` on Kubernetes. Each step breaks something and expects the right check to
//! report it.

mod everyday;
mod full_tier;
mod installed;
mod preflight;

use maille_tests::kubernetes::Kubernetes;
use serde_json::{Value, json};

/// Runs kubectl with the words of a line, none of which may contain a space.
async fn kubectl(cluster: &Kubernetes, line: &str) -> anyhow::Result<()> {
    let words: Vec<&str> = line.split_whitespace().collect();
    cluster.kubectl(&words).await.map(drop)
}

/// Applies an object. `name` may be `<namespace>/<name>`, and `body` has its other fields.
async fn apply(
    cluster: &Kubernetes,
    (version, kind): (&str, &str),
    name: &str,
    mut body: Value,
) -> anyhow::Result<()> {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    (body["apiVersion"], body["kind"]) = (json!(version), json!(kind));
    body["metadata"]["name"] = json!(name);
    body["metadata"]["namespace"] = json!(namespace);
    cluster.apply(&body.to_string()).await
}

/// Creates a namespace and waits until it accepts pods.
async fn namespace(cluster: &Kubernetes, name: &str, labels: &str) -> anyhow::Result<()> {
    crate::injection::create_namespace(&cluster.client().await?, name, json!({})).await?;
    kubectl(cluster, &format!("label namespace {name} {labels}")).await
}

/// Returns a pod, or a pod template, that runs an HTTP server.
fn pod(annotations: Value) -> Value {
    let container = json!({
        "name": "app", "image": "localhost/busybox:1", "imagePullPolicy": "Never",
        "command": ["httpd", "-f", "-p", "9090"],
    });
    json!({
        "metadata": {"labels": {"app": "app"}, "annotations": annotations},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
    })
}

/// Blocks all traffic from the pods of a namespace.
async fn deny_egress(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    let kind = ("networking.k8s.io/v1", "NetworkPolicy");
    let policy = json!({"spec": {"podSelector": {}, "policyTypes": ["Egress"]}});
    apply(cluster, kind, &format!("{namespace}/deny"), policy).await
}
