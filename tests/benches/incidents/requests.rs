//! Runs a [`RequestLoad`] through all contenders at once. Each has its own replicas.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use maille_tests::client::call_grpc;
use maille_tests::mesh::send_line;
use maille_tests::replica::Replica;
use maille_tests::wait;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep_until};

use crate::contender::Contender;
use crate::incident::{Protocol, RequestLoad};
use crate::report::{Completion, Outcome};
use crate::testbed::{READY_TIMEOUT, Testbed};

const PATH: &str = "/shop.Cart/Add";
/// The seconds of healthy traffic before the incident, which do not count.
const LEAD_IN: u64 = 5;
/// The offset between the contenders' schedules, so that their requests do not collide.
const STAGGER: Duration = Duration::from_millis(7);

/// Returns the outcomes of [`Contender::ALL`]. `seed` determines the times of the requests.
pub(crate) async fn run(
    testbed: &Testbed,
    load: &RequestLoad,
    seed: u64,
) -> anyhow::Result<Vec<Outcome>> {
    let pools = Contender::ALL.map(|contender| start_replicas(testbed, load, contender));
    let pools = try_join_all(pools).await?;
    let now = Instant::now();
    let runs = Contender::ALL
        .into_iter()
        .zip(&pools)
        .map(async |(contender, replicas)| {
            let start = now + STAGGER * contender as u32;
            let onset = start + Duration::from_secs(LEAD_IN);
            let mut random = StdRng::seed_from_u64(seed);
            let mut send =
                |from, seconds| schedule(testbed, load, contender, from, seconds, &mut random);
            let (_, completions, ()) = tokio::join!(
                send(start, LEAD_IN),
                send(onset, load.seconds),
                inject_faults(load, replicas, onset),
            );
            completions.map(Outcome)
        });
    try_join_all(runs).await
}

/// Starts a contender's replicas, and waits until every client and replica has had a request.
async fn start_replicas(
    testbed: &Testbed,
    load: &RequestLoad,
    contender: Contender,
) -> anyhow::Result<Vec<Replica>> {
    let mut replicas = Vec::new();
    for (host, capacity) in testbed.servers.iter().zip(load.replicas) {
        let start = Replica::start(contender.application(), load.latency, *capacity);
        replicas.push(host.run(async { Ok(start.await?) }).await?);
    }
    for host in &testbed.clients {
        let request = async || {
            host.run(send(testbed.targets(contender), load.protocol))
                .await
        };
        wait::until(&format!("{contender:?} responds"), READY_TIMEOUT, request).await?;
    }
    let (client, mut targets) = (&testbed.clients[0], testbed.targets(contender));
    wait::until("all replicas get requests", READY_TIMEOUT, async || {
        targets.rotate_left(1);
        // The request runs on its own, because its response can take long.
        drop(client.run(send(targets.clone(), load.protocol)));
        let counts = Vec::from_iter(replicas.iter().map(|replica| replica.requests(PATH)));
        wait::ensure(!counts.contains(&0), format!("{contender:?}: {counts:?}"))
    })
    .await?;
    Ok(replicas)
}

async fn inject_faults(load: &RequestLoad, replicas: &[Replica], onset: Instant) {
    for second in 0..load.seconds {
        sleep_until(onset + Duration::from_secs(second)).await;
        for (index, replica) in (0..).zip(replicas) {
            replica.set_fault((load.fault)(index, second));
        }
    }
}

/// Spawns each client's requests for a period, at random times, and returns their results.
fn schedule(
    testbed: &Testbed,
    load: &RequestLoad,
    contender: Contender,
    start: Instant,
    seconds: u64,
    random: &mut StdRng,
) -> impl Future<Output = anyhow::Result<Vec<Completion>>> + use<> {
    let (period, timeout) = (Duration::from_secs(seconds), load.timeout);
    let count = (load.rate * period.as_secs_f64()).round() as usize;
    let (mut targets, mut requests) = (testbed.targets(contender), Vec::new());
    for host in &testbed.clients {
        let mut times = Vec::from_iter((0..count).map(|_| start + period.mul_f64(random.random())));
        times.sort();
        for due in times {
            targets.rotate_left(1);
            let request = send(targets.clone(), load.protocol);
            requests.push(host.run(async move {
                sleep_until(due).await;
                Ok(Completion::measure(due, timeout, request).await)
            }));
        }
    }
    try_join_all(requests)
}

/// Sends a request to the first target that accepts a connection, as clients do for a name with
/// several addresses.
async fn send(targets: Vec<SocketAddr>, protocol: Protocol) -> anyhow::Result<()> {
    let is_refusal = |error: &io::Error| error.kind() == ErrorKind::ConnectionRefused;
    for target in targets {
        let (result, expected) = if protocol == Protocol::Grpc {
            (call_grpc(target, PATH).await, "0")
        } else {
            (send_line(target, &format!("POST {PATH}")).await, "")
        };
        let response = match result {
            Err(error) if error.downcast_ref().is_some_and(is_refusal) => continue,
            result => result?,
        };
        let is_success = response.status == 200 && response.grpc_status() == expected;
        ensure!(is_success, "{response:?}");
        return Ok(());
    }
    bail!("connection refused")
}
