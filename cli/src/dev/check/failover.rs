//! Deaths of controllers under steady load: the leader killed, a follower killed, leadership handed over, every controller restarted in turn. During each endpoints are replaced, destinations
//! are called for the first time, new connections are made and clients are restarted. Nothing may fail and no write may be lost.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::LocalSet;
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

use crate::args::dev::{Dev, Family, Protocol};
use crate::dev::app::tally::Tally;
use crate::dev::demo::{self, DataPlane, FRESH, FRESH_PROXYLESS, WEB, Workload};
use crate::dev::mesh::{BATCH_TIMEOUT, Caller, DemoMesh, LoadSpec};
use crate::failure::{Failure, Outcome};

use super::steady::SteadyLoad;
use super::streams;
use super::writers::{WriteStats, Writers};
use super::{DemoCheck, poll_until};

/// The checks' names.
pub(super) const NAMES: [&str; 7] = [
    "leader-killed",
    "follower-killed",
    "leadership-handed-over",
    "controllers-restarted",
    "failover-time",
    "no-write-lost",
    "switch-without-resending",
];

/// The time within which writes are to be accepted again, in the median.
const MAX_MEDIAN: Duration = Duration::from_millis(800);
/// When it is given up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Calls to the new destination, and new connections.
const CALLS: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disruption {
    LeaderKilled,
    FollowerKilled,
    LeaderTransfer,
    RollingRestart,
}

pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    LocalSet::new().run_until(run_local(args, mesh)).await
}

async fn run_local(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let writers = Writers::start(&mesh.controllers, "failover");
    let mut steady = SteadyLoad::start(args, mesh)?;
    steady.await_first_call().await?;
    let mut checks = Vec::new();
    let mut times = Vec::new();
    let disruptions = [
        Disruption::LeaderKilled,
        Disruption::FollowerKilled,
        Disruption::LeaderTransfer,
        Disruption::RollingRestart,
    ];
    for (number, disruption) in disruptions.into_iter().enumerate() {
        let (check, next, time) =
            check_disruption(args, mesh, &writers, steady, (disruption, number)).await?;
        steady = next;
        checks.push(check);
        times.extend(time.filter(|_| disruption == Disruption::LeaderKilled));
    }
    streams::await_converged(mesh).await?;
    let before = streams::connected_nodes(mesh).await?;
    // Streams tell the second in which they began: those of this one may be older.
    let since = jiff::Timestamp::now().as_second() + 1;
    while times.len() < args.kills as usize {
        times.push(kill_leader(mesh, &writers).await?);
    }
    let (all_reconnected, proxies) = streams::await_reconnected(mesh, &before, 1).await?;
    let [resent, to_grpc] = streams::resent_bytes(&proxies, since);
    let switched = proxies.iter().filter(|proxy| proxy.connected_at >= since);
    let switched = switched.count();
    let detail = json!({
        "streamsSwitched": switched,
        "resourceBytesResent": resent,
        "resourceBytesToGrpc": to_grpc,
    });
    let name = "switch-without-resending";
    checks.push(match switched {
        0 if all_reconnected => DemoCheck::skipped(
            name,
            "no proxy lost its controller connection; kill more leaders",
        ),
        _ => DemoCheck::new(name, all_reconnected && resent.is_empty(), detail),
    });
    let (last, by_kind) = steady.stop().await?;
    let summary = writers.stop(&mesh.controllers).await?;
    checks.push(failover_time(times, &last, &by_kind));
    checks.push(no_write_lost(&summary));
    Ok(checks)
}

/// One disturbance, with everything that has to go well meanwhile.
async fn check_disruption(
    args: &Dev,
    mesh: &mut DemoMesh,
    writers: &Writers,
    mut before: SteadyLoad,
    (disruption, number): (Disruption, usize),
) -> Outcome<(DemoCheck, SteadyLoad, Option<Duration>)> {
    let since = Instant::now();
    let victim = disrupt(mesh, disruption).await?;
    // Only what is sent from here on was certainly not accepted before.
    let done = Instant::now();
    let (replaced, probes) = replace_endpoints(mesh, &mut before).await?;
    let (fresh_calls, fresh_by_kind) = call_fresh(mesh, number).await?;
    let target = mesh.target(&WEB, demo::API, Family::V4);
    let connections = mesh
        .run_load(
            Caller::Workload(WEB),
            LoadSpec {
                reconnect: true,
                ..LoadSpec::batch(Protocol::Http1, target, CALLS)
            },
        )
        .await?;
    let (old, by_kind) = before.stop().await?;
    let mut restarted = SteadyLoad::start(args, mesh)?;
    restarted.await_first_call().await?;
    let time = time_to_accept(writers, since, done).await?;
    let accepted = time.is_some();
    if let Some(victim) = victim {
        mesh.controllers.start(victim)?;
    }
    mesh.controllers.ready().await?;
    let detail = json!({
        "disturbed": victim.map(|victim| mesh.controllers.members[victim].name),
        "writesAcceptedAfterMillis": time.map(|time| time.as_millis() as u64),
        "endpointsReplaced": replaced,
        "callsMeanwhile": summarize(&probes),
        "newDestination": fresh_by_kind,
        "newConnections": summarize(&connections),
        "steadyLoad": by_kind,
        "clientRestarted": true,
    });
    Ok((
        DemoCheck::from_tally(
            NAMES[number],
            &sum_tallies(&[&fresh_calls, &connections, &old, &probes]),
            accepted,
            detail,
        ),
        restarted,
        time,
    ))
}

/// Calls destinations that are new to every kind of client, those of one disturbance: all calls, and those of each kind in short.
async fn call_fresh(mesh: &mut DemoMesh, number: usize) -> Outcome<(Tally, Value)> {
    // A program takes a second to start: meanwhile the others call.
    let proxyless = demo::proxyless_apps(mesh.sets).map(|programs| {
        let load = LoadSpec::batch(Protocol::Grpc, "", CALLS);
        mesh.start_grpc_client(&programs.caller, FRESH_PROXYLESS[number], &load)
    });
    let proxyless = proxyless.transpose()?;
    let mut tallies = Vec::new();
    for set in mesh.sets {
        let target = mesh.target(&set.web, FRESH[number], Family::V4);
        let load = LoadSpec::batch(Protocol::Http1, target, CALLS);
        let tally = mesh.run_load(Caller::Workload(set.web), load).await?;
        tallies.push((set.kind, tally));
    }
    if let Some(proxyless) = proxyless {
        tallies.push((DataPlane::Grpc, proxyless.wait(BATCH_TIMEOUT).await?));
    }
    let by_kind = tallies
        .iter()
        .map(|(kind, tally)| (kind.name().to_owned(), summarize(tally)));
    let by_kind = Value::Object(by_kind.collect());
    let all_tallies = tallies.iter().map(|(_, tally)| tally).collect::<Vec<_>>();
    Ok((sum_tallies(&all_tallies), by_kind))
}

/// How long after `since` a write was acknowledged that was sent after `done`, when the disturbance was complete.
async fn time_to_accept(
    writers: &Writers,
    since: Instant,
    done: Instant,
) -> Outcome<Option<Duration>> {
    let probe = async || {
        Ok((
            writers.first_ack_after(done).is_some(),
            writers.first_ack_after(done),
        ))
    };
    let (_, at) = poll_until(RECOVERY_TIMEOUT, probe).await?;
    Ok(at.map(|at| at - since))
}

/// Does it, and says which controller has to be started again.
async fn disrupt(mesh: &mut DemoMesh, disruption: Disruption) -> Outcome<Option<usize>> {
    let leader = mesh.controllers.leader().await?;
    match disruption {
        Disruption::RollingRestart => {
            for member in 0..mesh.controllers.members.len() {
                mesh.controllers.restart(member).await?;
            }
            Ok(None)
        }
        Disruption::LeaderKilled => mesh.controllers.kill(leader).await.map(|()| Some(leader)),
        Disruption::FollowerKilled => {
            let follower = (leader + 1) % mesh.controllers.members.len();
            mesh.controllers
                .kill(follower)
                .await
                .map(|()| Some(follower))
        }
        Disruption::LeaderTransfer => {
            let cluster = mesh.controllers.cluster();
            let request = api::TransferLeadershipRequest {
                member: String::new(),
            };
            let response = cluster
                .call_once(async |mut client| {
                    Ok(client
                        .transfer_leadership(request.clone())
                        .await?
                        .into_inner())
                })
                .await;
            let new_leader = response
                .map_err(|status| Failure::from_status("cannot transfer leadership", &status, &[]))?
                .leader;
            if new_leader == mesh.controllers.members[leader].name {
                return Err(Failure::failed(format!(
                    "{new_leader} is still the leader after transferring leadership"
                )));
            }
            Ok(None)
        }
    }
}

/// Starts the other instance of whatever has two, and has the one that runs drain and end. Says who took whose place, and what came of the calls that were
/// made to see it.
async fn replace_endpoints(
    mesh: &mut DemoMesh,
    steady: &mut SteadyLoad,
) -> Outcome<(Vec<String>, Tally)> {
    let mut pairs = demo::replaceable_pairs(mesh.sets);
    for pair in &mut pairs {
        if !mesh.apps.contains_key(pair[0].name) {
            pair.reverse();
        }
    }
    for [_, new] in &pairs {
        mesh.run_workload(new).await?;
    }
    let mut probes = Tally::default();
    for [_, new] in &pairs {
        mesh.await_ready(new).await?;
        // It takes traffic only once its callers have heard of it.
        let (has_traffic, ()) = poll_until(RECOVERY_TIMEOUT, async || {
            Ok((has_served(mesh, steady, new, &mut probes).await?, ()))
        })
        .await?;
        if !has_traffic {
            let waited = RECOVERY_TIMEOUT.as_secs();
            return Err(Failure::failed(format!(
                "{} is ready but has received no traffic after {waited} s",
                new.name
            )));
        }
    }
    let old: Vec<Workload> = pairs.iter().map(|[old, _]| *old).collect();
    mesh.stop_workloads(&old).await?;
    let replaced = pairs
        .iter()
        .map(|[old, new]| format!("{} by {}", old.name, new.name));
    Ok((replaced.collect(), probes))
}

/// Whether a new endpoint has answered a client of its kind. What is called to see it may not fail either.
async fn has_served(
    mesh: &mut DemoMesh,
    steady: &mut SteadyLoad,
    new: &Workload,
    probes: &mut Tally,
) -> Outcome<bool> {
    if new.kind == DataPlane::Grpc {
        // A program that starts asks for everything: the one that has called all the while has to hear of it.
        let tally = steady.next_tally(DataPlane::Grpc).await?;
        return Ok(tally.servers.contains_key(new.name));
    }
    let target = mesh.target(&WEB, demo::API, Family::V4);
    let load = LoadSpec::batch(Protocol::Http1, target, 20);
    let tally = mesh.run_load(Caller::Workload(WEB), load).await?;
    *probes = sum_tallies(&[&*probes, &tally]);
    Ok(tally.servers.contains_key(new.name))
}

/// Kills the leader, waits until writes are accepted again, starts it again.
async fn kill_leader(mesh: &mut DemoMesh, writers: &Writers) -> Outcome<Duration> {
    let leader = mesh.controllers.leader().await?;
    let since = Instant::now();
    mesh.controllers.kill(leader).await?;
    let time = time_to_accept(writers, since, Instant::now()).await?;
    mesh.controllers.start(leader)?;
    mesh.controllers.ready().await?;
    time.ok_or_else(|| {
        Failure::failed(format!(
            "no write was accepted within {} s after the leader was killed",
            RECOVERY_TIMEOUT.as_secs()
        ))
    })
}

fn failover_time(mut times: Vec<Duration>, load: &Tally, by_kind: &Value) -> DemoCheck {
    let in_order = times
        .iter()
        .map(|time| time.as_millis() as u64)
        .collect::<Vec<_>>();
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or(Duration::MAX);
    let detail = json!({
        "kills": in_order.len(),
        "medianMillis": median.as_millis() as u64,
        "limitMillis": MAX_MEDIAN.as_millis() as u64,
        "millis": in_order,
        "steadyLoad": by_kind,
    });
    DemoCheck::from_tally("failover-time", load, median <= MAX_MEDIAN, detail)
}

fn no_write_lost(summary: &WriteStats) -> DemoCheck {
    let lost = summary.lost.len() as u64;
    let detail = json!({"acknowledged": summary.acknowledged, "attempts": summary.attempts, "lost": summary.lost.iter().take(10).collect::<Vec<_>>()});
    let passed = lost == 0 && summary.acknowledged > 0;
    DemoCheck {
        name: "no-write-lost".into(),
        passed,
        sent: summary.acknowledged,
        failed: lost,
        refused: 0,
        detail,
    }
}

/// A tally in short.
pub(super) fn summarize(tally: &Tally) -> Value {
    json!({"sent": tally.sent, "failed": tally.failed + tally.refused, "p50Micros": tally.latency.p50, "p99Micros": tally.latency.p99})
}

/// The sum of several.
pub(super) fn sum_tallies(tallies: &[&Tally]) -> Tally {
    let mut sum = Tally::default();
    for tally in tallies {
        sum.sent += tally.sent;
        sum.ok += tally.ok;
        sum.failed += tally.failed;
        sum.refused += tally.refused;
        sum.connections += tally.connections;
        for (server, count) in &tally.servers {
            *sum.servers.entry(server.clone()).or_default() += count;
        }
        sum.errors.extend(tally.errors.iter().cloned());
    }
    sum
}
