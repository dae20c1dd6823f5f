//! Machine-readable output of a running mesh: the keys and exit codes of `-o json`, and the names,
//! types and labels of metrics.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Release, repository};
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{self, NAMESPACE};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::{Value, json};
use xds_api::maille::v1::{Document, StageRequest};

use super::running_mesh::RunningMesh;
use super::{Lines, add_key_paths, check};

/// Covers any awaited event on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The command lines, in the order in which they run. Words in capitals are replaced.
const COMMANDS: &[&str] = &[
    "version",
    "check",
    "check --list",
    "status",
    "status --hashes",
    "members",
    "proxies",
    "proxies --config shop/caller",
    "stat -n shop",
    "stat workload -n shop",
    "edges -n shop",
    "routes -n shop",
    "routes -n shop --by-path",
    "authz -n shop",
    "authz suggest -n shop",
    "proxy --address ADMIN status",
    "proxy --address ADMIN config",
    "proxy --address GATEWAY status",
    "proxy --address GATEWAY config",
    "tap svc/guarded -n shop --denied --limit 1",
    "tap workload/caller -n shop --path /orders --limit 1",
    "top -n shop --duration 2s",
    "diff -f CHANGE",
    "why --from shop/caller http://app.shop/",
    "why --from shop/caller http://guarded.shop/admin --expect allow",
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
    "ca request",
    "ca rotate --abort",
    "ca change-trust-domain east.test",
    "ca change-trust-domain mesh.test",
    "ca rotate",
    "ca rotation",
    "peering manifest",
    "peering invite",
    "upgrade finalize",
    "migrate ingress -f INGRESS",
    "migrate linkerd -f LINKERD",
    "snapshot save BACKUP",
    "snapshot inspect BACKUP",
    "snapshot backup DIRECTORY",
    "bug-report REPORT --address ADMIN --config-dir DIRECTORY",
];
/// Command lines that run next, once with the objects of each release.
const OBJECT_COMMANDS: &[&str] = &[
    "apply -f OBJECTS",
    "get all -A",
    "peering list",
    "get service api -n shop",
    "get service absent",
    "apply -f BACKUP",
    "no-such-command",
];
const LINKERD: &str = "tests/tests/kubernetes/migration/linkerd.yaml";
/// An Ingress that is refused, and so has findings.
const INGRESS: &str = "{apiVersion: networking.k8s.io/v1, kind: Ingress, \
    metadata: {name: web, annotations: {nginx.ingress.kubernetes.io/auth-type: digest}}, \
    spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}}";

#[tokio::test(flavor = "multi_thread")]
async fn no_json_key_or_metric_is_gone() -> anyhow::Result<()> {
    let running = RunningMesh::start().await?;
    let mesh = &running.mesh;
    let mut metrics = Lines::new();
    add_metrics(&mut metrics, mesh.caller.metrics).await?;
    for server in mesh.servers.values() {
        add_metrics(&mut metrics, server.sidecar.metrics).await?;
    }
    add_metrics(&mut metrics, running.gateway.metrics).await?;
    let mut keys = json_keys(&running).await?;

    let agent = SidecarSpec::client(NAMESPACE, "agent").with_kind(SidecarKind::Grpc);
    let agent = Sidecar::start(&mesh.cluster, agent).await?;
    add_metrics(&mut metrics, agent.metrics).await?;
    add_controller_metrics(&mut metrics, &mesh.cluster).await?;
    add_rotation_keys(&mut keys, &mesh.cluster).await?;
    check("json", &keys)?;
    add_kubernetes_metrics(&mut metrics).await?;
    add_documented_metrics(&mut metrics)?;
    check("metrics", &metrics)
}

/// Adds the names in the reference, which also has those of features that this mesh does not use.
fn add_documented_metrics(lines: &mut Lines) -> anyhow::Result<()> {
    let reference = std::fs::read_to_string(repository("docs/reference/metrics.md"))?;
    let rows = reference
        .lines()
        .filter_map(|line| line.strip_prefix("| `maille_"));
    let names = rows.filter_map(|row| row.split_once('`'));
    lines.extend(names.map(|(name, _)| format!("maille_{name} is documented")));
    Ok(())
}

async fn json_keys(running: &RunningMesh) -> anyhow::Result<Lines> {
    let mesh = &running.mesh;
    let change = mesh.cluster.path().join("change.json");
    std::fs::write(&change, mesh::policy("rpc", &json!({"timeout": "5s"})))?;
    let ingress = mesh.cluster.path().join("ingress.yaml");
    std::fs::write(&ingress, INGRESS)?;
    let directory = tempfile::tempdir()?;
    let (mut lines, mut token) = (Lines::new(), String::new());
    let with =
        |commands: &'static [&str], release| commands.iter().map(move |line| (line, release));
    let with_objects = Release::ALL
        .into_iter()
        .flat_map(|release| with(OBJECT_COMMANDS, release));
    for (command, release) in with(COMMANDS, Release::LAST).chain(with_objects) {
        if *command == "rollout" {
            start_rollout(&mesh.cluster, &change).await?;
        }
        let replace = |word: &str| match word {
            "ADMIN" => mesh.caller.admin.to_string(),
            "BACKUP" => mesh.cluster.path().join("backup").display().to_string(),
            "CHANGE" => change.display().to_string(),
            "DIRECTORY" => directory.path().display().to_string(),
            "GATEWAY" => running.gateway.admin.to_string(),
            "INGRESS" => ingress.display().to_string(),
            "LINKERD" => repository(LINKERD).display().to_string(),
            "OBJECTS" => release.recording("objects.yaml").display().to_string(),
            "REPORT" => directory.path().join("report.tar.gz").display().to_string(),
            "TOKEN" => token.clone(),
            other => other.to_owned(),
        };
        let words: Vec<String> = command.split(' ').chain(["-ojson"]).map(replace).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let is_live = matches!(words[0], "tap" | "top");
        let output = tokio::select! {
            output = mesh.cluster.cli(&words) => output?,
            error = running.repeat_requests(), if is_live => return Err(error),
        };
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

/// Rotates the cluster's secrets, after which the test's own admin client no longer works.
async fn add_rotation_keys(lines: &mut Lines, cluster: &Cluster) -> anyhow::Result<()> {
    let output = cluster.cli(&["ca", "rotate-secrets", "-ojson"]).await?;
    ensure!(output.code == Some(0), "{output:?}");
    let value = serde_json::from_str(&output.stdout)?;
    add_key_paths(lines, "ca rotate-secrets: ", &value);
    Ok(())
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
    wait::until("the NACK is counted", TIMEOUT, async || {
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
    wait::until("the controller watches", TIMEOUT, async || {
        add_metrics(lines, health).await?;
        // The two components start one after the other.
        for component in ["_kubernetes_", "_injection_"] {
            ensure!(
                lines.iter().any(|line| line.contains(component)),
                "no {component}"
            );
        }
        Ok(())
    })
    .await
}

/// Adds each metric's type, and each label of its samples.
async fn add_metrics(lines: &mut Lines, address: SocketAddr) -> anyhow::Result<()> {
    // As Prometheus does.
    let request = "GET /metrics accept=application/openmetrics-text";
    for line in maille_tests::mesh::send_line(address, request)
        .await?
        .body
        .lines()
    {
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
