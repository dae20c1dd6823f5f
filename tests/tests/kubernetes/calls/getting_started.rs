//! What a newcomer types: check, install by the command line or by Helm, mark, restart. From then on every call goes over mutual TLS, no program has
//! changed, and a policy says who may call.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::kubernetes::{Kubernetes, caller, placed, server};
use maille_tests::wait;
use serde_json::{Value, json};

use crate::cli::labelled;
use crate::install::{SYSTEM, install, members, rolled};

const SHOP: &str = "shop";
/// Nobody marks it.
const DESK: &str = "desk";
const SETTLE_LIMIT: Duration = Duration::from_secs(90);
/// The laboratory's images are not pulled, and it has no volumes to give.
const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true";
/// What all controllers keep their things in, each in a folder.
const CLAIM: &str = "controllers";
/// So many answers more show that calls go on.
const SOME: u64 = 20;

/// How a caller is seen that has no sidecar, or whose server has none.
pub(crate) const NOBODY: &str = "-";

pub(crate) fn identity(namespace: &str, account: &str) -> String {
    format!("spiffe://cluster.local/ns/{namespace}/sa/{account}")
}

/// Waits until a caller has more than so many answers from servers that saw this identity; answers what it has counted by then.
pub(crate) async fn answered(
    cluster: &Kubernetes,
    [namespace, caller]: [&str; 2],
    identity: &str,
    so_many: u64,
) -> anyhow::Result<Value> {
    let what = format!("{caller} is answered as {identity}");
    wait::patiently(&what, SETTLE_LIMIT, async || {
        let tally = cluster.counted(namespace, caller).await?;
        let answers = tally["identities"][identity].as_u64().unwrap_or_default();
        ensure!(answers > so_many, "{answers} answers of {tally}");
        Ok(tally)
    })
    .await
}

/// A server and its caller, from before there is a mesh.
async fn open_shop(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.kubectl(&["create", "namespace", SHOP]).await?;
    let mut shop = server("api", 2);
    // Its pods from before the mesh wait for Kubernetes' own routing before they end, as any that is to lose no request without one.
    shop[1]["spec"]["template"]["spec"]["containers"][0]["lifecycle"] =
        json!({"preStop": {"sleep": {"seconds": 5}}});
    shop.extend(caller("web", "api.shop:80", 20.0, false));
    cluster.apply_in(SHOP, shop).await?;
    cluster.rolled_out(SHOP, "deployment/api").await?;
    let seen = answered(cluster, [SHOP, "web"], NOBODY, 0).await;
    seen.map(drop)
}

/// Marks the namespace, by `label` or `annotate`, and restarts what is there.
async fn mesh_shop(cluster: &Kubernetes, mark: &str) -> anyhow::Result<()> {
    let begun = Instant::now();
    cluster
        .kubectl(&[mark, "namespace", SHOP, "maille.dev/inject=enabled"])
        .await?;
    // A label counts at once, an annotation when the controllers have written the label for it.
    if mark == "annotate" {
        labelled(cluster, SHOP).await?;
    }
    cluster
        .kubectl(&["-n", SHOP, "rollout", "restart", "deployment"])
        .await?;
    let tally = answered(cluster, [SHOP, "web"], &identity(SHOP, "web"), 0).await?;
    eprintln!(
        "from the mark to the first call over mutual TLS: {:.1} s",
        begun.elapsed().as_secs_f64()
    );
    ensure!(tally["failed"] == 0, "{tally}");
    for workload in ["deployment/api", "deployment/web"] {
        cluster.rolled_out(SHOP, workload).await?;
    }
    cluster.maille(&["check", "--proxy"]).await.map(drop)
}

/// The shop's own caller goes on as if nothing had happened.
async fn nothing_is_missed(cluster: &Kubernetes) -> anyhow::Result<()> {
    let (web, identity) = ([SHOP, "web"], identity(SHOP, "web"));
    let before = answered(cluster, web, &identity, 0).await?;
    let before = before["identities"][&identity].as_u64();
    let before = before.context("answers are counted")?;
    let tally = answered(cluster, web, &identity, before + SOME).await?;
    ensure!(tally["failed"] == 0 && tally["refused"] == 0, "{tally}");
    Ok(())
}

/// A caller that has its sidecar from its file, not by a mark.
async fn visit(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.kubectl(&["create", "namespace", DESK]).await?;
    let file = cluster.directory().join("guest.json");
    let guest = placed(DESK, caller("guest", "api.shop:80", 20.0, false));
    std::fs::write(&file, guest.to_string())?;
    let file = file.to_string_lossy();
    let injected = cluster.maille(&["inject", "--manual", &file]).await?;
    cluster.apply(&injected).await?;
    let seen = answered(cluster, [DESK, "guest"], &identity(DESK, "guest"), 0).await;
    seen.map(drop)
}

/// Lets nobody but `web` call the shop's server. A policy that cannot be read is refused before it is there.
async fn close_to_guests(cluster: &Kubernetes) -> anyhow::Result<()> {
    let only = |identity: &str| {
        let rule = json!({"from": [{"identities": [identity]}]});
        vec![json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "AuthorizationPolicy", "metadata": {"name": "api"},
            "spec": {"targetRef": {"name": "api"}, "rules": [rule]},
        })]
    };
    let refusal = cluster.apply_in(SHOP, only("web")).await.err();
    let refusal = refusal.context("nobody is called `web`")?.to_string();
    let field = "spec.rules[0].from[0].identities[0]: `web` is not a valid SPIFFE ID";
    ensure!(refusal.contains(field), "{refusal}");

    cluster.apply_in(SHOP, only(&identity(SHOP, "web"))).await?;
    wait::patiently("the guest is refused", SETTLE_LIMIT, async || {
        let tally = cluster.counted(DESK, "guest").await?;
        let refused = tally["refused"].as_u64().unwrap_or_default();
        ensure!(refused > SOME, "{tally}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    nothing_is_missed(cluster).await
}

/// A controller that has lost everything is filled by the others, to whom it is a new one.
async fn lose_a_controller(cluster: &Kubernetes) -> anyhow::Result<()> {
    let lost = "maille-controller-2";
    let founded = members(cluster).await?;
    cluster
        .kubectl(&["-n", SYSTEM, "delete", "pod", lost])
        .await?;
    rolled(cluster).await?;
    let now = members(cluster).await?;
    ensure!(now.keys().eq(founded.keys()), "{now:?}");
    let changed = now.iter().filter(|(name, id)| founded[*name] != **id);
    let changed: Vec<_> = changed.map(|(name, _)| name.as_str()).collect();
    ensure!(changed == [lost], "{founded:?} became {now:?}");
    nothing_is_missed(cluster).await
}

#[test]
fn a_newcomer_has_mutual_tls_after_five_commands() -> anyhow::Result<()> {
    Kubernetes::with(async |cluster| {
        cluster.load_product().await?;
        open_shop(cluster).await?;
        cluster.maille(&["check", "--pre"]).await?;
        let manifests = cluster.maille(&["install", VALUES]).await?;
        cluster.apply(&manifests).await?;
        cluster.maille(&["check"]).await?;
        mesh_shop(cluster, "label").await?;
        visit(cluster).await?;
        close_to_guests(cluster).await?;
        // There are no volumes.
        lose_a_controller(cluster).await
    })
}

#[test]
fn by_helm_it_is_the_same_and_outlives_all_controllers_on_a_claim_that_was_there()
-> anyhow::Result<()> {
    Kubernetes::with(async |cluster| {
        cluster.load_product().await?;
        open_shop(cluster).await?;
        cluster.kubectl(&["create", "namespace", SYSTEM]).await?;
        cluster.provide(SYSTEM, &[CLAIM]).await?;
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": CLAIM},
            "spec": {
                "storageClassName": "", "accessModes": ["ReadWriteMany"],
                "resources": {"requests": {"storage": "1Gi"}},
            },
        });
        cluster.apply_in(SYSTEM, vec![claim]).await?;
        let values = json!({"trustDomain": "cluster.local", "storage": {"existingClaim": CLAIM}});
        install(cluster, values).await?;
        cluster.maille(&["check"]).await?;
        mesh_shop(cluster, "annotate").await?;

        let founded = members(cluster).await?;
        let name = "app.kubernetes.io/name=maille-controller";
        let all = ["-n", SYSTEM, "delete", "pod", "-l", name];
        cluster.kubectl(&all).await?;
        rolled(cluster).await?;
        let now = members(cluster).await?;
        ensure!(now == founded, "{founded:?} became {now:?}");
        nothing_is_missed(cluster).await
    })
}
