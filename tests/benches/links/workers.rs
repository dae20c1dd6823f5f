//! The CPU time of sidecars with two workers against sidecars with one, and the workers' balance.

use std::time::Duration;

use futures_util::future::try_join_all;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::{HostPair, Via};
use maille_tests::load::Load;
use maille_tests::load::LoadProtocol::{self, *};
use maille_tests::proc_stats;

/// Each round has new sidecars, because a connection stays with its worker.
const ROUNDS: u8 = 7;
const DURATION: Duration = Duration::from_millis(400);
const WARM_UP: Duration = Duration::from_millis(100);

/// A name, a protocol, the number of clients, and each client's requests in flight. A gRPC client
/// has one connection.
type Case = (&'static str, LoadProtocol, usize, usize);

const CASES: [Case; 6] = [
    ("workers-http1-16", Http1, 1, 16),
    ("workers-http1-128", Http1, 1, 128),
    ("workers-http1-connect", Http1NewConnection, 1, 16),
    ("workers-grpc-2x64", Grpc, 2, 64),
    ("workers-grpc-1x128", Grpc, 1, 128),
    ("workers-tcp-bulk", TcpBulk, 1, 2),
];

struct Sample {
    /// Both sidecars' CPU time for each request.
    micros: f64,
    /// The less busy worker's share of that time, in the client's and the server's sidecar.
    shares: [f64; 2],
}

/// Prints the selected rows, and returns their number.
pub(crate) async fn run(cluster: &Cluster) -> anyhow::Result<usize> {
    let cases = CASES.into_iter().filter(|case| crate::is_selected(case.0));
    let mut rows = Vec::from_iter(cases.map(|case| (case, Vec::new())));
    if rows.is_empty() {
        return Ok(0);
    }
    for round in 0..ROUNDS {
        let one = HostPair::start(cluster, 10 + 4 * round, 1).await?;
        let two = HostPair::start(cluster, 12 + 4 * round, 2).await?;
        for (case, rounds) in &mut rows {
            rounds.push([measure(&one, *case).await?, measure(&two, *case).await?]);
        }
    }
    println!("CPU µs per request (medians of {ROUNDS} rounds), and a worker's lowest share");
    println!(
        "{:24}  1 worker 2 workers     ratio    client    server",
        ""
    );
    for ((name, ..), rounds) in &rows {
        let sorted = |value: &dyn Fn(&[Sample; 2]) -> f64| {
            let mut values = Vec::from_iter(rounds.iter().map(value));
            values.sort_by(f64::total_cmp);
            values
        };
        let middle = rounds.len() / 2;
        let [one, two] = [0, 1].map(|pair| sorted(&|it| it[pair].micros)[middle]);
        let ratio = sorted(&|it| it[1].micros / it[0].micros)[middle];
        let [client, server] = [0, 1].map(|side| sorted(&|it| it[1].shares[side])[0]);
        println!("{name:24}{one:10.1}{two:10.1}{ratio:10.2}{client:10.2}{server:10.2}");
    }
    Ok(rows.len())
}

async fn measure(pair: &HostPair, (_, kind, clients, workers): Case) -> anyhow::Result<Sample> {
    let send = |duration| {
        let load = Load {
            workers,
            duration,
            ..pair.load(Via::Mesh, kind)
        };
        try_join_all((0..clients).map(move |_| pair.send(load.clone())))
    };
    let [client, server] = [pair.client.sidecar()?.pid()?, pair.server.sidecar()?.pid()?];
    let cpu = || {
        anyhow::Ok([
            proc_stats::split_cpu(client)?,
            proc_stats::split_cpu(server)?,
        ])
    };
    pair.ready(kind).await?;
    send(WARM_UP).await?;
    let (before, reports, after) = (cpu()?, send(DURATION).await?, cpu()?);
    let spent = [0, 1].map(|side| [0, 1].map(|it| after[side][it] - before[side][it]));
    let requests: u64 = reports.iter().map(|it| it.succeeded).sum();
    Ok(Sample {
        micros: spent.as_flattened().iter().sum::<f64>() * 1e6 / requests as f64,
        shares: spent.map(|[first, second]| first.min(second) / (first + second)),
    })
}
