//! Envoy and proxyless gRPC behind an agent: outages, stopped processes and unmeshed endpoints.

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::binaries::GrpcLibrary;
use maille_tests::cluster::Cluster;
use maille_tests::grpc_apps::{self, GrpcCall, GrpcServer, call_until};
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, object, request, send_line};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{client, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, apply_and_wait, await_endpoints, labelled};

for_each_kind!(an_endpoint_without_a_sidecar_gets_its_declared_protocol);

/// Kills Envoy and its agent, and starts both again.
async fn reboot(sidecar: &mut Sidecar) -> anyhow::Result<()> {
    if let Some(envoy) = sidecar.envoy.take() {
        envoy.kill().await?;
    }
    sidecar.restart().await?;
    sidecar.ready().await
}

/// Waits until an agent has saved a copy that contains `text`.
async fn await_saved(sidecar: &Sidecar, text: &str) -> anyhow::Result<()> {
    let path = sidecar.config_path().with_file_name("data/relayed");
    wait::until("the copy is saved", TIMEOUT, async || {
        ensure!(String::from_utf8_lossy(&std::fs::read(&path)?).contains(text));
        Ok(())
    })
    .await
}

/// Returns a `Workload` without a sidecar that has the label `app=api`, and a port `main`.
fn unmeshed(port: u16, protocol: &str) -> String {
    let mut workload: Value =
        serde_json::from_str(&labelled("old", &json!({"app": "api"}))).unwrap();
    let ports = json!([{"name": "main", "port": port, "appProtocol": protocol}]);
    workload["spec"] = json!({"addresses": ["127.0.0.1"], "ports": ports});
    workload.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn envoys_restart_during_an_outage_and_follow_the_controllers_afterwards()
-> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds([SidecarKind::Envoy; 2], "http", &["api"]).await?;
    let listen = mesh.add_service("api", "api").await?;
    mesh.cluster.kill(0).await?;
    let server = &mut mesh.servers.get_mut("api").unwrap().sidecar;
    for sidecar in [&mut mesh.caller, server] {
        await_saved(sidecar, "ClusterLoadAssignment").await?;
        sidecar.process.take().unwrap().stop(TIMEOUT).await?;
        reboot(sidecar).await?;
    }
    await_ok(listen).await?;

    mesh.cluster.start(0)?;
    mesh.cluster.ready().await?;
    let deny = json!({"targetRef": {"name": "api"}, "action": "Deny", "rules": [{"to": [{"paths": ["/"]}]}]});
    let deny = object("AuthorizationPolicy", "api", &deny);
    wait::until_slow("the Envoys reconnect", TIMEOUT, async || {
        apply_and_wait(&mesh.cluster, &deny).await
    })
    .await?;
    wait::until("the policy applies", TIMEOUT, async || {
        ensure!(send_line(listen, "GET /").await?.status == 403);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_envoy_blocks_no_wait_and_never_starts_with_an_older_policy() -> anyhow::Result<()>
{
    let mut mesh =
        Mesh::start_with_kinds([SidecarKind::Native, SidecarKind::Envoy], "http", &["api"]).await?;
    mesh.add_service("api", "api").await?;
    let sidecar = &mut mesh.servers.get_mut("api").unwrap().sidecar;
    await_saved(sidecar, "Listener").await?;
    sidecar.envoy.take().unwrap().kill().await?;
    apply_and_wait(&mesh.cluster, &labelled("other", &json!({}))).await?;

    let deny = json!({"targetRef": {"name": "api"}, "action": "Deny", "rules": [{"to": [{"paths": ["/"]}]}]});
    apply_and_wait(&mesh.cluster, &object("AuthorizationPolicy", "api", &deny)).await?;
    sidecar.process.take().unwrap().kill().await?;
    let copy = std::fs::read(sidecar.config_path().with_file_name("data/relayed"))?;
    ensure!(!String::from_utf8_lossy(&copy).contains("Listener"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_clients_start_during_an_outage() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(1).await?;
    let plan = grpc_apps::plan("api", SidecarKind::Native);
    let _server = GrpcServer::start(&cluster, plan, GrpcLibrary::Go).await?;
    let mut agents = Vec::new();
    for (name, library) in [("c", GrpcLibrary::C), ("go", GrpcLibrary::Go)] {
        let spec = SidecarSpec::client(NAMESPACE, name).with_kind(SidecarKind::Grpc);
        let agent = Sidecar::start(&cluster, spec).await?;
        let call = GrpcCall::xds(library, &agent, &grpc_apps::target("api"));
        call_until(&call, "succeeds", |tally| tally.ok == 1).await?;
        await_saved(&agent, "ClusterLoadAssignment").await?;
        agents.push((agent, call));
    }
    cluster.kill(0).await?;
    for (agent, call) in &mut agents {
        reboot(agent).await?;
        let tally = call.execute().await?;
        ensure!(tally.ok == 1, "{tally:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_server_is_checked_over_mtls_under_default_deny() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let only_web = json!({"selector": {"matchLabels": {"app": "api"}}, "rules": [{"from": [{"namespaces": ["web"]}]}]});
    cluster
        .apply(&object("AuthorizationPolicy", "api", &only_web))
        .await?;
    let plan = grpc_apps::plan("api", SidecarKind::Grpc);
    let mut server = GrpcServer::start(&cluster, plan, GrpcLibrary::C).await?;
    let path = server.sidecar.config_path();
    let config = std::fs::read_to_string(&path)?;
    server.sidecar.process.take().unwrap().stop(TIMEOUT).await?;
    await_endpoints(&cluster, "api", &[]).await?;
    std::fs::write(path, config.replace("\"tcp\": {}", "\"grpc\": {}"))?;
    server.sidecar.restart().await?;
    await_endpoints(&cluster, "api", &["healthy"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_whose_server_has_not_started_hides_no_unmeshed_endpoint() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let old = Application::start("old").await?;
    cluster
        .apply(&unmeshed(old.address().port(), "grpc"))
        .await?;
    cluster
        .apply(&grpc_apps::service("api", ("app", "api")))
        .await?;
    let _new = Sidecar::start(&cluster, grpc_apps::plan("api", SidecarKind::Grpc)).await?;
    await_endpoints(&cluster, "api", &["unhealthy", "healthy"]).await?;
    apply_and_wait(&cluster, &labelled("other", &json!({}))).await?;

    let spec = SidecarSpec::client(NAMESPACE, "web").with_kind(SidecarKind::Grpc);
    let agent = Sidecar::start(&cluster, spec).await?;
    let call = GrpcCall::xds(GrpcLibrary::Go, &agent, &grpc_apps::target("api"));
    let tally = call.execute().await?;
    ensure!(old.requests() == 1, "{tally:?}");
    Ok(())
}

async fn an_endpoint_without_a_sidecar_gets_its_declared_protocol(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let application = Application::start("old").await?;
    let listen = mesh.add_services("http", &[("api", "api")]).await?[0];
    let ports = json!([{"name": "main", "port": 80, "targetPort": "main", "appProtocol": "http"}]);
    mesh.apply(&object(
        "Service",
        "api",
        &json!({"selector": {"app": "api"}, "ports": ports}),
    ))
    .await?;
    for (protocol, version) in [("http", "HTTP/1.1"), ("kubernetes.io/h2c", "HTTP/2.0")] {
        mesh.apply(&unmeshed(application.address().port(), protocol))
            .await?;
        wait::until(&format!("the server gets {version}"), TIMEOUT, async || {
            let over_h2 = client::send_h2(listen, request("GET http://api.test/")?).await?;
            for response in [over_h2, send_line(listen, "GET /").await?] {
                ensure!(
                    response.echoed()?.field("version") == version,
                    "{response:?}"
                );
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}
