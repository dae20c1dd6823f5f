//! Fleets of hosts: joining, leaving, maintenance, health, failover and DNS.

mod agents;
mod dns;
mod health;
mod joining;
mod maintenance;
mod primary;
mod scaling;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};

/// A lease lasts 15 s, and a host that has returned counts as renewing after another.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `maille` with whitespace-separated arguments, and returns its output. Fails if it does.
async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let output = cluster
        .cli(&Vec::from_iter(line.split_whitespace()))
        .await?;
    ensure!(output.code == Some(0), "maille {line}: {output:?}");
    Ok(output.stdout)
}

/// Runs `maille apply --wait`. Fails if it does, or takes over 20 s.
async fn apply_and_wait(cluster: &Cluster, yaml: &str) -> anyhow::Result<()> {
    let output = cluster
        .cli_with_file(&["apply", "--wait=20s"], yaml)
        .await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(())
}

async fn status(cluster: &Cluster, kind: &str, name: &str) -> anyhow::Result<Value> {
    let json = run(
        cluster,
        &format!("get {kind} {name} -n {NAMESPACE} -o json"),
    )
    .await?;
    Ok(serde_json::from_str::<Value>(&json)?["status"].take())
}

/// Waits until a Service's endpoints have these health states, in the order of their names.
async fn await_endpoints(
    cluster: &Cluster,
    service: &str,
    expected: &[&str],
) -> anyhow::Result<()> {
    let condition = format!("the endpoints of {service} are {expected:?}");
    wait::until_slow(&condition, TIMEOUT, async || {
        let status = status(cluster, "service", service).await?;
        let endpoints = status["endpoints"].as_array().into_iter().flatten();
        ensure!(endpoints.map(|it| &it["health"]).eq(expected), "{status}");
        Ok(())
    })
    .await
}

/// Returns a `Workload` that sets labels.
fn labelled(name: &str, labels: &Value) -> String {
    let mut workload: Value = serde_json::from_str(&object("Workload", name, &json!({}))).unwrap();
    workload["metadata"]["labels"] = labels.clone();
    workload.to_string()
}

/// A reusable token for the service account `api` and the label `app=api`.
struct GroupToken {
    id: String,
    file: PathBuf,
}

impl GroupToken {
    async fn create(cluster: &Cluster, options: &str) -> anyhow::Result<Self> {
        let line = format!(
            "token create -n {NAMESPACE} --service-account api --reusable --label app=api -o json {options}"
        );
        let created: Value = serde_json::from_str(&run(cluster, &line).await?)?;
        let id = created["id"].as_str().unwrap().to_owned();
        let file = cluster.path().join(format!("token-{id}"));
        std::fs::write(&file, created["token"].as_str().unwrap())?;
        Ok(Self { id, file })
    }

    /// Prepares a sidecar that has this token, and no labels of its own.
    async fn prepare(
        &self,
        cluster: &Cluster,
        spec: SidecarSpec,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Sidecar> {
        Sidecar::prepare(cluster, spec, |config| {
            config["joinTokenFile"] = json!(self.file);
            config["workload"]["labels"] = json!({});
            customize(config);
        })
        .await
    }
}
