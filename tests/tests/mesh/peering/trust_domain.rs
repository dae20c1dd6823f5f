//! A running mesh changes its trust domain, with its policies in force throughout.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{Mesh, NAMESPACE, object, send_line, service};
use maille_tests::sidecar::{SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::json;

use super::{Site, TIMEOUT, await_status, stop};

const DEFAULT: &str = "cluster.local";
const CALLER: &str = "spiffe://cluster.local/ns/shop/sa/caller";

/// Starts a mesh whose policies name the caller: `web` allows only it, and `vault` denies it.
/// Returns the caller's listener for `vault` too.
async fn guarded_site(kind: SidecarKind) -> anyhow::Result<(Site, SocketAddr)> {
    let cluster =
        Cluster::bootstrap_in(DEFAULT, 1, |it| it["loadReportSeconds"] = json!(1)).await?;
    let mesh = Mesh::start_on(cluster, [kind; 2], "http", &["web", "vault"]).await?;
    let (site, vault) = (Site::around(mesh, 0).await?, ports::free());
    let policy = |name: &str, action: &str| {
        let rules = json!([{"from": [{"identities": [CALLER], "namespaces": [NAMESPACE]}]}]);
        let spec = json!({"targetRef": {"name": name}, "action": action, "rules": rules});
        object("AuthorizationPolicy", name, &spec)
    };
    site.apply(&[
        service("vault", "vault", "http").to_string(),
        site.caller(&[json!({"listen": vault, "service": {"name": "vault", "port": 80}})]),
        policy("web", "Allow"),
        policy("vault", "Deny"),
    ])
    .await?;
    await_status(site.service, 200).await?;
    await_status(vault, 403).await?;
    Ok((site, vault))
}

/// Calls both Services in turn, until one gives another response than the policies require.
async fn call_until_failure(web: SocketAddr, vault: SocketAddr) -> anyhow::Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    loop {
        ticks.tick().await;
        for (listen, status) in [(web, 200), (vault, 403)] {
            let response = send_line(listen, "POST /").await?;
            ensure!(response.status == status, "{response:?}");
        }
    }
}

/// Waits until the server sees an identity, and checks that the other Service still denies it.
/// Envoy keeps its connections, so each attempt needs one more than the last.
async fn await_identity(web: SocketAddr, vault: SocketAddr, identity: &str) -> anyhow::Result<()> {
    let mut count = 4;
    wait::until("the server sees the new identity", TIMEOUT, async || {
        count += 1;
        let burst = |listen| try_join_all((0..count).map(move |_| send_line(listen, "GET /")));
        let echoes = format!("{:?}", burst(web).await?);
        ensure!(echoes.contains(identity), echoes);
        let denied = burst(vault).await?;
        assert!(denied.iter().all(|it| it.status == 403), "{denied:?}");
        Ok(())
    })
    .await
}

/// Changes the trust domain under load.
async fn change(site: &Site, vault: SocketAddr, name: &str) -> anyhow::Result<()> {
    let step = async {
        site.run(&format!("ca change-trust-domain {name}")).await?;
        await_identity(site.service, vault, &CALLER.replace(DEFAULT, name)).await
    };
    tokio::select! {
        result = step => result,
        failure = call_until_failure(site.service, vault) => failure,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_default_installations_change_their_names_and_peer() -> anyhow::Result<()> {
    let (west, east) =
        tokio::try_join!(guarded_site(SidecarKind::Native), Site::small(DEFAULT, 0))?;
    let (mut west, vault) = west;
    let refused = async |west: &Site| {
        let accepted = west.accept(&east.invite().await?).await;
        anyhow::Ok(accepted.err().context("they peered")?.to_string())
    };
    ensure!(refused(&west).await?.contains("change-trust-domain"));

    change(&west, vault, "west.test").await?;
    west.await_text("edges -n shop -o json", "west.test/ns/shop/sa/web")
        .await?;
    // The policies of `west` would admit the other mesh's `caller`.
    ensure!(refused(&west).await?.contains("another name"));
    east.run("ca change-trust-domain east.test").await?;
    west.accept(&east.invite().await?).await?;
    east.export().await?;
    west.listen_for_import().await?;
    await_status(west.import, 200).await?;
    ensure!(east.served() > 0);
    let again = west.run("ca change-trust-domain other.test").await;
    ensure!(again.is_err_and(|error| error.to_string().contains("`east.test`")));

    // A new workload joins, and everything restarts with its configuration unchanged.
    let late = SidecarSpec::server(NAMESPACE, "late", "http", ports::free());
    west.mesh.add_server(late).await?;
    west.await_text(
        "get workloads late -n shop -o json",
        "west.test/ns/shop/sa/late",
    )
    .await?;
    west.mesh.cluster.kill(0).await?;
    stop(&mut west.mesh.caller).await?;
    west.mesh.caller.restart().await?;
    await_status(west.service, 200).await?;
    west.mesh.cluster.start(0)?;
    west.mesh.cluster.ready().await?;
    west.await_text("ca roots -o json", "\"west.test\"").await?;

    west.run(&format!("ca revoke {CALLER} --reason test"))
        .await?;
    wait::until("the caller is rejected", TIMEOUT, async || {
        let response = send_line(west.service, "GET /").await?;
        ensure!(response.status >= 500, "{response:?}");
        Ok(())
    })
    .await?;
    west.run("ca unrevoke spiffe://west.test/ns/shop/sa/caller")
        .await?;
    await_status(west.service, 200).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_waits_for_a_proxy_that_is_offline() -> anyhow::Result<()> {
    let mut site = Site::small(DEFAULT, 0).await?;
    await_status(site.service, 200).await?;
    // It leaves no registration behind, like a proxy that is partitioned for long.
    site.scale_to_zero().await?;
    let waited = site.run("ca change-trust-domain west.test --wait 1s").await;
    ensure!(waited.is_err_and(|error| error.to_string().contains("shop/web")));
    ensure!(site.json("ca roots").await?["trustDomain"] == DEFAULT);

    site.run("ca change-trust-domain west.test --force").await?;
    site.server().restart().await?;
    site.await_text("proxies -o json", "west.test/ns/shop/sa/web")
        .await?;
    await_status(site.service, 200).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_follows_a_change() -> anyhow::Result<()> {
    let (site, vault) = guarded_site(SidecarKind::Envoy).await?;
    change(&site, vault, "west.test").await
}
