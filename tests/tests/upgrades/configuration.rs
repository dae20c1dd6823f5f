//! An upgrade of the controllers sends no configuration to any kind of client: at one feature
//! level, both releases serve the same bytes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, GrpcLibrary};
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::grpc_apps::{XdsWatcher, target};
use maille_tests::mesh::{NAMESPACE, route, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::type_url::TypeUrl;

use crate::{RELEASE, check_rollback_is_refused, finalize, released_cluster, replace, replace_all};

/// For a push and its acknowledgement.
const PUSH_TIMEOUT: Duration = Duration::from_secs(30);
const LISTENER: &str = "out/app.shop:80";
/// Precedes the version number in the route.
const VERSION_PREFIX: &str = "version-";

#[tokio::test(flavor = "multi_thread")]
async fn upgrading_the_controllers_sends_no_configuration() -> anyhow::Result<()> {
    let mut cluster = released_cluster(RELEASE).await?;
    let app = service("app", "app", "http").to_string();
    cluster.apply(&[app, versioned(1)].join("\n---\n")).await?;
    let controllers = (0..3).cycle().take(47);
    let fleet = Fleet::start_with_level(
        RELEASE.level,
        &cluster,
        NAMESPACE,
        controllers,
        LISTENER,
        "",
    )
    .await?;
    let mut sidecars = Vec::new();
    for (name, kind) in [
        ("native-1", SidecarKind::Native),
        ("native-2", SidecarKind::Native),
        ("envoy-1", SidecarKind::Envoy),
        ("envoy-2", SidecarKind::Envoy),
    ] {
        let plan = SidecarSpec::client(NAMESPACE, name).with_kind(kind);
        sidecars.push(Sidecar::start(&cluster, plan).await?);
    }
    // gRPC clients get the state of the world on every new stream, so they can only show that
    // they keep working.
    let mut apps = Vec::new();
    for (name, library) in [
        ("grpc-c-core", GrpcLibrary::C),
        ("grpc-go", GrpcLibrary::Go),
    ] {
        apps.push(
            XdsWatcher::start(&cluster, name, library, (&target("app"), VERSION_PREFIX)).await?,
        );
    }
    let index = cluster.status(0).await?.state.context("a state")?.index;
    for sidecar in &sidecars {
        sidecar.wait_for_ack(&cluster, index).await?;
    }
    (0..fleet.count()).for_each(|client| drop(fleet.take_updates(client)));

    // The leader crashes and returns upgraded. It is rolled back, then upgraded with the others.
    let leader = cluster.ready().await?;
    cluster.kill(leader).await?;
    cluster.start(leader)?;
    cluster.ready().await?;
    replace(&mut cluster, leader, &Binaries::released(RELEASE)).await?;
    replace_all(&mut cluster, Binaries::get()).await?;
    let clients = fleet.count() + sidecars.len() + apps.len();
    let proxies = wait_for_clients(&cluster, clients).await?;
    for sidecar in &sidecars {
        for stream in proxies
            .iter()
            .filter(|proxy| proxy["node"] == sidecar.node())
        {
            ensure!(stream["resourceBytes"] == 0, "the upgrade sent {stream}");
        }
    }

    for app in &mut apps {
        let versions = app.take_marks()?;
        ensure!(versions.iter().all(|version| *version == 1), "{versions:?}");
    }

    // Clients of the released level get nothing when the level rises, and later changes once.
    finalize(&mut cluster).await?;
    for client in 0..fleet.count() {
        let received = fleet.take_updates(client);
        ensure!(received.is_empty(), "the upgrade sent {received:?}");
    }
    cluster.apply(&versioned(2)).await?;
    each_receives_only_the_new_route(&fleet).await?;
    // `maille proxies` names the clients that read only an earlier level than the mesh has.
    for stream in wait_for_clients(&cluster, clients).await? {
        if stream["node"] == fleet.node(0) {
            ensure!(stream["olderLevel"] == RELEASE.level, "{stream}");
        }
    }
    for app in &mut apps {
        wait::until(
            "the gRPC client has the new route",
            PUSH_TIMEOUT,
            async || {
                let versions = app.take_marks()?;
                ensure!(versions == [2], "{versions:?}");
                Ok(())
            },
        )
        .await?;
    }
    check_rollback_is_refused(&mut cluster).await
}

/// A route that carries a version number.
fn versioned(version: u32) -> String {
    let header = json!({"name": "x-version", "value": format!("{VERSION_PREFIX}{version}")});
    let backends = json!([{"name": "app", "port": 80}]);
    let rule = json!({"matches": [{"headers": [header]}], "backendRefs": backends});
    route("app", &json!([rule, {"backendRefs": backends}]))
}

/// Waits until `count` clients are connected and up to date, and returns their streams.
async fn wait_for_clients(cluster: &Cluster, count: usize) -> anyhow::Result<Vec<Value>> {
    wait::until_slow("all clients have reconnected", PUSH_TIMEOUT, async || {
        let output = cluster.cli(&["proxies", "--output", "json"]).await?;
        let proxies: Vec<Value> = serde_json::from_str(&output.stdout)?;
        let is_current = |proxy: &&Value| proxy["controller"] != "" && proxy["behindSeconds"] == 0;
        let current = proxies.iter().filter(is_current);
        let nodes: BTreeSet<String> = current.map(|proxy| proxy["node"].to_string()).collect();
        ensure!(nodes.len() >= count, "{} of {count}", nodes.len());
        Ok(proxies)
    })
    .await
}

async fn each_receives_only_the_new_route(fleet: &Fleet) -> anyhow::Result<()> {
    for client in 0..fleet.count() {
        let received = wait::until("the client has the new route", PUSH_TIMEOUT, async || {
            let received = fleet.take_updates(client);
            wait::ensure(!received.is_empty(), fleet.node(client)).map(|()| received)
        })
        .await?;
        let is_route = received[0].kind == TypeUrl::Route && received[0].contains("version-2");
        ensure!(received.len() == 1 && is_route, "{received:?}");
    }
    Ok(())
}
