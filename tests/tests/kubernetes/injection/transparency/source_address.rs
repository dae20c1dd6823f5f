//! With `preserve-source-ports`, the application's socket has the address of the client.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::pod;

/// Time for the pod to start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

pub(super) async fn check(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    // With `-vv`, it logs the peer address and the path of each request.
    let script =
        "mkdir /tmp/w; cd /tmp/w; httpd -f -vv -p 0.0.0.0:8081 & httpd -f -vv -p 0.0.0.0:8080";
    let mut pod = pod(
        namespace,
        "source",
        json!({"command": ["/bin/sh", "-c", script]}),
    );
    pod["metadata"]["annotations"] = json!({"config.maille.dev/preserve-source-ports": "8080"});
    cluster.apply(&pod.to_string()).await?;
    let kubectl = async |arguments: &[&str]| {
        let arguments = [&["-n", namespace], arguments].concat();
        cluster.kubectl(&arguments).await
    };
    wait::until_slow("the application logs its clients", TIMEOUT, async || {
        let address = kubectl(&["get", "pod", "source", "-o=jsonpath={.status.podIP}"]).await?;
        let address: IpAddr = address.trim().parse()?;
        for (port, is_preserved) in [(8080, true), (8081, false)] {
            let mut stream = TcpStream::connect((address, port)).await?;
            let request = format!("GET /{port} HTTP/1.0\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            stream.read_to_end(&mut Vec::new()).await?;
            let client = stream.local_addr()?.ip();
            let expected = if is_preserved { client } else { address };
            let log = kubectl(&["logs", "source", "-c", "app"]).await?;
            let last = log
                .lines()
                .rfind(|line| line.ends_with(&format!("/{port}")));
            let has_address = last.is_some_and(|line| line.starts_with(&format!("{expected}:")));
            ensure!(has_address, "expected {expected} at port {port}: {log}");
        }
        Ok(())
    })
    .await
}
