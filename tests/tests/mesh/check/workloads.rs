//! Services and proxies that need attention.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::check::Checker;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{Mesh, NAMESPACE, object, object_in, send_line, service};
use maille_tests::sidecar::SidecarKind;
use maille_tests::{gateway, ports, wait};
use serde_json::{Value, json};
use xds_api::node::OLDEST_SERVED_LEVEL;

#[tokio::test(flavor = "multi_thread")]
async fn unhealthy_services_and_outdated_or_absent_proxies_are_reported() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    mesh.add_service("one", "one").await?;
    let check = Checker::for_hosts(&mesh.cluster);
    check.passes("services-healthy").await?;

    let healthy = mesh.cluster.cli(&["check"]).await?;
    let lines = healthy.stdout.lines().chain(healthy.stderr.lines());
    ensure!(
        healthy.code == Some(0) && lines.count() <= 12,
        "{healthy:?}"
    );

    let listeners = [gateway::listener("http", "HTTP", ports::free().port())];
    let mut spec = gateway::gateway_spec(&listeners);
    spec["listeners"][0]["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
    mesh.cluster
        .apply(&object("Gateway", "edge", &spec))
        .await?;
    check.fails("gateways-run", &["shop/edge"]).await?;
    // Another team learns of it only if it depends on the Gateway.
    let team = check.with_args(&["-n", "team"]);
    team.run().await?.expect("gateways-run", "ok", &[])?;
    let route = json!({"parentRefs": [gateway::parent()], "rules": [{}]});
    let route = object_in("team", "HTTPRoute", "site", &route);
    mesh.cluster.apply(&route).await?;
    team.fails("gateways-run", &["shop/edge"]).await?;

    let typo = mesh.add_services("http", &[("typo", "oen")]).await?[0];
    check.run().await?.expect("services-healthy", "ok", &[])?;
    ensure!(send_line(typo, "GET /").await?.status == 503);
    let words = ["shop/typo (port 80 has no healthy endpoint: it selects no workload)"];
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
    let words = ["shop/one (port 80 has no healthy endpoint: shop/one fails its health check"];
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

#[tokio::test(flavor = "multi_thread")]
async fn why_names_a_revoked_client_that_has_lost_its_registration() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    mesh.add_service("one", "one").await?;
    let identity = mesh.caller.identity();
    let cluster = &mesh.cluster;
    cluster
        .cli(&["ca", "revoke", &identity, "--reason=leak"])
        .await?;
    wait::until_slow(
        "why names the revocation",
        Duration::from_secs(60),
        async || {
            let workload = cluster
                .cli(&["get", "workload", "caller", "-nshop", "-ojson"])
                .await?;
            let workload: Value = serde_json::from_str(&workload.stdout)?;
            ensure!(workload["status"]["registered"] == false, "{workload}");
            let why = cluster
                .cli(&["why", "-nshop", "--from=caller", "http://one/"])
                .await?;
            ensure!(why.stdout.contains("sa/caller is revoked"), "{why:?}");
            Ok(())
        },
    )
    .await
}
