//! Health checks on another port, with TLS and a Host header, and the reasons of their failures.

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{opaque, tls};
use maille_tests::{ports, wait};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{TIMEOUT, await_endpoints, run};

#[tokio::test(flavor = "multi_thread")]
async fn a_check_names_its_port_tls_and_host_and_its_last_failure_is_shown() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let virtual_host = opaque::serve(async |mut stream| {
        let mut request = Vec::new();
        stream.read_buf(&mut request).await?;
        let is_known = String::from_utf8_lossy(&request).contains("host: status.test\r\n");
        let status = if is_known { 200 } else { 404 };
        stream
            .write_all(format!("HTTP/1.1 {status} \r\n\r\n").as_bytes())
            .await
    });
    let secure = ports::free();
    tls::terminate([secure, virtual_host.await?], "DNS:status.test", None).await?;

    let mut sidecars = Vec::new();
    for (name, host) in [("a", "status.test"), ("b", "other.test")] {
        // Nothing listens on the application's port.
        let spec = SidecarSpec::server(NAMESPACE, name, "http", ports::free()).label("app", "api");
        let check =
            json!({"http": {"path": "/", "host": host}, "port": secure.port(), "tls": true});
        let prepared = Sidecar::prepare(&cluster, spec, |config| {
            config["workload"]["ports"][0]["health"] = check.clone();
        });
        let mut sidecar = prepared.await?;
        sidecar.restart().await?;
        sidecars.push(sidecar);
    }
    cluster
        .apply(&service("api", "api", "http").to_string())
        .await?;
    await_endpoints(&cluster, "api", &["healthy", "unhealthy"]).await?;

    for line in ["get workloads -o wide", "describe workload b"] {
        wait::until_slow("the reason is shown", TIMEOUT, async || {
            let text = run(&cluster, &format!("{line} -n {NAMESPACE}")).await?;
            ensure!(
                text.contains("unhealthy") && text.contains("returned status 404"),
                "{text}"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}
