//! A Prometheus process on loopback that scrapes a test's mesh.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::mesh::Mesh;
use maille_tests::process::Process;
use maille_tests::{client, ports, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Prometheus waits five seconds before it uses its targets.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The namespace in which the chart is installed by default.
const SYSTEM: &str = "maille-system";

/// A running Prometheus. Dropping it stops the process.
pub(super) struct Prometheus {
    address: SocketAddr,
    process: Process,
    /// Declared last, so that it is dropped after the process.
    _directory: TempDir,
}

impl Prometheus {
    /// Starts Prometheus with a rule file, and waits until it has scraped every process of the
    /// mesh.
    pub(super) async fn start(mesh: &Mesh, rules: &Path) -> anyhow::Result<Prometheus> {
        let (directory, address) = (tempfile::tempdir()?, ports::free());
        let targets = targets(mesh);
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [rules],
            "scrape_configs": [{"job_name": "maille", "static_configs": targets}],
        });
        let home = directory.path();
        let config_file = home.join("prometheus.yaml");
        std::fs::write(&config_file, format!("{config:#}\n"))?;
        let arguments = [
            format!("--config.file={}", config_file.display()),
            format!("--storage.tsdb.path={}", home.join("data").display()),
            format!("--web.listen-address={address}"),
        ];
        let process = Process::start("prometheus", home, Path::new("prometheus"), &arguments)?;
        let prometheus = Prometheus {
            address,
            process,
            _directory: directory,
        };
        let scraped = wait::until_slow("every target is up", START_TIMEOUT, async || {
            let up = prometheus.query("up == 1").await?;
            ensure!(up.len() == targets.len(), "up: {up:?}");
            Ok::<_, anyhow::Error>(())
        })
        .await;
        scraped.with_context(|| prometheus.process.tail())?;
        Ok(prometheus)
    }

    /// Requests a path of the HTTP API, and returns the `data` of the response.
    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        let response = client::get(self.address, path).await?;
        ensure!(response.status == 200, "{}", response.body);
        let mut body: Value = serde_json::from_str(&response.body)?;
        Ok(body["data"].take())
    }

    /// Runs an instant query, and returns its series. Fails if the query is invalid.
    pub(super) async fn query(&self, expression: &str) -> anyhow::Result<Vec<Value>> {
        let escapes = expression.bytes().map(|byte| format!("%{byte:02X}"));
        let path = format!("/api/v1/query?query={}", escapes.collect::<String>());
        let data = self.get(&path).await;
        let mut data = data.with_context(|| expression.to_owned())?;
        Ok(serde_json::from_value(data["result"].take())?)
    }
}

/// Lists the mesh's processes, with the labels that the chart's PodMonitors would give them.
fn targets(mesh: &Mesh) -> Vec<Value> {
    let mut targets = Vec::new();
    for controller in &mesh.cluster.controllers {
        let labels = json!({
            "job": format!("{SYSTEM}/maille-controller"), "namespace": SYSTEM,
            "pod": controller.name, "container": "controller", "endpoint": "health",
        });
        targets.push(json!({"targets": [controller.address("health")], "labels": labels}));
    }
    let servers = mesh.servers.values().map(|server| &server.sidecar);
    for sidecar in servers.chain([&mesh.caller]) {
        let labels = json!({
            "job": format!("{SYSTEM}/maille-proxy"), "namespace": sidecar.plan.namespace,
            "pod": sidecar.plan.name, "container": "maille-proxy", "endpoint": "maille-metrics",
        });
        targets.push(json!({"targets": [sidecar.metrics], "labels": labels}));
    }
    targets
}
