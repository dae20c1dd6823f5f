//! A controller that is partitioned from its peers sheds its clients to them.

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

/// The index of the partitioned controller.
const ISOLATED: usize = 2;
/// Detection takes 30 s without contact, plus a few check intervals.
const DETECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time from a write at the other controllers until the client has it.
const PUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// Relays connections. Aborting the task closes them and the listener.
async fn relay(listener: TcpListener, to: SocketAddr) {
    let mut connections = JoinSet::new();
    while let Ok((mut inbound, _)) = listener.accept().await {
        connections.spawn(async move {
            let mut outbound = TcpStream::connect(to).await?;
            copy_bidirectional(&mut inbound, &mut outbound).await
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_controller_sheds_its_clients_to_the_others() -> anyhow::Result<()> {
    let hidden = ports::free();
    let behind_relay = |config: &mut Value| {
        if config["name"] == "c3" {
            config["advertise"] = json!({"peers": config["listen"]["peers"]});
            config["listen"]["peers"] = json!(hidden);
        }
    };
    let mut cluster = Cluster::prepare(3, behind_relay).await?;
    let advertised = cluster.controllers[ISOLATED].config["advertise"]["peers"].as_str();
    let advertised = advertised.context("no advertised peer address")?;
    let link = tokio::spawn(relay(TcpListener::bind(advertised).await?, hidden));
    for index in 0..3 {
        cluster.start(index)?;
    }
    cluster.ready().await?;
    let app = format!("{:#}", service("app", "app", "http"));
    let backends = json!([{"name": "app", "port": 80}]);
    let plain = route("app", &json!([{"backendRefs": backends}]));
    cluster.apply(&[app, plain].join("\n---\n")).await?;
    cluster.converged().await?;
    let fleet = Fleet::start_at(&cluster, NAMESPACE, [ISOLATED], "out/app.shop:80", "").await?;

    // The relay blocks only inbound connections, so as the leader c3 would still reach its peers.
    wait::until(
        "another controller is the leader",
        DETECT_TIMEOUT,
        async || {
            let leader = cluster.ready().await?;
            if leader == ISOLATED {
                let member = "c1".into();
                let request = api::TransferLeadershipRequest { member };
                cluster.admin(0).await?.transfer_leadership(request).await?;
            }
            ensure!(leader != ISOLATED, "c3 is the leader");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await?;
    link.abort();
    // c3 can still request votes, and could win if the leader stalls. Missing an entry prevents
    // that.
    let missed = format!("{:#}", service("missed", "app", "http"));
    cluster.apply_at(0, &missed).await?;
    let health = cluster.controllers[ISOLATED].address("health");
    wait::until("c3 is not ready", DETECT_TIMEOUT, async || {
        let response = client::get(health, "/ready").await?;
        let is_partitioned = response.status == 503 && response.body.contains("partitioned");
        ensure!(is_partitioned, "{}: {}", response.status, response.body);
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    let request = api::ProxiesRequest::default();
    let proxies = cluster.admin(ISOLATED).await?.proxies(request).await?;
    let state = proxies
        .into_inner()
        .state
        .context("the response has no state")?;
    ensure!(
        state.controller == "c3" && state.age_millis >= 30_000,
        "{state:?}"
    );
    let rule = json!([{"matches": [{"path": {"value": "/new"}}], "backendRefs": backends}]);
    cluster.apply_at(0, &route("app", &rule)).await?;
    wait::until("the client has the change", PUSH_TIMEOUT, async || {
        let received = fleet.take_updates(0);
        let has_change = received
            .iter()
            .any(|resource| resource.kind == TypeUrl::Route && resource.contains("/new"));
        ensure!(has_change, "{received:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}
