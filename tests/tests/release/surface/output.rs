//! Machine-readable output of a running mesh: the keys and exit codes of `-o json`, and the names,
//! types and labels of metrics.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{self, Mesh, NAMESPACE};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use xds_api::maille::v1::{Document, StageRequest};

use super::{Lines, add_key_paths, check};
use crate::fixture;

/// For a load report, which comes every ten seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The command lines, in the order in which they run. Words in capitals are replaced.
const COMMANDS: &[&str] = &[
    "version",
    "check",
    "status",
    "members",
    "proxies",
    "proxies --config shop/caller",
    "stat -n shop",
    "routes -n shop",
    "proxy --address ADMIN status",
    "proxy --address ADMIN config",
    "diff -f CHANGE",
    "apply -f CHANGE --dry-run",
    "apply -f CHANGE --staged 50%,100%",
    "delete -f CHANGE --wait",
    "rollout",
    "rollout abort",
    "apply -f CHANGE --wait",
    "token create -n shop -s web",
    "token list",
    "token revoke TOKEN",
    "ca roots",
    "ca log",
    "ca verify",
    "ca revoke spiffe://mesh.test/ns/shop/sa/retired --reason test --wait",
    "ca revoked",
    "ca unrevoke spiffe://mesh.test/ns/shop/sa/retired",
    "ca rotate",
    "ca rotation",
    "snapshot save BACKUP",
    "snapshot inspect BACKUP",
    "apply -f OBJECTS",
    "get all -A",
    "get service api -n shop",
    "get service absent",
    "apply -f BACKUP",
    "no-such-command",
];

#[tokio::test(flavor = "multi_thread")]
async fn no_json_key_or_metric_is_gone() -> anyhow::Result<()> {
    let mesh = mesh_with_traffic().await?;
    let mut metrics = Lines::new();
    add_metrics(&mut metrics, mesh.caller.metrics).await?;
    add_metrics(&mut metrics, mesh.servers["app"].sidecar.metrics).await?;
    check("json", &json_keys(&mesh).await?)?;

    let agent = SidecarSpec::client(NAMESPACE, "agent").with_kind(SidecarKind::Grpc);
    let agent = Sidecar::start(&mesh.cluster, agent).await?;
    add_metrics(&mut metrics, agent.metrics).await?;
    add_controller_metrics(&mut metrics, &mesh.cluster).await?;
    add_kubernetes_metrics(&mut metrics).await?;
    check("metrics", &metrics)
}

/// Starts a mesh and uses each feature that has metrics: an unused family is not exposed.
async fn mesh_with_traffic() -> anyhow::Result<Mesh> {
    let mut mesh = Mesh::start("detect", &["app"]).await?;
    let http = mesh.add_service("app", "app").await?;
    let empty = mesh.add_services("http", &[("empty", "none")]).await?[0];
    let grpc = mesh.add_services("grpc", &[("rpc", "app")]).await?[0];
    let tcp = mesh.add_services("tcp", &[("opaque", "app")]).await?[0];
    let backend = json!({"name": "app", "port": 80});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": backend}});
    let rules = json!([{"filters": [mirror], "backendRefs": [backend]}]);
    let policy = json!({
        "retries": {"attempts": 1, "on": ["5xx"]},
        "ejection": {"consecutiveErrors": 1, "maxPercent": 100},
    });
    let objects = [mesh::route("app", &rules), mesh::policy("app", &policy)];
    mesh.apply(&objects.join("\n---\n")).await?;

    mesh::send_line(http, "GET /").await?;
    mesh::send_line(http, "GET / x-reply-status=503").await?;
    mesh::send_line(empty, "GET /").await?;
    client::call_grpc(grpc, "/shop.Cart/Add").await?;
    let mut opaque = TcpStream::connect(tcp).await?;
    opaque.write_all(b"\0\0\0\0").await?;
    opaque.read_to_end(&mut Vec::new()).await.ok();
    let dns = UdpSocket::bind("127.0.0.1:0").await?;
    let query =
        b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03app\x04shop\x03svc\x04mesh\x04test\0\0\x01\0\x01";
    dns.send_to(query, mesh.caller.dns).await?;

    wait::until_slow("the traffic is reported", REPORT_TIMEOUT, async || {
        let stat = mesh.cluster.cli(&["stat", "-A", "-o", "json"]).await?;
        ensure!(stat.stdout.contains("shop/opaque"), "{stat:?}");
        Ok(())
    })
    .await?;
    Ok(mesh)
}

async fn json_keys(mesh: &Mesh) -> anyhow::Result<Lines> {
    let change = mesh.cluster.path().join("change.json");
    std::fs::write(&change, mesh::policy("rpc", &json!({"timeout": "5s"})))?;
    let (mut lines, mut token) = (Lines::new(), String::new());
    for command in COMMANDS {
        if *command == "rollout" {
            start_rollout(&mesh.cluster, &change).await?;
        }
        let replace = |word: &str| match word {
            "ADMIN" => mesh.caller.admin.to_string(),
            "BACKUP" => mesh.cluster.path().join("backup").display().to_string(),
            "CHANGE" => change.display().to_string(),
            "OBJECTS" => fixture("objects.yaml").display().to_string(),
            "TOKEN" => token.clone(),
            other => other.to_owned(),
        };
        let words: Vec<String> = command.split(' ').chain(["-ojson"]).map(replace).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let output = mesh.cluster.cli(&words).await?;
        lines.insert(format!("{command}: exits {}", output.code.unwrap_or(-1)));
        for value in serde_json::Deserializer::from_str(&output.stdout).into_iter::<Value>() {
            let mut value = value.with_context(|| format!("{command}: {}", output.stdout))?;
            if command.starts_with("token create") {
                token = value["id"].as_str().unwrap_or_default().to_owned();
            }
            strip_xds_resources(&mut value);
            add_key_paths(&mut lines, &format!("{command}: "), &value);
        }
    }
    Ok(lines)
}

/// Leaves a rollout at its first stage, which no command does.
async fn start_rollout(cluster: &Cluster, file: &Path) -> anyhow::Result<()> {
    let request = StageRequest {
        documents: vec![Document {
            file: file.display().to_string(),
            text: std::fs::read_to_string(file)?,
        }],
        share: 50,
        client: maille_tests::cluster::new_writer_id(),
        sequence: 1,
        ..Default::default()
    };
    cluster.any_admin().await?.stage(request).await?;
    Ok(())
}

/// Empties embedded xDS messages. Their keys depend on the translation, and `protocols` covers
/// their fields.
fn strip_xds_resources(value: &mut Value) {
    match value {
        Value::Object(keys) => {
            for (key, inner) in keys {
                if matches!(key.as_str(), "resource" | "before" | "after") {
                    *inner = Value::Null;
                }
                strip_xds_resources(inner);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(strip_xds_resources),
        _ => {}
    }
}

/// Has a client reject an update, so that the counter of NACKs is exposed too.
async fn add_controller_metrics(lines: &mut Lines, cluster: &Cluster) -> anyhow::Result<()> {
    let _client = Fleet::start(cluster, NAMESPACE, 1, "out/app.shop:80", "rejected").await?;
    let rules = json!([{"name": "rejected", "backendRefs": [{"name": "app", "port": 80}]}]);
    cluster.apply(&mesh::route("app", &rules)).await?;
    wait::until("the NACK is counted", REPORT_TIMEOUT, async || {
        add_metrics(lines, cluster.controllers[0].address("health")).await?;
        ensure!(lines.iter().any(|line| line.contains("_nacks_")));
        Ok(())
    })
    .await
}

/// A controller registers these metrics even if its API server cannot be reached.
async fn add_kubernetes_metrics(lines: &mut Lines) -> anyhow::Result<()> {
    let kubeconfig = tempfile::NamedTempFile::new()?;
    let content = json!({
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": format!("http://{}", ports::free())}}],
        "users": [{"name": "test", "user": {}}],
    });
    std::fs::write(&kubeconfig, content.to_string())?;
    let mut cluster = Cluster::prepare(1, |config| {
        config["kubernetes"] = json!({"kubeconfig": kubeconfig.path()});
        config["webhook"] = json!({"listen": ports::free()});
        config["injection"] = json!({
            "proxyImage": "proxy", "initImage": "init", "controllers": ["c1:4700"],
            "resolvers": ["127.0.0.1"],
        });
    })
    .await?;
    cluster.start(0)?;
    let health = cluster.controllers[0].address("health");
    wait::until("the controller watches", REPORT_TIMEOUT, async || {
        add_metrics(lines, health).await?;
        ensure!(lines.iter().any(|line| line.contains("_kubernetes_")));
        Ok(())
    })
    .await
}

/// Adds each metric's type, and each label of its samples.
async fn add_metrics(lines: &mut Lines, address: SocketAddr) -> anyhow::Result<()> {
    for line in client::get(address, "/metrics").await?.body.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            lines.insert(name_and_type.to_owned());
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
            lines.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
        }
    }
    Ok(())
}
