//! Applying the manifest of a bare pod again succeeds and changes nothing.

use anyhow::{Context, ensure};
use maille_tests::kubernetes::Kubernetes;
use serde_json::{Value, json};

use super::pod;

pub(super) async fn check(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    let container = json!({
        "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"port": 8080}},
        "livenessProbe": {"tcpSocket": {"port": "http"}},
        "startupProbe": {"grpc": {"port": 9000}},
        "lifecycle": {"postStart": {"httpGet": {"port": "http", "path": "/up", "scheme": "HTTPS"}}},
    });
    for (name, mode, native) in [
        ("client-side", "--server-side=false", "true"),
        ("server-side", "--server-side=true", "true"),
        ("regular", "--server-side=false", "false"),
    ] {
        let mut pod = pod(namespace, name, container.clone());
        pod["metadata"]["annotations"] = json!({"config.maille.dev/native-sidecar": native});
        pod["spec"]["terminationGracePeriodSeconds"] = json!(10);
        pod["spec"]["initContainers"] = json!([{"name": "own", "image": "none"}]);
        // No kubelet may change the pod meanwhile.
        pod["spec"]["schedulerName"] = json!("none");
        let created = apply(cluster, mode, &pod).await?;
        let grace = &created["spec"]["terminationGracePeriodSeconds"];
        ensure!(grace == 16, "not injected: {created}");
        let again = apply(cluster, mode, &pod).await?;
        let version = |pod: &Value| pod["metadata"]["resourceVersion"].clone();
        ensure!(again["spec"] == created["spec"], "{created} became {again}");
        // Server-side apply records which fields it owns, in the metadata.
        ensure!(
            name == "server-side" || version(&again) == version(&created),
            "{created} became {again}"
        );

        pod["spec"]["containers"][0]["image"] = json!("newer");
        let upgraded = apply(cluster, mode, &pod).await?["spec"].to_string();
        ensure!(upgraded.contains(r#""image":"newer""#), "{upgraded}");

        pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["port"] = json!(9090);
        let error = apply(cluster, mode, &pod).await.err();
        let error = error.context("a changed probe was accepted")?.to_string();
        ensure!(error.contains("may not change fields"), "{error}");
    }
    Ok(())
}

/// Returns the pod as it is stored afterwards.
async fn apply(cluster: &Kubernetes, mode: &str, pod: &Value) -> anyhow::Result<Value> {
    let file = cluster.directory().join("pod.json");
    std::fs::write(&file, pod.to_string())?;
    let arguments = ["apply", mode, "-o", "json", "-f", &file.to_string_lossy()];
    Ok(serde_json::from_str(&cluster.kubectl(&arguments).await?)?)
}
