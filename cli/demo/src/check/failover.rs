//! Controller failover under steady load: leader killed, follower killed, leadership transfer and
//! rolling restart. During each, endpoints are replaced, destinations are called for the first
//! time, new connections are opened and clients restart. No call may fail and no write may be lost.

use std::time::Duration;

use cli_core::cluster::Client;
use cli_core::failure::{Failure, FailureContext, Outcome};
use serde_json::{Value, json};
use tokio::task::LocalSet;
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

use crate::app::tally::Tally;
use crate::args::{Dev, Protocol};
use crate::demo::{self, DataPlane, FRESH, FRESH_PROXYLESS, WEB, Workload};
use crate::load::LoadSpec;
use crate::mesh::{BATCH_TIMEOUT, DemoMesh};

use super::steady::SteadyLoad;
use super::streams;
use super::writers::{WriteStats, Writers};
use super::{DemoCheck, poll_until};

pub(super) const NAMES: [&str; 7] = [
    "leader-killed",
    "follower-killed",
    "leadership-handed-over",
    "controllers-restarted",
    "failover-time",
    "no-write-lost",
    "switch-without-resending",
];

/// The maximum median time until writes are accepted again.
const MAX_MEDIAN: Duration = Duration::from_millis(800);
/// How long to wait for writes, or a new endpoint's traffic, before giving up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of calls to a new destination, and of new connections.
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
    // Stream start times are whole seconds, so a stream from the current second may be older.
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

/// Runs one disruption, with all the operations that must succeed during it.
async fn check_disruption(
    args: &Dev,
    mesh: &mut DemoMesh,
    writers: &Writers,
    mut before: SteadyLoad,
    (disruption, number): (Disruption, usize),
) -> Outcome<(DemoCheck, SteadyLoad, Option<Duration>)> {
    let since = Instant::now();
    let victim = disrupt(mesh, disruption).await?;
    // Only a write sent from here on was certainly not accepted before the disruption.
    let done = Instant::now();
    let (replaced, probes) = replace_endpoints(mesh, &mut before).await?;
    let (fresh_calls, fresh_by_kind) = call_fresh(mesh, number).await?;
    let load = LoadSpec::http(CALLS).reconnecting();
    let connections = mesh.run_load(&WEB, demo::API, &load).await?;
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
        "callsMeanwhile": probes.summary(),
        "newDestination": fresh_by_kind,
        "newConnections": connections.summary(),
        "steadyLoad": by_kind,
        "clientRestarted": true,
    });
    let total = Tally::sum([&fresh_calls, &connections, &old, &probes]);
    let check = DemoCheck::from_tally(NAMES[number], &total, accepted, detail);
    Ok((check, restarted, time))
}

/// Calls a new destination from every kind of client. Returns the total and a summary per kind.
async fn call_fresh(mesh: &mut DemoMesh, number: usize) -> Outcome<(Tally, Value)> {
    // A proxyless gRPC app takes a second to start, so the other clients run meanwhile.
    let proxyless = demo::proxyless_apps(mesh.sets).map(|apps| {
        let load = LoadSpec::batch(Protocol::Grpc, CALLS);
        mesh.start_load(&apps.caller, FRESH_PROXYLESS[number], &load)
    });
    let proxyless = proxyless.transpose()?;
    let mut tallies = Vec::new();
    for set in mesh.sets {
        let load = LoadSpec::http(CALLS);
        let tally = mesh.run_load(&set.web, FRESH[number], &load).await?;
        tallies.push((set.kind, tally));
    }
    if let Some(proxyless) = proxyless {
        tallies.push((DataPlane::Grpc, proxyless.wait(BATCH_TIMEOUT).await?));
    }
    let by_kind = tallies
        .iter()
        .map(|(kind, tally)| (kind.name().to_owned(), tally.summary()));
    let by_kind = Value::Object(by_kind.collect());
    Ok((Tally::sum(tallies.iter().map(|(_, tally)| tally)), by_kind))
}

/// Returns the time from `since` to the first acknowledgement of a write sent after `done`, when
/// the disruption was complete.
async fn time_to_accept(
    writers: &Writers,
    since: Instant,
    done: Instant,
) -> Outcome<Option<Duration>> {
    let probe = async || Ok(writers.first_ack_after(done));
    let at = poll_until(RECOVERY_TIMEOUT, probe, Option::is_some).await?;
    Ok(at.map(|at| at - since))
}

/// Applies the disruption, and returns the controller that must be started again, if any.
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
            let request = api::TransferLeadershipRequest::default;
            let call = async |mut client: Client| client.transfer_leadership(request()).await;
            let response = cluster
                .call_once(call)
                .await
                .rpc_context("cannot transfer leadership")?;
            let new_leader = response.into_inner().leader;
            if new_leader == mesh.controllers.members[leader].name {
                return Err(Failure::failed(format!(
                    "{new_leader} is still the leader after transferring leadership"
                )));
            }
            Ok(None)
        }
    }
}

/// Starts the spare of each workload pair, then drains and stops the running instance. Returns the
/// replacements and the tally of the probe calls.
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
        // An endpoint gets traffic only once its clients have received the update.
        let probe = async || has_served(mesh, steady, new, &mut probes).await;
        if !poll_until(RECOVERY_TIMEOUT, probe, |served| *served).await? {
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

/// Returns whether a new endpoint has served a client of its kind. Probes must not fail either.
async fn has_served(
    mesh: &mut DemoMesh,
    steady: &mut SteadyLoad,
    new: &Workload,
    probes: &mut Tally,
) -> Outcome<bool> {
    if new.kind == DataPlane::Grpc {
        // A new app fetches all config at startup, so test the update on the long-running one.
        let tally = steady.next_tally(DataPlane::Grpc).await?;
        return Ok(tally.servers.contains_key(new.name));
    }
    let tally = mesh.run_load(&WEB, demo::API, &LoadSpec::http(20)).await?;
    *probes = Tally::sum([&*probes, &tally]);
    Ok(tally.servers.contains_key(new.name))
}

/// Kills the leader, waits until writes are accepted again, and restarts it.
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
    DemoCheck::from_tally("failover-time", load, true, detail).usually_within(
        "the median time to the next write",
        median,
        MAX_MEDIAN,
    )
}

fn no_write_lost(summary: &WriteStats) -> DemoCheck {
    let lost = summary.lost.len() as u64;
    let detail = json!({"acknowledged": summary.acknowledged, "attempts": summary.attempts, "lost": summary.lost.iter().take(10).collect::<Vec<_>>()});
    let passed = lost == 0 && summary.acknowledged > 0;
    DemoCheck::new("no-write-lost", passed, detail).counts(summary.acknowledged, lost, 0)
}
