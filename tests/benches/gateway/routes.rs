//! Many routes, each with its own hostname: the time until a new one answers, and their memory.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, EdgeConnection};
use maille_tests::{cluster, proc_stats};
use tokio::time::sleep;

use crate::comparison::table::quantile;
use crate::maille::{Maille, host_route};

/// The routes that exist before the first timed apply.
const PRESENT: usize = 3_000;
/// The number of timed applies. With fewer, one outlier would be the p99.
const TIMED: usize = 300;
const TOTAL: usize = 5_000;
/// The routes of one untimed apply.
const BATCH: usize = 500;
/// Polling faster would take a core from the controllers. It adds at most 2 ms to a result.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);

fn host(index: usize) -> String {
    format!("app-{index}.bench.test")
}

pub(crate) async fn measure(maille: &Maille) -> anyhow::Result<()> {
    println!("\nmaille with one route: {}", memory(maille)?);
    add_routes(maille, 0..PRESENT).await?;
    let mut connection = EdgeClient::http(maille.http).connect().await?;
    // The connection to the controller is open before the time starts.
    let mut admin = maille.cluster.any_admin().await?;
    let mut millis = Vec::new();
    for index in PRESENT..PRESENT + TIMED {
        let (host, started) = (host(index), Instant::now());
        let route = host_route(&host);
        let (_, answered) = tokio::try_join!(
            cluster::apply(&mut admin, &route),
            await_route(&mut connection, &host),
        )?;
        millis.push((answered - started).as_secs_f64() * 1e3);
    }
    let [median, p99] = [0.5, 0.99].map(|q| quantile(millis.iter().copied(), q));
    println!(
        "from the start of an apply until the new route answers, with {PRESENT} routes present: \
         median {median:.1} ms, p99 {p99:.1} ms, of {TIMED} applies"
    );

    add_routes(maille, PRESENT + TIMED..TOTAL).await?;
    for index in 0..TOTAL {
        let line = format!("GET / host={}", host(index));
        let response = connection.send_line(&line).await?;
        ensure!(response.status == 200, "{line}: {response:?}");
    }
    let memory = memory(maille)?;
    println!("maille with {TOTAL} routes, each requested once: {memory}");
    Ok(())
}

/// Applies routes, and waits until the gateway has ACKed them.
async fn add_routes(maille: &Maille, indexes: Range<usize>) -> anyhow::Result<()> {
    let routes: Vec<String> = indexes.map(|index| host_route(&host(index))).collect();
    for batch in routes.chunks(BATCH) {
        let index = maille.cluster.apply(&batch.join("\n---\n")).await?;
        maille.proxy.wait_for_ack(&maille.cluster, index).await?;
    }
    Ok(())
}

/// Returns the time of a host's first 200 response. Fails on any earlier status but 404.
async fn await_route(connection: &mut EdgeConnection, host: &str) -> anyhow::Result<Instant> {
    let (line, deadline) = (format!("GET / host={host}"), Instant::now() + ROUTE_TIMEOUT);
    loop {
        let response = connection.send_line(&line).await?;
        if response.status == 200 {
            return Ok(Instant::now());
        }
        let is_pending = response.status == 404 && Instant::now() < deadline;
        ensure!(is_pending, "{host}: {response:?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the gateway's resident memory, which includes the pages of its binary.
fn memory(maille: &Maille) -> anyhow::Result<String> {
    let pid = maille.proxy.pid()?;
    let sizes = [
        proc_stats::memory(pid)?,
        proc_stats::anonymous(pid)?,
        proc_stats::peak_memory(pid)?,
    ];
    let [resident, anonymous, peak] = sizes.map(|kib| kib as f64 * 1024.0 / 1e6);
    Ok(format!(
        "RSS {resident:.1} MB, of which {anonymous:.1} MB anonymous; peak RSS {peak:.1} MB"
    ))
}
