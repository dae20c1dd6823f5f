//! Deaths of controllers under steady load: the leader killed, a follower killed, leadership handed over, every controller restarted in turn. During each endpoints are replaced, destinations
//! are called for the first time, new connections are made and clients are restarted. Nothing may fail and no write may be lost.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::LocalSet;
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

use crate::args::dev::{Dev, Family, Protocol};
use crate::dev::app::tally::Tally;
use crate::dev::demo::{self, FRESH, FRESH_TO_PROGRAMS, Kind, WEB, Workload};
use crate::dev::mesh::{COUNT_LIMIT, Caller, Load, Mesh};
use crate::failure::{Failure, Outcome};

use super::steady::Steady;
use super::streams;
use super::writers::{Writers, Written};
use super::{Check, until};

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
const MEDIAN_LIMIT: Duration = Duration::from_millis(800);
/// When it is given up.
const ACCEPT_LIMIT: Duration = Duration::from_secs(30);
/// Calls to the new destination, and new connections.
const CALLS: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    LeaderKilled,
    FollowerKilled,
    HandedOver,
    RestartedInTurn,
}

pub(super) async fn run(args: &Dev, mesh: &mut Mesh) -> Outcome<Vec<Check>> {
    LocalSet::new().run_until(all(args, mesh)).await
}

async fn all(args: &Dev, mesh: &mut Mesh) -> Outcome<Vec<Check>> {
    let writers = Writers::start(&mesh.controllers, "failover");
    let mut steady = Steady::start(args, mesh)?;
    steady.counting().await?;
    let mut checks = Vec::new();
    let mut times = Vec::new();
    let disturbances = [
        Disturbance::LeaderKilled,
        Disturbance::FollowerKilled,
        Disturbance::HandedOver,
        Disturbance::RestartedInTurn,
    ];
    for (number, disturbance) in disturbances.into_iter().enumerate() {
        let (check, next, time) =
            disturbed(args, mesh, &writers, steady, (disturbance, number)).await?;
        steady = next;
        checks.push(check);
        times.extend(time.filter(|_| disturbance == Disturbance::LeaderKilled));
    }
    streams::settled(mesh).await?;
    let before = streams::connected(mesh).await?;
    // Streams tell the second in which they began: those of this one may be older.
    let since = jiff::Timestamp::now().as_second() + 1;
    while times.len() < args.kills as usize {
        times.push(kill_leader(mesh, &writers).await?);
    }
    let (all_there, proxies) = streams::returned(mesh, &before, 1).await?;
    let [resent, to_grpc] = streams::resent(&proxies, since);
    let switched = proxies.iter().filter(|proxy| proxy.connected_at >= since);
    let switched = switched.count();
    let detail = json!({
        "streamsSwitched": switched,
        "resourceBytesResent": resent,
        "resourceBytesToGrpc": to_grpc,
    });
    let name = "switch-without-resending";
    checks.push(match switched {
        0 if all_there => Check::skipped(
            name,
            "no proxy lost its controller connection; kill more leaders",
        ),
        _ => Check::of(name, all_there && resent.is_empty(), detail),
    });
    let (last, by_kind) = steady.stop().await?;
    let written = writers.stop(&mesh.controllers).await?;
    checks.push(failover_time(times, &last, &by_kind));
    checks.push(no_write_lost(&written));
    Ok(checks)
}

/// One disturbance, with everything that has to go well meanwhile.
async fn disturbed(
    args: &Dev,
    mesh: &mut Mesh,
    writers: &Writers,
    mut before: Steady,
    (disturbance, number): (Disturbance, usize),
) -> Outcome<(Check, Steady, Option<Duration>)> {
    let since = Instant::now();
    let victim = disturb(mesh, disturbance).await?;
    // Only what is sent from here on was certainly not accepted before.
    let done = Instant::now();
    let (replaced, probes) = replace_endpoints(mesh, &mut before).await?;
    let (fresh_calls, fresh_by_kind) = call_first(mesh, number).await?;
    let target = mesh.target(&WEB, demo::API, Family::V4);
    let connections = mesh
        .count(
            Caller::Workload(WEB),
            Load {
                reconnect: true,
                ..Load::of(Protocol::Http1, target, CALLS)
            },
        )
        .await?;
    let (old, by_kind) = before.stop().await?;
    let mut restarted = Steady::start(args, mesh)?;
    restarted.counting().await?;
    let time = accepted(writers, since, done).await?;
    let accepted = time.is_some();
    if let Some(victim) = victim {
        mesh.controllers.start(victim)?;
    }
    mesh.controllers.ready().await?;
    let detail = json!({
        "disturbed": victim.map(|victim| mesh.controllers.members[victim].name),
        "writesAcceptedAfterMillis": time.map(|time| time.as_millis() as u64),
        "endpointsReplaced": replaced,
        "callsMeanwhile": counts(&probes),
        "newDestination": fresh_by_kind,
        "newConnections": counts(&connections),
        "steadyLoad": by_kind,
        "clientRestarted": true,
    });
    Ok((
        Check::calls(
            NAMES[number],
            &total(&[&fresh_calls, &connections, &old, &probes]),
            accepted,
            detail,
        ),
        restarted,
        time,
    ))
}

/// Calls destinations that are new to every kind of client, those of one disturbance: all calls, and those of each kind in short.
async fn call_first(mesh: &mut Mesh, number: usize) -> Outcome<(Tally, Value)> {
    // A program takes a second to start: meanwhile the others call.
    let program = demo::programs(mesh.sets).map(|programs| {
        let load = Load::of(Protocol::Grpc, "", CALLS);
        mesh.client_grpc(&programs.caller, FRESH_TO_PROGRAMS[number], &load)
    });
    let program = program.transpose()?;
    let mut tallies = Vec::new();
    for set in mesh.sets {
        let target = mesh.target(&set.web, FRESH[number], Family::V4);
        let load = Load::of(Protocol::Http1, target, CALLS);
        let tally = mesh.count(Caller::Workload(set.web), load).await?;
        tallies.push((set.kind, tally));
    }
    if let Some(program) = program {
        tallies.push((Kind::Grpc, program.done(COUNT_LIMIT).await?));
    }
    let by_kind = tallies
        .iter()
        .map(|(kind, tally)| (kind.name().to_owned(), counts(tally)));
    let by_kind = Value::Object(by_kind.collect());
    let all = tallies.iter().map(|(_, tally)| tally).collect::<Vec<_>>();
    Ok((total(&all), by_kind))
}

/// How long after `since` a write was acknowledged that was sent after `done`, when the disturbance was complete.
async fn accepted(writers: &Writers, since: Instant, done: Instant) -> Outcome<Option<Duration>> {
    let look = async || Ok((writers.accepted(done).is_some(), writers.accepted(done)));
    let (_, at) = until(ACCEPT_LIMIT, look).await?;
    Ok(at.map(|at| at - since))
}

/// Does it, and says which controller has to be started again.
async fn disturb(mesh: &mut Mesh, disturbance: Disturbance) -> Outcome<Option<usize>> {
    let leader = mesh.controllers.leader().await?;
    match disturbance {
        Disturbance::RestartedInTurn => {
            for member in 0..mesh.controllers.members.len() {
                mesh.controllers.restart(member).await?;
            }
            Ok(None)
        }
        Disturbance::LeaderKilled => mesh.controllers.kill(leader).await.map(|()| Some(leader)),
        Disturbance::FollowerKilled => {
            let follower = (leader + 1) % mesh.controllers.members.len();
            mesh.controllers
                .kill(follower)
                .await
                .map(|()| Some(follower))
        }
        Disturbance::HandedOver => {
            let cluster = mesh.controllers.cluster();
            let request = api::TransferLeadershipRequest {
                member: String::new(),
            };
            let answer = cluster
                .call_once(async |mut client| {
                    Ok(client
                        .transfer_leadership(request.clone())
                        .await?
                        .into_inner())
                })
                .await;
            let leads = answer
                .map_err(|status| Failure::from_status("cannot transfer leadership", &status, &[]))?
                .leader;
            if leads == mesh.controllers.members[leader].name {
                return Err(Failure::failed(format!(
                    "{leads} is still the leader after transferring leadership"
                )));
            }
            Ok(None)
        }
    }
}

/// Starts the other instance of whatever has two, and has the one that runs drain and end. Says who took whose place, and what came of the calls that were
/// made to see it.
async fn replace_endpoints(mesh: &mut Mesh, steady: &mut Steady) -> Outcome<(Vec<String>, Tally)> {
    let mut pairs = demo::in_turn(mesh.sets);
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
        let (takes_part, ()) = until(ACCEPT_LIMIT, async || {
            Ok((answers(mesh, steady, new, &mut probes).await?, ()))
        })
        .await?;
        if !takes_part {
            let waited = ACCEPT_LIMIT.as_secs();
            return Err(Failure::failed(format!(
                "{} is ready but has received no traffic after {waited} s",
                new.name
            )));
        }
    }
    let old: Vec<Workload> = pairs.iter().map(|[old, _]| *old).collect();
    mesh.end_workloads(&old).await?;
    let told = pairs
        .iter()
        .map(|[old, new]| format!("{} by {}", old.name, new.name));
    Ok((told.collect(), probes))
}

/// Whether a new endpoint has answered a client of its kind. What is called to see it may not fail either.
async fn answers(
    mesh: &mut Mesh,
    steady: &mut Steady,
    new: &Workload,
    probes: &mut Tally,
) -> Outcome<bool> {
    if new.kind == Kind::Grpc {
        // A program that starts asks for everything: the one that has called all the while has to hear of it.
        let tally = steady.next_tally(Kind::Grpc).await?;
        return Ok(tally.servers.contains_key(new.name));
    }
    let target = mesh.target(&WEB, demo::API, Family::V4);
    let load = Load::of(Protocol::Http1, target, 20);
    let tally = mesh.count(Caller::Workload(WEB), load).await?;
    *probes = total(&[&*probes, &tally]);
    Ok(tally.servers.contains_key(new.name))
}

/// Kills the leader, waits until writes are accepted again, starts it again.
async fn kill_leader(mesh: &mut Mesh, writers: &Writers) -> Outcome<Duration> {
    let leader = mesh.controllers.leader().await?;
    let since = Instant::now();
    mesh.controllers.kill(leader).await?;
    let time = accepted(writers, since, Instant::now()).await?;
    mesh.controllers.start(leader)?;
    mesh.controllers.ready().await?;
    time.ok_or_else(|| {
        Failure::failed(format!(
            "no write was accepted within {} s after the leader was killed",
            ACCEPT_LIMIT.as_secs()
        ))
    })
}

fn failover_time(mut times: Vec<Duration>, load: &Tally, by_kind: &Value) -> Check {
    let in_order = times
        .iter()
        .map(|time| time.as_millis() as u64)
        .collect::<Vec<_>>();
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or(Duration::MAX);
    let detail = json!({
        "kills": in_order.len(),
        "medianMillis": median.as_millis() as u64,
        "limitMillis": MEDIAN_LIMIT.as_millis() as u64,
        "millis": in_order,
        "steadyLoad": by_kind,
    });
    Check::calls("failover-time", load, median <= MEDIAN_LIMIT, detail)
}

fn no_write_lost(written: &Written) -> Check {
    let lost = written.lost.len() as u64;
    let detail = json!({"acknowledged": written.acknowledged, "attempts": written.attempts, "lost": written.lost.iter().take(10).collect::<Vec<_>>()});
    let passed = lost == 0 && written.acknowledged > 0;
    Check {
        name: "no-write-lost".into(),
        passed,
        sent: written.acknowledged,
        failed: lost,
        refused: 0,
        detail,
    }
}

/// A tally in short.
pub(super) fn counts(tally: &Tally) -> Value {
    json!({"sent": tally.sent, "failed": tally.failed + tally.refused, "p50Micros": tally.latency.p50, "p99Micros": tally.latency.p99})
}

/// The sum of several.
pub(super) fn total(tallies: &[&Tally]) -> Tally {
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
