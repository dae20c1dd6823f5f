//! A host keeps its policies, or closes, while its sidecar stops and restarts.

use anyhow::{Context, ensure};
use maille_tests::mesh::{Mesh, NAMESPACE, object, send_line, service};
use maille_tests::sidecar::Sidecar;
use maille_tests::wait;
use serde_json::{Value, json};

use super::{TIMEOUT, await_status, web_policy};

fn server(mesh: &mut Mesh) -> anyhow::Result<&mut Sidecar> {
    Ok(&mut mesh.servers.get_mut("one").context("no server")?.sidecar)
}

/// Stops a sidecar gracefully, so that it withdraws and stores its config.
async fn stop(sidecar: &mut Sidecar) -> anyhow::Result<()> {
    let process = sidecar.process.take().context("the proxy is not running")?;
    process.stop(TIMEOUT).await.map(drop)
}

/// Restarts a sidecar with one more label.
async fn relabel(sidecar: &mut Sidecar) -> anyhow::Result<()> {
    let mut config: Value = serde_json::from_slice(&std::fs::read(sidecar.config_path())?)?;
    config["workload"]["labels"]["tier"] = json!("admin");
    std::fs::write(sidecar.config_path(), config.to_string())?;
    sidecar.restart().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_keeps_its_policies_or_closes_across_restarts() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let listen = mesh.add_service("web", "one").await?;
    let policy = web_policy("AuthorizationPolicy", &json!({}));
    let workload = object("Workload", "one", &json!({"serviceAccount": "one"}));
    mesh.apply(&format!("{policy}\n---\n{workload}")).await?;
    await_status(listen, ["GET /", ""], 403).await?;
    let served = mesh.application("one").requests();

    // The caller stops first, so it still has the endpoint after its restart.
    stop(&mut mesh.caller).await?;
    stop(server(&mut mesh)?).await?;
    mesh.cluster.kill(0).await?;
    server(&mut mesh)?.restart().await?;
    server(&mut mesh)?.ready().await?;
    mesh.caller.restart().await?;
    mesh.caller.ready().await?;
    let response = send_line(listen, "GET /").await?;
    ensure!(response.status == 403, "from the cache: {response:?}");

    // Other labels do not stop outbound traffic.
    relabel(&mut mesh.caller).await?;
    await_status(listen, ["GET /", ""], 403).await?;

    // The cached policies are not those of the new labels.
    let sidecar = server(&mut mesh)?;
    relabel(sidecar).await?;
    wait::until("the sidecar lacks its policies", TIMEOUT, async || {
        let response = maille_tests::client::get(sidecar.metrics, "/ready").await?;
        let is_waiting = response.body.contains("the control plane's configuration");
        ensure!(
            is_waiting && !response.body.contains("certificate"),
            "{response:?}"
        );
        Ok(())
    })
    .await?;
    mesh.cluster.start(0)?;
    mesh.cluster.ready().await?;
    // The certificate does not grant the new label.
    let mut workload: Value = serde_json::from_str(&workload)?;
    workload["metadata"]["labels"] = json!({"tier": "admin"});
    mesh.cluster.apply(&workload.to_string()).await?;
    server(&mut mesh)?.ready().await?;
    await_status(listen, ["GET /", ""], 403).await?;
    ensure!(mesh.application("one").requests() == served);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_host_gets_plaintext_only_on_purpose() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let listen = mesh.add_service("web", "one").await?;
    let address = mesh.application("one").address();
    let port = json!({"name": "main", "port": address.port()});
    let mut workload = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
        "metadata": {"name": "one", "namespace": NAMESPACE, "labels": {"app": "one"}},
        "spec": {"addresses": [address.ip()], "ports": [port]},
    });
    let mut web = service("web", "one", "http");
    web["spec"]["ports"][0]["targetPort"] = json!("main");
    mesh.apply(&format!("{web}\n---\n{workload}")).await?;
    await_status(listen, ["GET /", ""], 200).await?;

    stop(server(&mut mesh)?).await?;
    let document = workload.to_string();
    let output = mesh.cluster.cli_with_file(&["apply"], &document).await?;
    ensure!(
        output.stderr.contains("sidecar is not running"),
        "{output:?}"
    );
    await_status(listen, ["GET /", ""], 503).await?;

    workload["metadata"]["labels"]["maille.dev/plaintext-fallback"] = json!("true");
    mesh.cluster.apply(&workload.to_string()).await?;
    await_status(listen, ["GET /", ""], 200).await
}
