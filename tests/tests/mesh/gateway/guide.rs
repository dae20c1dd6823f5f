//! The first steps of the gateway guide, on hosts.

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{EdgeClient, GATEWAY, guide_block};
use maille_tests::mesh::{Mesh, NAMESPACE};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};

#[tokio::test(flavor = "multi_thread")]
async fn the_guide_works_on_hosts() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let mut mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", &["one"]).await?;
    mesh.add_service("api", "one").await?;
    let file = mesh.cluster.path().join("edge.yaml");
    std::fs::write(&file, guide_block("yaml")?)?;
    let applied = mesh
        .cluster
        .cli(&["apply", "-f", &file.to_string_lossy()])
        .await?;
    ensure!(
        applied.code == Some(0) && !applied.stderr.contains("warning"),
        "{applied:?}"
    );

    let client = EdgeClient::http(ports::free());
    let offset = client.address.port() - 80;
    let unprivileged =
        |config: &mut serde_json::Value| config["gateway"]["portOffset"] = offset.into();
    let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
    let mut proxy = Sidecar::prepare(&mesh.cluster, plan, unprivileged).await?;
    proxy.restart().await?;
    client
        .await_status("GET / host=shop.example", 200)
        .await
        .map(drop)
}
