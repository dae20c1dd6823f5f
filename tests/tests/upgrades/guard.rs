//! The guard that 0.4.0 installed by default blocks nothing after an upgrade, unless it was asked
//! for.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::{Binaries, Release, repository};
use maille_tests::kubernetes::Kubernetes;
use maille_tests::mesh::object_in;
use maille_tests::wait;
use serde_json::{Value, json};

use crate::rollback::kubernetes::load_images;

const RELEASE: Release = Release::V0_4_0;
const SYSTEM: &str = "maille-system";
const TIMEOUT: Duration = Duration::from_secs(60);
const STOP: &str = "kubectl -n maille-system scale statefulset maille-controller --replicas=0
    kubectl -n maille-system wait --for=delete pod/maille-controller-0 --timeout=120s";

#[derive(Clone, Copy)]
enum Tool {
    Cli,
    Helm,
}

impl Tool {
    /// Runs `install` or `upgrade` with the CLI or the charts of one version.
    async fn run(
        self,
        cluster: &Kubernetes,
        action: &str,
        (source, binaries): (PathBuf, &Binaries),
        values: &Value,
    ) -> anyhow::Result<()> {
        load_images(cluster, source.clone(), binaries).await?;
        let maille = binaries.cli().display().to_string();
        match self {
            Tool::Cli => {
                let flags = if action == "install" {
                    "--values=values.json"
                } else {
                    ""
                };
                let script = format!(
                    "echo '{values}' >values.json; {maille} {action} {flags} | kubectl apply -f -"
                );
                cluster.run_as_user(&script).await?;
            }
            Tool::Helm => {
                for (name, values) in [("maille-crds", &json!({})), ("maille", values)] {
                    let release = json!({
                        "chart": source.join("charts").join(name), "name": name, "values": values,
                        "namespace": SYSTEM, "config_namespace": SYSTEM,
                    });
                    cluster.helm(action, release).await?;
                }
            }
        }
        cluster
            .run_as_user(&format!("{maille} check"))
            .await
            .map(drop)
    }
}

async fn await_guard(cluster: &Kubernetes, webhooks: usize) -> anyhow::Result<()> {
    let names = "-ojsonpath={.items[*].webhooks[*].name}";
    wait::until_slow("the leader has updated the guard", TIMEOUT, async || {
        let names = cluster
            .kubectl(&["get", "validatingwebhookconfigurations", names])
            .await?;
        ensure!(names.matches(".guard.").count() == webhooks, "{names}");
        Ok(())
    })
    .await
}

fn check_upgrade(tool: Tool, is_explicit: bool) -> anyhow::Result<()> {
    let mut values =
        json!({"replicas": 1, "image": {"pullPolicy": "Never"}, "storage": {"class": "-"}});
    if is_explicit {
        values["protectionFailurePolicy"] = json!("Fail");
    }
    Kubernetes::shared(async |cluster| {
        cluster.kubectl(&["create", "namespace", SYSTEM]).await?;
        cluster
            .create_volumes(SYSTEM, &["data-maille-controller-0"])
            .await?;
        let old = (RELEASE.source(""), &Binaries::released(RELEASE));
        tool.run(cluster, "install", old, &values).await?;
        cluster
            .run_as_user("kubectl create service clusterip db --tcp=80")
            .await?;
        let policy = json!({"targetRef": {"name": "db"}, "rules": [{}]});
        cluster
            .apply(&object_in("default", "AuthorizationPolicy", "db", &policy))
            .await?;
        await_guard(cluster, 5).await?;

        tool.run(
            cluster,
            "upgrade",
            (repository(""), Binaries::get()),
            &values,
        )
        .await?;
        await_guard(cluster, is_explicit.into()).await?;
        cluster.run_as_user(STOP).await?;
        cluster
            .run_as_user("kubectl label service db harmless=true")
            .await?;
        match cluster
            .run_as_user("kubectl set selector service db role=primary")
            .await
        {
            Ok(_) => ensure!(!is_explicit, "the guard has admitted the edit"),
            Err(error) => ensure!(is_explicit && error.to_string().contains(".guard."), error),
        }
        Ok(())
    })
}

#[test]
fn the_cli_drops_the_default_guard() -> anyhow::Result<()> {
    check_upgrade(Tool::Cli, false)
}

#[test]
fn helm_drops_the_default_guard() -> anyhow::Result<()> {
    check_upgrade(Tool::Helm, false)
}

#[test]
fn the_cli_keeps_an_explicit_guard() -> anyhow::Result<()> {
    check_upgrade(Tool::Cli, true)
}

#[test]
fn helm_keeps_an_explicit_guard() -> anyhow::Result<()> {
    check_upgrade(Tool::Helm, true)
}
