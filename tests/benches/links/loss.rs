//! The latency of small requests beside a bulk transfer to the same port, at a round trip of 20 ms
//! and 1% loss in each direction.

use std::time::Duration;

use maille_tests::cluster::Cluster;
use maille_tests::hosts::{Bulk, HostPair, Via, WideAreaLink};
use maille_tests::load::{Load, LoadReport};
use tokio::net::TcpStream;

const LOSS: f64 = 0.01;
/// Small requests a second on each connection. A retransmission then rarely delays the next one.
const RATE: u32 = 4;
const CONNECTIONS: u32 = 48;
const DURATION: Duration = Duration::from_secs(20);
/// The transfer starts while the small requests are already running.
const HEAD_START: Duration = Duration::from_secs(1);

/// A name, a transfer, and the idle connections that the client opens first, one by one.
const CASES: [(&str, Bulk, usize); 6] = [
    ("download", Bulk::Chunked(1_024), 0),
    ("upload", Bulk::Upload, 0),
    ("1-mib-files", Bulk::Downloads(1), 0),
    ("1-mib-chunked", Bulk::Chunked(1), 0),
    ("opaque", Bulk::Tcp, 0),
    // No connection between the sidecars is left for the transfer.
    ("opaque-full", Bulk::Tcp, 12),
];

/// Prints the selected rows, and returns their number.
pub(crate) async fn run(cluster: &Cluster) -> anyhow::Result<usize> {
    let mut printed = 0;
    println!("\nSmall requests beside a transfer: p50 and p99 in ms, and the transfer's MB/s");
    println!("{:24}{:>21}{:>21}  p99 ratio", "", "direct", "maille");
    let rows = ["cubic", "bbr"].map(|control| CASES.map(|case| (control, case)));
    for (number, (control, (name, bulk, idle))) in (100..).step_by(2).zip(rows.concat()) {
        let row = format!("loss-{control}-{name}");
        if !crate::is_selected(&row) {
            continue;
        }
        let pair = HostPair::start(cluster, number, 1).await?;
        let _link = WideAreaLink::connect([&pair.client, &pair.server], LOSS, control).await?;
        pair.ready(bulk.protocol()).await?;
        let (address, mut held) = (pair.load(Via::Mesh, bulk.protocol()).address, Vec::new());
        for _ in 0..idle {
            let connect = async move { Ok(TcpStream::connect(address).await?) };
            held.push(pair.client.run(connect).await?);
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let (mut cells, mut tails) = (String::new(), Vec::new());
        for via in [Via::Direct, Via::Mesh] {
            let (report, speed) = measure(&pair, via, bulk).await?;
            let [p50, p99] = [0.5, 0.99].map(|it| f64::from(report.quantile(it)) / 1e3);
            cells += &format!("{p50:9.0}{p99:6.0}{speed:6.1}");
            tails.push(p99);
        }
        println!("{row:24}{cells}{:11.2}", tails[1] / tails[0]);
        printed += 1;
    }
    Ok(printed)
}

/// Returns the small requests' results, and the transfer's speed in MB/s.
async fn measure(pair: &HostPair, via: Via, bulk: Bulk) -> anyhow::Result<(LoadReport, f64)> {
    let load = Load {
        workers: CONNECTIONS as usize,
        rate: Some(RATE * CONNECTIONS),
        duration: DURATION,
        ..pair.load(via, bulk.protocol())
    };
    let transfer = async {
        tokio::time::sleep(HEAD_START).await;
        let mut transfer = pair.transfer(via, bulk).await?;
        // The first bytes of an upload only fill buffers.
        tokio::time::sleep(HEAD_START).await;
        let (before, rest) = (transfer.bytes()?, DURATION - 2 * HEAD_START);
        tokio::time::sleep(rest).await;
        Ok((transfer.bytes()? - before) as f64 / 1e6 / rest.as_secs_f64())
    };
    tokio::try_join!(pair.send(load), transfer)
}
