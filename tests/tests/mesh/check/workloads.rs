//! Services and proxies that need attention.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use maille_tests::check::Checker;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{Mesh, NAMESPACE, object, service};
use maille_tests::sidecar::SidecarKind;
use serde_json::{Value, json};
use xds_api::node::OLDEST_SERVED_LEVEL;

#[tokio::test(flavor = "multi_thread")]
async fn unhealthy_services_and_outdated_or_absent_proxies_are_reported() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    mesh.add_service("one", "one").await?;
    let check = Checker::for_hosts(&mesh.cluster);
    check.passes("services-healthy").await?;

    let typo = service("typo", "oen", "http").to_string();
    mesh.cluster.apply(&typo).await?;
    let words = ["shop/typo: a port has no healthy endpoint"];
    check.warns("services-healthy", &words).await?;
    check
        .with_args(&["-n", "bank"])
        .passes("services-healthy")
        .await?;

    let start_at = async |level| {
        Fleet::start_with_level(level, &mesh.cluster, NAMESPACE, [0], "out/one.shop:80", "").await
    };
    let refusal = start_at(OLDEST_SERVED_LEVEL - 1).await.err();
    let refusal = format!("{:#}", refusal.context("an outdated proxy is served")?);
    ensure!(refusal.contains("Upgrade it, restart its pod"), "{refusal}");
    let words = ["shop/fleet", "is older than", "docs/guides/upgrade.md"];
    check.fails("proxies-admitted", &words).await?;

    let _fleet = start_at(OLDEST_SERVED_LEVEL).await?;
    let level = format!("at feature level {OLDEST_SERVED_LEVEL}");
    let words = ["shop/fleet-0", &level];
    check.warns("proxies-read", &words).await?;

    // The application exits, and its sidecar's health check fails.
    let mut server = mesh
        .servers
        .remove("one")
        .context("the server is missing")?;
    drop(server.application);
    let words = ["shop/one, shop/typo:"];
    check.warns("services-healthy", &words).await?;

    let process = server.sidecar.process.take();
    process
        .context("the sidecar is not running")?
        .kill()
        .await?;
    let words = ["shop/one", "start it, or check its log"];
    check.fails("proxies-connected", &words).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_is_listed_once() -> anyhow::Result<()> {
    let mut mesh =
        Mesh::start_with_kinds([SidecarKind::Envoy, SidecarKind::Native], "http", &["one"]).await?;
    mesh.add_service("one", "one").await?;
    let cluster = &mesh.cluster;
    let json = async |arguments: &[&str]| {
        let output = cluster.cli(arguments).await?;
        serde_json::from_str::<Value>(&output.stdout).with_context(|| format!("{output:?}"))
    };
    let kinds = |list: &Value| -> Vec<Value> {
        let items = list.as_array().into_iter().flatten();
        let matching = items.filter(|item| item["node"] == "shop/caller");
        matching.map(|item| item["kind"].clone()).collect()
    };
    let proxies = json(&["proxies", "-ojson"]).await?;
    ensure!(kinds(&proxies) == ["envoy"], "{proxies:#}");

    // The workload's own listener goes to both the Envoy and its agent.
    let change = cluster.path().join("change.json");
    let strict = json!({"mtls": {"mode": "Strict"}});
    let settings = object("MeshSettings", "default", &strict).replace(NAMESPACE, "maille-system");
    let added = service("two", "one", "http");
    std::fs::write(&change, format!("{settings}\n---\n{added}"))?;
    let change = change.display().to_string();
    let diff = json(&["diff", "-f", &change, "-ojson"]).await?;
    ensure!(
        kinds(&diff["clients"]) == ["envoy"],
        "{:#}",
        diff["clients"]
    );
    let resources = diff["resources"].as_array().into_iter().flatten();
    let sent = resources.filter(|item| item["clients"][0] == "shop/caller");
    let dialects: BTreeSet<_> = sent.filter_map(|item| item["dialect"].as_str()).collect();
    ensure!(
        dialects == BTreeSet::from(["envoy", "native"]),
        "{dialects:?}"
    );
    let applied = cluster.cli(&["apply", "-f", &change, "--wait"]).await?;
    ensure!(applied.stderr.contains("2 proxies"), "{applied:?}");
    Ok(())
}
