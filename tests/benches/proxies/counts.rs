//! The instructions, allocations and system calls of a sidecar pair for each request, by callgrind
//! and strace. Unlike CPU time, they show a change of a few percent on a busy machine.
//!
//! The run fails if a count exceeds the one in `counts.json` by more than [`TOLERANCE`]. With
//! `UPDATE_COUNTS=1`, it records the new counts instead.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, repository};
use maille_tests::load::LoadProtocol::{Grpc, Http1, Http1LargeResponse, TcpEcho};
use maille_tests::process::{self, Process};
use maille_tests::wait;
use serde::{Deserialize, Serialize};

use crate::cases::{Case, case};
use crate::comparison::settings::Build;
use crate::comparison::table::median;
use crate::maille;
use crate::pair::ProxyPair;

/// Each load has one request in flight. With more, the counts would depend on how requests happen
/// to be batched.
const CASES: [Case; 4] = [
    case("http1", Http1, 1),
    case("grpc", Grpc, 1),
    case("http1-64k", Http1LargeResponse, 1),
    case("tcp-echo", TcpEcho, 1),
];
const TOLERANCE: f64 = 1.03;
const RECORD: &str = "tests/benches/proxies/counts.json";
const ROUNDS: usize = 3;
const LOAD_DURATION: Duration = Duration::from_secs(1);
const TOOL_TIMEOUT: Duration = Duration::from_secs(30);
/// The functions of jemalloc that return new memory.
const ALLOCATORS: [&str; 5] = [
    "_rjem_malloc",
    "_rjem_mallocx",
    "_rjem_calloc",
    "_rjem_realloc",
    "_rjem_rallocx",
];

/// The cost of one request in both sidecars.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RequestCounts {
    instructions: f64,
    allocations: f64,
    system_calls: f64,
}

/// The part of [`RequestCounts`] that callgrind measures.
#[derive(Debug, Default)]
struct Profile {
    instructions: f64,
    allocations: f64,
}

impl Profile {
    /// Adds the totals of a dump, in which a `cfn=` line names the callee of the next `calls=`.
    fn add(&mut self, dump: &str) -> anyhow::Result<()> {
        let mut callee = "";
        for line in dump.lines() {
            if let Some(total) = line.strip_prefix("totals: ") {
                self.instructions += total.parse::<f64>()?;
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = name;
            } else if let Some((calls, _)) = line
                .strip_prefix("calls=")
                .and_then(|it| it.split_once(' '))
                && ALLOCATORS.contains(&callee)
            {
                self.allocations += calls.parse::<f64>()?;
            }
        }
        Ok(())
    }
}

/// The counts of each load, by architecture.
type Record = BTreeMap<String, BTreeMap<String, RequestCounts>>;

pub(crate) fn run(directory: &Path) -> anyhow::Result<()> {
    // On two threads, a race decides whether the client and the server write a head and its body
    // together, which adds noise to gRPC's counts.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let measured = runtime.enable_all().build()?.block_on(measure(directory))?;
    let (path, architecture) = (repository(RECORD), std::env::consts::ARCH);
    let mut record: Record = serde_json::from_slice(&std::fs::read(&path)?)?;
    let recorded = record.remove(architecture).unwrap_or_default();
    println!(
        "\nInstructions, allocations and system calls for each request, and ratios to {RECORD}"
    );
    let mut grown = Vec::new();
    for (name, now) in &measured {
        let ratios = recorded.get(name).map_or([f64::INFINITY; 3], |before| {
            [
                now.instructions / before.instructions,
                now.allocations / before.allocations,
                now.system_calls / before.system_calls,
            ]
        });
        println!(
            "{name:14}{:>9.0} ({:.3}){:>8.2} ({:.3}){:>8.2} ({:.3})",
            now.instructions, ratios[0], now.allocations, ratios[1], now.system_calls, ratios[2]
        );
        if ratios.iter().any(|ratio| *ratio > TOLERANCE) {
            grown.push(name.clone());
        }
    }
    if std::env::var_os("UPDATE_COUNTS").is_some() {
        record.insert(architecture.to_owned(), measured);
        return Ok(std::fs::write(
            path,
            serde_json::to_string_pretty(&record)? + "\n",
        )?);
    }
    ensure!(
        grown.is_empty(),
        "the counts of {} exceed those recorded for {architecture}; if that is intended, run \
         `UPDATE_COUNTS=1 CASES=counts make bench ARGS=proxies`",
        grown.join(", ")
    );
    Ok(())
}

async fn measure(directory: &Path) -> anyhow::Result<BTreeMap<String, RequestCounts>> {
    let (_server, backend) = crate::start_backend().await?;
    let launcher = directory.join("callgrind");
    let script = format!(
        "#!/bin/sh\nexec valgrind --tool=callgrind --compress-strings=no \
         --callgrind-out-file=\"$0.%p\" '{}' \"$@\"\n",
        Binaries::get().proxy().display()
    );
    std::fs::write(&launcher, script)?;
    std::fs::set_permissions(&launcher, PermissionsExt::from_mode(0o755))?;
    let build = Build {
        proxy: launcher,
        ..Build::current()
    };
    let emulated = maille::start_build(&build, &[backend], "").await?;
    let native = maille::start(backend, "").await?;
    let mut counts = BTreeMap::new();
    for case in CASES {
        let mut profiles = Vec::new();
        let mut calls = Vec::new();
        for pair in [&emulated.pair, &native.pair] {
            pair.wait_until_ready(&[case]).await?;
        }
        for _ in 0..ROUNDS {
            profiles.push(profile(&emulated.pair, case, directory).await?);
            calls.push(count_system_calls(&native.pair, case, directory).await?);
        }
        let medians = RequestCounts {
            instructions: median(profiles.iter().map(|it| it.instructions)).round(),
            allocations: round_to_hundredths(median(profiles.iter().map(|it| it.allocations))),
            system_calls: round_to_hundredths(median(calls)),
        };
        counts.insert(case.name.to_owned(), medians);
    }
    Ok(counts)
}

fn round_to_hundredths(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

async fn profile(pair: &ProxyPair, case: Case, directory: &Path) -> anyhow::Result<Profile> {
    command_callgrind(pair, "zero").await?;
    let requests = pair.measure(case, LOAD_DURATION).await?.requests;
    command_callgrind(pair, "dump").await?;
    let mut total = Profile::default();
    for entry in std::fs::read_dir(directory)? {
        // A dump is named `callgrind.<pid>.<number>`.
        let path = entry?.path();
        let is_dump_of = |pid| {
            path.with_extension("")
                .ends_with(format!("callgrind.{pid}"))
        };
        if pair.pids.iter().any(is_dump_of) {
            total.add(&std::fs::read_to_string(&path)?)?;
            std::fs::remove_file(path)?;
        }
    }
    ensure!(total.instructions > 0.0, "callgrind wrote no dump");
    ensure!(total.allocations > 0.0, "no dump names {ALLOCATORS:?}");
    Ok(Profile {
        instructions: total.instructions / requests as f64,
        allocations: total.allocations / requests as f64,
    })
}

async fn command_callgrind(pair: &ProxyPair, command: &str) -> anyhow::Result<()> {
    for pid in &pair.pids {
        let arguments = [&format!("--pid={pid}"), command];
        let output = process::run(Path::new("vgdb"), &arguments, TOOL_TIMEOUT).await?;
        ensure!(output.code == Some(0), "{output:?}");
    }
    Ok(())
}

async fn count_system_calls(pair: &ProxyPair, case: Case, directory: &Path) -> anyhow::Result<f64> {
    let (directory, pids) = (tempfile::tempdir_in(directory)?, pair.pids.iter());
    let mut arguments = Vec::from_iter(pids.map(|pid| format!("--attach={pid}")));
    arguments.extend(["-c", "-f", "--summary-columns=calls,name"].map(str::to_owned));
    let mut strace = Process::start("strace", directory.path(), Path::new("strace"), &arguments)?;
    wait::until("strace has attached", TOOL_TIMEOUT, async || {
        let log = strace.log();
        wait::ensure(log.matches("attached").count() >= pair.pids.len(), log)
    })
    .await?;
    let requests = pair.measure(case, LOAD_DURATION).await?.requests;
    strace.signal(rustix::process::Signal::INT)?;
    strace.wait_exit(TOOL_TIMEOUT).await?;
    let summary = strace.log();
    let total = summary.lines().find_map(|line| line.strip_suffix(" total"));
    let total = total.with_context(|| format!("strace printed no total: {summary}"))?;
    Ok(total.trim().parse::<f64>()? / requests as f64)
}
