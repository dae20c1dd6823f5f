//! The share of the traffic that a failing replica gets from a sidecar and from a gateway.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use hyper::StatusCode;
use maille_tests::client::call_grpc;
use maille_tests::gateway::{GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::mesh::{Mesh, NAMESPACE, object, send_line};
use maille_tests::replica::ReplicaFault::{self, Hangs, Responds};
use maille_tests::replica::{Replica, ReplicaCapacity};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, wait};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A success takes far longer than an error, so that latency alone would favor a failing replica.
const LATENCY: Duration = Duration::from_millis(50);
/// Each client sends up to 20 requests a second.
const INTERVAL: Duration = Duration::from_millis(50);
/// A client cancels a request after this time, which bounds the requests that hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A share changes within seconds. The rest is for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A share is measured over this many requests, so that an even split is never [`LITTLE`].
const SAMPLE: u32 = 80;

/// Shares in percent.
const LITTLE: RangeInclusive<u32> = 0..=15;
const SUBSTANTIAL: RangeInclusive<u32> = 25..=100;
const ROUGHLY_HALF: RangeInclusive<u32> = 25..=75;
const HALF: RangeInclusive<u32> = 45..=55;

const ERROR: ReplicaFault = Responds(StatusCode::INTERNAL_SERVER_ERROR);
const CLIENTS: [&str; 2] = ["sidecar", "gateway"];

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_replica_gets_little_traffic_until_it_recovers() -> anyhow::Result<()> {
    let cases = [
        ("status-500", "http", ERROR),
        (
            "status-429",
            "http",
            Responds(StatusCode::TOO_MANY_REQUESTS),
        ),
        ("trailers", "grpc", ERROR),
        ("hanging", "http", Hangs),
    ];
    let mut fixture = Fixture::start().await?;
    let mut checks = Vec::new();
    for (name, protocol, fault) in cases {
        let pool = fixture.add_pool(name, protocol).await?;
        checks.push(async move {
            pool.check([Some(fault), None], LITTLE).await?;
            pool.check([None, None], SUBSTANTIAL).await
        });
    }
    try_join_all(checks).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn common_failures_and_quick_answers_keep_the_shares() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let alike = fixture.add_pool("alike", "http").await?;
    let mut checks = Vec::new();
    for status in [StatusCode::OK, StatusCode::FOUND, StatusCode::NOT_FOUND] {
        let name = format!("status-{}", status.as_u16());
        let pool = fixture.add_pool(&name, "http").await?;
        checks.push(async move { pool.check([Some(Responds(status)), None], HALF).await });
    }
    tokio::try_join!(
        alike.check([Some(ERROR); 2], ROUGHLY_HALF),
        try_join_all(checks),
    )?;
    Ok(())
}

struct Fixture {
    mesh: Mesh,
    gateway: Sidecar,
    edge: SocketAddr,
}

impl Fixture {
    async fn start() -> anyhow::Result<Fixture> {
        let (mesh, edge) = (Mesh::start("http", &[]).await?, ports::free());
        let spec = gateway_spec(&[listener("http", "HTTP", edge.port())]);
        mesh.apply(&object("Gateway", GATEWAY, &spec)).await?;
        let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let gateway = Sidecar::start(&mesh.cluster, plan).await?;
        Ok(Fixture {
            mesh,
            gateway,
            edge,
        })
    }

    async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        let index = self.mesh.cluster.apply(yaml).await?;
        self.mesh.await_acked(index).await?;
        self.gateway.wait_for_ack(&self.mesh.cluster, index).await
    }

    /// Starts a pool, and waits until both clients have reached both replicas.
    async fn add_pool(&mut self, name: &str, protocol: &str) -> anyhow::Result<Pool> {
        let start = async |index: usize| {
            let address = ports::free();
            let replica = Replica::start(address, LATENCY, ReplicaCapacity::UNLIMITED).await?;
            let plan =
                SidecarSpec::server(NAMESPACE, &format!("{name}-{index}"), protocol, address);
            let sidecar = Sidecar::start(&self.mesh.cluster, plan.label("app", name)).await?;
            anyhow::Ok((replica, sidecar))
        };
        let mut pool = Pool {
            servers: tokio::try_join!(start(0), start(1))?.into(),
            paths: CLIENTS.map(|client| format!("/{name}/{client}")),
            load: JoinSet::new(),
        };
        let listen = self.mesh.add_services(protocol, &[(name, name)]).await?[0];
        let rule = prefix_rule(&format!("/{name}"), name);
        self.apply(&http_route(name, &[rule])).await?;
        for (address, path) in [listen, self.edge].into_iter().zip(pool.paths.clone()) {
            pool.load
                .spawn(send_load(address, path, protocol == "grpc"));
        }
        wait::until("both replicas get requests", TIMEOUT, async || {
            let counts = pool.paths.each_ref().map(|path| pool.requests(path));
            wait::ensure(
                !counts.as_flattened().contains(&0),
                format!("{name}: {counts:?}"),
            )
        })
        .await?;
        Ok(pool)
    }
}

/// A Service with two replicas, under a steady load from each of [`CLIENTS`].
struct Pool {
    servers: [(Replica, Sidecar); 2],
    /// The path that each client requests.
    paths: [String; 2],
    load: JoinSet<()>,
}

impl Pool {
    /// Sets the replicas' faults, and waits until each client gives the first replica `share`.
    async fn check(
        &self,
        faults: [Option<ReplicaFault>; 2],
        share: RangeInclusive<u32>,
    ) -> anyhow::Result<()> {
        for ((replica, _), fault) in self.servers.iter().zip(faults) {
            replica.set_fault(fault);
        }
        let checks = self.paths.iter().map(async |path| {
            // The first sample may still reflect the earlier faults.
            self.measure_share(path).await?;
            let condition = format!("{path}: the first of {faults:?} gets {share:?}%");
            wait::until(&condition, TIMEOUT, async || {
                let percent = self.measure_share(path).await?;
                ensure!(share.contains(&percent), "{percent}%");
                Ok(())
            })
            .await
        });
        try_join_all(checks).await.map(drop)
    }

    /// Returns the first replica's percentage of the next [`SAMPLE`] requests.
    async fn measure_share(&self, path: &str) -> anyhow::Result<u32> {
        let before = self.requests(path);
        wait::until("the replicas get requests", TIMEOUT, async || {
            let now = self.requests(path);
            let (first, second) = (now[0] - before[0], now[1] - before[1]);
            ensure!(first + second >= SAMPLE, "{path}: {first} and {second}");
            Ok(100 * first / (first + second))
        })
        .await
    }

    fn requests(&self, path: &str) -> [u32; 2] {
        self.servers
            .each_ref()
            .map(|(replica, _)| replica.requests(path))
    }
}

/// Sends requests in an open loop. The replicas count them, so the responses do not matter.
async fn send_load(address: SocketAddr, path: String, is_grpc: bool) {
    let mut requests = JoinSet::new();
    loop {
        let path = path.clone();
        requests.spawn(timeout(REQUEST_TIMEOUT, async move {
            if is_grpc {
                call_grpc(address, &path).await
            } else {
                send_line(address, &format!("POST {path}")).await
            }
        }));
        sleep(INTERVAL).await;
        while requests.try_join_next().is_some() {}
    }
}
