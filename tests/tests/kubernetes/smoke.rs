//! Smoke test of the test cluster itself, which all other tests rely on.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;

/// Time from a pod's readiness until its Service routes to it.
const TIMEOUT: Duration = Duration::from_secs(30);

const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: localhost/busybox:1
        imagePullPolicy: Never
        command: [/bin/sh, -c, "trap 'exit 0' TERM; mkdir /tmp/w; hostname > /tmp/w/index.html; httpd -f -p 8080 -h /tmp/w & wait"]
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

async fn serve(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.apply(WEB).await?;
    cluster
        .kubectl(&["rollout", "status", "deployment/web", "--timeout=60s"])
        .await?;
    let call = [
        "exec",
        "deployment/web",
        "--",
        "wget",
        "-qO-",
        "http://web.default.svc.cluster.local/",
    ];
    // The node's routing rules lag behind pod readiness.
    let response = wait::until_slow("the service responds", TIMEOUT, async || {
        cluster.kubectl(&call).await
    });
    let response = response.await?;
    ensure!(
        response.starts_with("web-"),
        "unexpected response: {response:?}"
    );
    Ok(())
}

/// In CI, every test with pods covers this.
mod full_tier {
    use super::*;

    #[test]
    fn pods_run_and_are_reachable_by_service_name() -> anyhow::Result<()> {
        Kubernetes::shared(async |cluster| serve(cluster).await)
    }
}
