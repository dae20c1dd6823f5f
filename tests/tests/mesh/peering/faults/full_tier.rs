//! Random combinations of faults between two meshes of three controllers, during root rotations.
//! In CI, `faults` and `outage` cover them one by one.

use maille_tests::tier;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, sleep_until, timeout};

use super::super::failover::{await_rotation, site};
use super::*;

/// The time after a fault from which no request may fail.
const RECOVERY: Duration = Duration::from_secs(10);
/// The least duration of a round. The first ejections end within it.
const ROUND: Duration = Duration::from_secs(35);
/// 100 requests a second.
const INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// One gateway of the east is silent.
    Gateway(usize),
    /// The west cannot reach the east.
    CutEastward,
    /// The east cannot reach the west.
    CutWestward,
    WestReplicas,
    EastReplicas,
}

/// Returns combinations that each leave the west's caller a healthy path.
fn rounds(random: &mut StdRng) -> Vec<Vec<Fault>> {
    use Fault::{CutEastward, CutWestward, EastReplicas, Gateway, WestReplicas};
    let mut rounds = vec![
        vec![WestReplicas, Gateway(0)],
        vec![WestReplicas, Gateway(1)],
        vec![
            WestReplicas,
            CutWestward,
            Gateway(random.random_range(0..2)),
        ],
        vec![WestReplicas],
        vec![CutEastward],
        vec![EastReplicas, CutWestward],
    ];
    rounds.shuffle(random);
    rounds
}

fn inject(west: &Site, east: &Site, faults: &[Fault]) {
    let has = |fault| faults.contains(&fault);
    set_failing(west, has(Fault::WestReplicas));
    set_failing(east, has(Fault::EastReplicas));
    for index in 0..2 {
        east.wires[index].set_cut(has(Fault::CutEastward) || has(Fault::Gateway(index)));
        west.wires[index].set_cut(has(Fault::CutWestward));
    }
}

/// Sends GETs and POSTs for one round. Fails if one that was sent after the recovery time fails.
async fn send_load(listen: SocketAddr, start: Instant) -> anyhow::Result<()> {
    let (mut ticks, mut requests) = (tokio::time::interval(INTERVAL), JoinSet::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while start.elapsed() < ROUND {
        for line in ["GET /", "POST /"] {
            ticks.tick().await;
            requests.spawn(async move {
                (
                    start.elapsed(),
                    timeout(RECOVERY, send_line(listen, line)).await,
                )
            });
        }
    }
    let mut results = requests.join_all().await;
    let sent = results.len();
    results.retain(|(_, result)| !matches!(result, Ok(Ok(it)) if it.status == 200));
    let last = results.iter().max_by_key(|(time, _)| *time);
    eprintln!(
        "  {} of {sent} failed, the last at {:?}",
        results.len(),
        last.map(|it| it.0)
    );
    ensure!(last.is_none_or(|(time, _)| *time < RECOVERY), "{last:?}");
    Ok(())
}

/// Starts one `maille check` in each mesh at the recovery time. They must name every fault.
async fn expect_findings(
    west: &Site,
    east: &Site,
    faults: &[Fault],
    start: Instant,
) -> anyhow::Result<()> {
    let checkers = [west, east].map(|site| Checker::for_hosts(&site.mesh.cluster));
    sleep_until(start + RECOVERY).await;
    let (in_west, in_east) = tokio::try_join!(checkers[0].run(), checkers[1].run())?;
    eprintln!("  the checks ended after {:?}", start.elapsed());
    for fault in faults {
        let (report, name, text) = match fault {
            Fault::Gateway(index) => (
                &in_west,
                "objects-work",
                format!("{} (no response", east.wires[*index].address),
            ),
            Fault::CutEastward => (
                &in_west,
                "objects-work",
                "east.test: the link is down".to_owned(),
            ),
            Fault::CutWestward => (
                &in_east,
                "objects-work",
                "west.test: the link is down".to_owned(),
            ),
            Fault::WestReplicas => (&in_west, "replicas-serve", "shop/web-2".to_owned()),
            Fault::EastReplicas => (&in_east, "replicas-serve", "shop/web".to_owned()),
        };
        let is_cut = matches!(fault, Fault::CutEastward | Fault::CutWestward);
        report.expect(name, if is_cut { "failed" } else { "warning" }, &[&text])?;
    }
    Ok(())
}

/// Keeps the east's own caller busy, without which its replicas would have no traffic to fail.
async fn call_locally(east: &Site, start: Instant) -> anyhow::Result<()> {
    let mut ticks = tokio::time::interval(10 * INTERVAL);
    while ticks.tick().await < start + ROUND {
        send_line(east.service, "GET /").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_ten_seconds_after_a_fault_and_check_names_it() -> anyhow::Result<()> {
    let mut random = StdRng::seed_from_u64(tier::seed("FAILOVER_SEED"));
    let (mut west, east) = tokio::try_join!(site("west.test"), site("east.test"))?;
    add_replicas(&mut west).await?;
    west.accept(&east.invite().await?).await?;
    east.export().await?;
    // The settings of the guide.
    let spec = json!({
        "failover": "OtherClusters",
        "ejection": {"consecutiveErrors": 5},
        "retries": {"attempts": 2, "on": ["5xx", "unavailable"]},
    });
    // An ejected replica's trial requests include POSTs, which are retried only on request.
    let mut retrying: serde_json::Value = serde_json::from_str(&policy("web", &spec))?;
    retrying["metadata"]["labels"] = json!({"maille.dev/retry-methods": "all"});
    for site in [&west, &east] {
        site.apply(&[retrying.to_string()]).await?;
    }
    west.await_text("get serviceimports -n shop", "east.test 1/1")
        .await?;

    let rotations = [&west, &east].map(|site| (site, random.random_range(0..3)));
    for (number, faults) in rounds(&mut random).into_iter().enumerate() {
        eprintln!("{faults:?}");
        west.apply(&[canary(random.random_range(10..=60))]).await?;
        for (site, _) in rotations.iter().filter(|(_, round)| *round == number) {
            site.run("ca rotate").await?;
        }
        inject(&west, &east, &faults);
        let start = Instant::now();
        tokio::try_join!(
            send_load(west.service, start),
            call_locally(&east, start),
            expect_findings(&west, &east, &faults, start),
        )?;
    }
    inject(&west, &east, &[Fault::WestReplicas]);
    tokio::try_join!(
        send_load(west.service, Instant::now()),
        await_rotation(&west),
        await_rotation(&east)
    )?;
    all_succeed(west.service).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ejection_does_not_wait_for_the_reporting_interval() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap_with(1, |it| it["loadReportSeconds"] = json!(60));
    let site = Site::start(cluster.await?, 0).await?;
    let spec = json!({"ejection": {"consecutiveErrors": 5, "baseTime": "5m"}});
    site.apply(&[policy("web", &spec)]).await?;
    await_status(site.service, 200).await?;
    set_failing(&site, true);
    for _ in 0..5 {
        send_line(site.service, "GET /").await?;
    }
    expect_findings(&site, &site, &[Fault::EastReplicas], Instant::now()).await
}
