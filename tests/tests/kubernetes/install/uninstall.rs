//! The uninstall guide costs no request, with policies, strict mTLS and a StatefulSet.

use anyhow::{Context, ensure};
use maille_tests::guide;
use maille_tests::kubernetes::{Kubernetes, caller, server};
use maille_tests::mesh::{NAMESPACE, object};
use serde_json::json;

use super::install_single;
use crate::calls::getting_started::{NO_IDENTITY, identity, wait_for_responses};

/// The namespace of a client that stays in the mesh until the server has left.
const DESK: &str = "desk";

#[test]
fn the_guide_costs_no_request() -> anyhow::Result<()> {
    Kubernetes::exclusive(async |cluster| {
        install_single(cluster, "").await?;
        deploy(cluster).await?;
        let steps = guide::blocks("guides/uninstall.md", "sh")?;
        let removal = steps
            .iter()
            .position(|step| step.contains("maille uninstall |"));
        let removal = removal.context("the guide does not remove the control plane")?;

        cluster.run_as_user(&steps[..removal].concat()).await?;
        check_no_failure(cluster, DESK).await?;
        cluster.kubectl(&["delete", "namespace", DESK]).await?;
        cluster.run_as_user(&steps[removal]).await?;
        check_no_failure(cluster, NAMESPACE).await
    })
}

/// Waits for more plaintext responses, and checks that the client has never had a failure.
async fn check_no_failure(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    let before = wait_for_responses(cluster, [namespace, "web"], NO_IDENTITY, 0).await?;
    let more = before["identities"][NO_IDENTITY].as_u64().unwrap_or(0) + 20;
    let counts = wait_for_responses(cluster, [namespace, "web"], NO_IDENTITY, more).await?;
    ensure!(
        counts["failed"] == 0 && counts["refused"] == 0,
        "{namespace}: {counts}"
    );
    Ok(())
}

async fn deploy(cluster: &Kubernetes) -> anyhow::Result<()> {
    for namespace in [NAMESPACE, DESK] {
        cluster.kubectl(&["create", "namespace", namespace]).await?;
        cluster
            .kubectl(&["label", "namespace", namespace, "maille.dev/inject=enabled"])
            .await?;
    }
    let mut db = server("db", 2);
    db[1]["kind"] = json!("StatefulSet");
    // Without a mesh, a terminating pod must wait for Kubernetes to stop routing to it.
    db[1]["spec"]["template"]["spec"]["containers"][0]["lifecycle"] =
        json!({"preStop": {"sleep": {"seconds": 5}}});
    cluster.apply_in(NAMESPACE, db).await?;

    let settings = json!({"mtls": {"mode": "Strict"}, "defaultAuthorization": "Deny"});
    cluster
        .apply(&object("MeshSettings", "default", &settings))
        .await?;
    let others =
        json!({"action": "Deny", "rules": [{"from": [{"notNamespaces": [NAMESPACE, DESK]}]}]});
    cluster
        .apply(&object("AuthorizationPolicy", "others", &others))
        .await?;
    for client in [NAMESPACE, DESK] {
        let allow =
            json!({"targetRef": {"name": "db"}, "rules": [{"from": [{"namespaces": [client]}]}]});
        cluster
            .apply(&object("AuthorizationPolicy", client, &allow))
            .await?;
    }
    cluster.await_rollout(NAMESPACE, "statefulset/db").await?;
    for client in [NAMESPACE, DESK] {
        cluster
            .apply_in(client, caller("web", "db.shop:80", 20.0, true))
            .await?;
        wait_for_responses(cluster, [client, "web"], &identity(client, "web"), 0).await?;
    }
    Ok(())
}
