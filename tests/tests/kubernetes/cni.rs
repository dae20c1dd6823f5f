//! Nodes redirect: a namespace that allows no privilege at all is in the mesh like any other, and a network without the plugin is what it was.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::kubernetes::{Kubernetes, caller, program, server, server_pod};
use maille_tests::wait;
use serde_json::{Value, json};

use crate::calls::getting_started::{NOBODY, answered, identity};

const SHOP: &str = "shop";
/// Nobody marks it.
const DESK: &str = "desk";
const CNI: &str = "maille-cni";
const LIMIT: Duration = Duration::from_secs(120);

/// The configuration of the pods' network.
fn network(cluster: &Kubernetes) -> PathBuf {
    cluster
        .directory()
        .join("configuration/cni/10-pod.conflist")
}

/// Has a pod ask for no more than the strictest level of pod security allows.
fn confine(pod: &mut Value) {
    pod["spec"]["containers"][0]["securityContext"] = json!({
        "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
        "runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"},
    });
}

fn confine_deployments(objects: &mut [Value]) {
    let deployments = objects.iter_mut();
    for one in deployments.filter(|one| one["kind"] == "Deployment") {
        confine(&mut one["spec"]["template"]);
    }
}

/// A marked namespace that takes only what the strictest level of pod security allows.
async fn open_shop(cluster: &Kubernetes) -> anyhow::Result<()> {
    let labels =
        json!({"maille.dev/inject": "enabled", "pod-security.kubernetes.io/enforce": "restricted"});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": SHOP, "labels": labels}});
    cluster.apply(&namespace.to_string()).await?;
    let mut shop = server("api", 1);
    shop.extend(caller("web", "api.shop:80", 20.0, false));
    confine_deployments(&mut shop);
    cluster.apply_in(SHOP, shop).await?;
    for workload in ["deployment/api", "deployment/web"] {
        cluster.rolled_out(SHOP, workload).await?;
    }
    let seen = answered(cluster, [SHOP, "web"], &identity(SHOP, "web"), 0).await;
    seen.map(drop)
}

/// The pod of this label.
async fn pod(cluster: &Kubernetes, namespace: &str, app: &str) -> anyhow::Result<Value> {
    let app = format!("app={app}");
    let asked = ["-n", namespace, "get", "pods", "-l", &app, "-o", "json"];
    let pods: Value = serde_json::from_str(&cluster.kubectl(&asked).await?)?;
    Ok(pods["items"][0].clone())
}

/// What redirects in the network of a deployment's pod.
async fn rules(cluster: &Kubernetes, namespace: &str, app: &str) -> anyhow::Result<String> {
    let pod = pod(cluster, namespace, app).await?;
    // By its whole name, which no other cluster's pod has.
    let name = pod["metadata"]["name"].as_str();
    let pid = program(name.context("there is a pod")?, "maille")?;
    let target = format!("--target={}", pid.as_raw_nonzero());
    let save = ["--net", &target, "iptables-save", "-t", "nat"];
    let saved = cluster.on_node(Path::new("nsenter"), &save).await?;
    ensure!(saved.code == Some(0), "{}", saved.err);
    Ok(saved.out)
}

/// Whoever is not in the mesh keeps the network that the pod would have had.
async fn leave_others_alone(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.kubectl(&["create", "namespace", DESK]).await?;
    let guest = caller("guest", "api.shop:80", 20.0, false);
    cluster.apply_in(DESK, guest).await?;
    answered(cluster, [DESK, "guest"], NOBODY, 0).await?;
    let (meshed, other) = (
        rules(cluster, SHOP, "web").await?,
        rules(cluster, DESK, "guest").await?,
    );
    ensure!(meshed.contains("MAILLE_INBOUND"), "{meshed}");
    ensure!(!other.contains("MAILLE"), "{other}");
    Ok(())
}

/// A pod whose network was made without the plugin never gets as far as its application, and its status says what to do.
async fn refuse_the_unredirected(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut late = server_pod("late");
    confine(&mut late);
    cluster.apply_in(SHOP, vec![late]).await?;
    wait::patiently("the pod says why it does not start", LIMIT, async || {
        let status = pod(cluster, SHOP, "late").await?["status"].take();
        let init = &status["initContainerStatuses"][0];
        let ends = ["state", "lastState"].map(|when| &init[when]["terminated"]["message"]);
        let mut said = ends.iter().filter_map(|text| text.as_str());
        let is_told = said.any(|text| text.contains("delete the pod"));
        ensure!(is_told, "{status}");
        let application = &status["containerStatuses"][0]["state"];
        let waits = application["waiting"]["reason"] == "PodInitializing";
        ensure!(waits, "{application}");
        anyhow::Ok(())
    })
    .await
}

/// The same of a pod that somebody makes anew: it makes room until there is one that is redirected.
async fn replace_the_unredirected(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut hasty = server("hasty", 1);
    confine_deployments(&mut hasty);
    cluster.apply_in(SHOP, hasty).await?;
    wait::patiently("a pod is evicted", LIMIT, async || {
        let asked = ["-n", SHOP, "get", "events", "--field-selector"];
        let asked = [&asked[..], &["reason=NotRedirected", "-o", "name"]].concat();
        let events = cluster.kubectl(&asked).await?;
        ensure!(events.contains("hasty"), "{events}");
        anyhow::Ok(())
    })
    .await?;
    cluster.install_cni(false).await?;
    cluster.rolled_out(SHOP, "deployment/hasty").await
}

#[test]
fn without_any_privilege_pods_are_in_the_mesh_where_their_nodes_redirect() -> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        cluster.load_product().await?;
        let network = network(cluster);
        let before = std::fs::read_to_string(&network)?;
        cluster.install_cni(false).await?;
        let set = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,cni.enabled=true";
        let manifests = cluster.maille(&["install", set]).await?;
        cluster.apply(&manifests).await?;
        cluster.maille(&["check"]).await?;
        open_shop(cluster).await?;
        // What looks whether the pod is redirected lets nothing start before.
        let web = pod(cluster, SHOP, "web").await?;
        let inits = web["spec"]["initContainers"].as_array();
        let names: Vec<_> = inits
            .into_iter()
            .flatten()
            .map(|one| &one["name"])
            .collect();
        ensure!(names == ["maille-init", "maille-proxy"], "{names:?}");
        leave_others_alone(cluster).await?;

        // Whoever brings the node its network knows nothing of the plugin.
        std::fs::write(&network, &before)?;
        wait::until("the plugin is put in again", LIMIT, async || {
            let now = std::fs::read_to_string(&network)?;
            ensure!(now.contains(CNI), "{now}");
            Ok::<_, anyhow::Error>(())
        })
        .await?;

        cluster.install_cni(true).await?;
        let after = std::fs::read_to_string(&network)?;
        ensure!(after == before, "it was {before}, and is {after}");
        let told = cluster.maille(&["check"]).await.err();
        let told = told.context("no node redirects")?.to_string();
        ensure!(told.contains("the CNI plugin is not ready"), "{told}");
        let pods = ["-n", DESK, "delete", "pods", "--all"];
        cluster.kubectl(&pods).await?;
        cluster.rolled_out(DESK, "deployment/guest").await?;
        refuse_the_unredirected(cluster).await?;
        replace_the_unredirected(cluster).await
    })
}
