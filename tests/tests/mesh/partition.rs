//! A controller that hears nothing of the others leaves its clients to them.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{NAMESPACE, route, service};
use maille_tests::{client, ports, wait};
use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use xds_api::generated::maille::v1 as api;
use xds_api::type_url::TypeUrl;

/// The controller that is cut off, by its place.
const THIRD: usize = 2;
/// Half a minute of silence, and some looks.
const NOTICE_LIMIT: Duration = Duration::from_secs(60);
/// From a change at the others until the client has it.
const CHANGE_LIMIT: Duration = Duration::from_secs(60);

/// Passes on what comes, until it is stopped: then its connections break, and nobody answers there any more.
async fn pass_on(listener: TcpListener, to: SocketAddr) {
    let mut connections = JoinSet::new();
    while let Ok((mut near, _)) = listener.accept().await {
        connections.spawn(async move {
            let mut far = TcpStream::connect(to).await?;
            copy_bidirectional(&mut near, &mut far).await
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_that_is_cut_off_loses_its_clients_to_the_others() -> anyhow::Result<()> {
    let own = ports::free();
    let behind = |config: &mut Value| {
        if config["name"] == "c3" {
            config["advertise"] = json!({"peers": config["listen"]["peers"]});
            config["listen"]["peers"] = json!(own);
        }
    };
    let mut cluster = Cluster::prepare(3, behind).await?;
    let called = cluster.controllers[THIRD].config["advertise"]["peers"].as_str();
    let called = called.context("the others call it there")?;
    let cable = tokio::spawn(pass_on(TcpListener::bind(called).await?, own));
    for index in 0..3 {
        cluster.start(index)?;
    }
    cluster.ready().await?;
    let app = format!("{:#}", service("app", "app", "http"));
    let backends = json!([{"name": "app", "port": 80}]);
    let plain = route("app", &json!([{"backendRefs": backends}]));
    cluster.apply(&[app, plain].join("\n---\n")).await?;
    cluster.agreed().await?;
    let fleet = Fleet::start_at(&cluster, NAMESPACE, [THIRD], "out/app.shop:80", "").await?;

    // One that leads calls the others itself.
    wait::until("another leads", NOTICE_LIMIT, async || {
        let leader = cluster.ready().await?;
        if leader == THIRD {
            let member = "c1".into();
            let request = api::TransferLeadershipRequest { member };
            cluster.admin(0).await?.transfer_leadership(request).await?;
        }
        ensure!(leader != THIRD, "c3 leads");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    cable.abort();
    // It still calls the others, and would be elected when their leader stands still for a moment: but not without their last entry.
    let missed = format!("{:#}", service("missed", "app", "http"));
    cluster.apply_at(0, &missed).await?;
    let health = cluster.controllers[THIRD].address("health");
    wait::until("it is not ready", NOTICE_LIMIT, async || {
        let answer = client::get(health, "/ready").await?;
        let is_known = answer.status == 503 && answer.body.contains("partitioned");
        ensure!(is_known, "{}: {}", answer.status, answer.body);
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    let request = api::ProxiesRequest {};
    let known = cluster.admin(THIRD).await?.proxies(request).await?;
    let state = known.into_inner().state.context("it says how old it is")?;
    ensure!(
        state.controller == "c3" && state.age_millis >= 30_000,
        "{state:?}"
    );
    let rule = json!([{"matches": [{"path": {"value": "/new"}}], "backendRefs": backends}]);
    cluster.apply_at(0, &route("app", &rule)).await?;
    wait::until("its client has the change", CHANGE_LIMIT, async || {
        let came = fleet.taken(0);
        let is_there = came
            .iter()
            .any(|one| one.kind == TypeUrl::Route && one.holds("/new"));
        ensure!(is_there, "{came:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}
