//! The kubelet's events and the sidecar's log say why a probe fails.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::json;

use super::pod;

/// Time for the pod to start and be probed on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

pub(super) async fn check(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    let server = |name: &str, listen: &str, port: u16, path: &str| {
        let script = format!("mkdir /tmp/w; echo ok > /tmp/w/up; httpd -f -h /tmp/w -p {listen}");
        let probe = json!({"httpGet": {"port": port, "path": path}, "periodSeconds": 1});
        json!({
            "name": name, "image": "localhost/busybox:1",
            "command": ["/bin/sh", "-c", script], "readinessProbe": probe,
        })
    };
    let mut pod = pod(namespace, "probed", json!({}));
    pod["spec"]["containers"] = json!([
        server("loopback", "127.0.0.1:8080", 8080, "/up"),
        server("missing", "8081", 8081, "/missing"),
        server("healthy", "8082", 8082, "/up"),
    ]);
    // The pod also shows that the injected containers start within their default limits.
    for container in pod["spec"]["containers"]
        .as_array_mut()
        .into_iter()
        .flatten()
    {
        container["resources"] = json!({"limits": {"cpu": "50m", "memory": "16Mi"}});
    }
    cluster.apply(&pod.to_string()).await?;
    let kubectl = async |arguments: &[&str]| {
        let arguments = [&["-n", namespace], arguments].concat();
        cluster.kubectl(&arguments).await
    };
    wait::until_slow("the probes report their results", TIMEOUT, async || {
        let events = kubectl(&["events", "--for=pod/probed"]).await?;
        ensure!(events.contains("failed with statuscode: 404"), "{events}");
        let log = kubectl(&["logs", "probed", "-c", "maille-proxy"]).await?;
        for (container, reason) in [("loopback", "refused"), ("missing", "status 404")] {
            let mut lines = log.lines().filter(|line| line.contains(container));
            ensure!(lines.any(|line| line.contains(reason)), "{log}");
        }
        let ready = "jsonpath={range .status.containerStatuses[*]}{.name}={.ready} {end}";
        let ready = kubectl(&["get", "pod", "probed", "-o", ready]).await?;
        let expected = "healthy=true loopback=false missing=false";
        ensure!(ready.trim() == expected, "{ready}");
        Ok(())
    })
    .await
}
