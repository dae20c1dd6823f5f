//! Fewer controllers, and more again. Kubernetes ends all that are too many at once, and has the one that stays start anew, too.

use anyhow::{Context, ensure};
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::{Value, json};

use crate::install::{SETTLE_LIMIT, SYSTEM, furnish, install, rolled, values};

/// Of people, not of Kubernetes: what is written there is agreed on by controllers alone.
const DESK: &str = "desk";

/// Waits until the cluster consists of so many controllers, and all of them vote.
async fn voters(cluster: &Kubernetes, count: usize) -> anyhow::Result<()> {
    let what = format!("{count} controllers vote");
    wait::patiently(&what, SETTLE_LIMIT, async || {
        let members = cluster.maille(&["members", "-o", "json"]).await?;
        let members: Vec<Value> = serde_json::from_str(&members)?;
        let votes = |one: &Value| one["role"] != "learner" && one["reachable"] == true;
        let has_leader = members.iter().any(|one| one["role"] == "leader");
        let are_all = members.len() == count && members.iter().all(votes);
        ensure!(has_leader && are_all, "{members:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Has the controllers agree on a service.
async fn write(cluster: &Kubernetes, name: &str) -> anyhow::Result<()> {
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": DESK},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80}]},
    });
    let file = cluster.directory().join("service.json");
    std::fs::write(&file, service.to_string())?;
    let file = file.to_string_lossy();
    cluster.maille(&["apply", "-f", &file]).await.map(drop)
}

/// What they have agreed on.
async fn written(cluster: &Kubernetes) -> anyhow::Result<Vec<String>> {
    let told = cluster.maille(&["get", "services", "-n", DESK, "-o", "json"]);
    let told: Value = serde_json::from_str(&told.await?)?;
    let items = told["items"].as_array().context("there are items")?.iter();
    let names = items.map(|item| Some(item["metadata"]["name"].as_str()?.to_owned()));
    names.collect::<Option<_>>().context("each has a name")
}

#[test]
fn nothing_is_lost_with_controllers_that_go_for_good() -> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        furnish(cluster).await?;
        cluster.load_product().await?;
        let file = cluster.directory().join("values.json");
        std::fs::write(&file, values(json!({"replicas": 5})).to_string())?;
        let file = format!("--values={}", file.display());
        let install = cluster.maille(&["install", &file]).await?;
        cluster.apply(&install).await?;
        rolled(cluster).await?;
        cluster.maille(&["check"]).await?;
        voters(cluster, 5).await?;
        write(cluster, "five").await?;

        // Those that come back find the data of the members that they were.
        for (replicas, name) in [(1, "one"), (3, "three")] {
            let set = format!("--set=replicas={replicas}");
            let upgrade = cluster.maille(&["upgrade", &set]).await?;
            cluster.apply(&upgrade).await?;
            rolled(cluster).await?;
            voters(cluster, replicas).await?;
            write(cluster, name).await?;
        }

        // And without a word to the one that stays.
        let scale = "scale statefulset/maille-controller --replicas=1";
        let scale = ["-n", SYSTEM].into_iter().chain(scale.split(' '));
        cluster.kubectl(&scale.collect::<Vec<_>>()).await?;
        voters(cluster, 1).await?;
        write(cluster, "alone").await?;
        let written = written(cluster).await?;
        ensure!(
            written == ["alone", "five", "one", "three"],
            "{written:?} are left"
        );
        Ok(())
    })
}

/// As `docs/guides/backup-and-restore.md` has it.
#[test]
fn the_mesh_goes_on_from_the_one_volume_that_is_left() -> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        furnish(cluster).await?;
        cluster.load_product().await?;
        install(cluster, json!({})).await?;
        voters(cluster, 3).await?;
        write(cluster, "before").await?;

        let system = async |command: &str| {
            let all = ["-n", SYSTEM].into_iter().chain(command.split(' '));
            cluster.kubectl(&all.collect::<Vec<_>>()).await
        };
        let container = "/spec/template/spec/containers/0";
        let idle = json!([
            {"op": "replace", "path": format!("{container}/args"), "value": ["idle"]},
            {"op": "remove", "path": format!("{container}/livenessProbe")},
        ]);
        system(&format!(
            "patch statefulset maille-controller --type=json -p {idle}"
        ))
        .await?;
        let restart = "delete pod -l app.kubernetes.io/name=maille-controller";
        system(restart).await?;
        let recover = "exec maille-controller-0 -c controller -- maille-controller recover --config=/etc/maille/controller.yaml";
        let plan = wait::patiently("the first runs idle", SETTLE_LIMIT, async || {
            system(recover).await
        });
        let plan = plan.await?;
        ensure!(plan.contains("maille-controller-2 ("), "{plan}");
        system(&format!("{recover} --yes")).await?;
        for lost in [1, 2] {
            let volume = format!("volumes/data-maille-controller-{lost}/controller");
            std::fs::remove_dir_all(cluster.directory().join(volume))?;
        }
        system("rollout undo statefulset/maille-controller").await?;
        system(restart).await?;
        rolled(cluster).await?;
        voters(cluster, 3).await?;
        write(cluster, "later").await?;
        let written = written(cluster).await?;
        ensure!(written == ["before", "later"], "{written:?} are left");
        Ok(())
    })
}
