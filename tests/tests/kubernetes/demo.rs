//! What `make demo-kubernetes` starts, as a person has it: calls over mutual TLS in its picture, and nothing of it is left after Ctrl-C.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::process::{self, Process};
use maille_tests::wait;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::calls::getting_started::identity;

const SHOP: &str = "shop";
const CALLERS: [&str; 2] = ["web", "batch"];
/// The last line of each picture.
const PICTURE_END: &str = "Ctrl-C ends it.";
/// A cluster, the mesh in it and the shop, on a busy machine.
const SHOW_LIMIT: Duration = Duration::from_secs(300);
/// From Ctrl-C to the program's end.
const END_LIMIT: Duration = Duration::from_secs(60);
/// A look at the machine's rules.
const LOOK_LIMIT: Duration = Duration::from_secs(10);

const NETWORKS: &str = "/run/netns";
const CGROUPS: &str = "/sys/fs/cgroup";
const PROCESSES: &str = "/proc";

/// Starts the program and presses Ctrl-C once `is_time` says so, by the directory of its cluster and by what it has printed. Answers how it ended and
/// all that it has printed; an error where the machine still knows of its cluster.
fn interrupted(
    what: &str,
    is_time: impl Fn(&Path, &str) -> bool,
) -> anyhow::Result<(ExitStatus, String)> {
    let _room = Kubernetes::room();
    tokio::runtime::Runtime::new()?.block_on(interrupt(what, is_time))
}

async fn interrupt(
    what: &str,
    is_time: impl Fn(&Path, &str) -> bool,
) -> anyhow::Result<(ExitStatus, String)> {
    let rules_before = rules().await?;
    let logs = tempfile::tempdir()?;
    let program = [Binaries::get().demo_kubernetes()];
    // In a process group of its own, as a shell starts it: Ctrl-C is for all of the group.
    let mut demo = Process::start("demo", logs.path(), Path::new("setsid"), &program)?;
    let pid = demo.pid().context("nobody has waited for it")?;
    let group = Pid::from_raw(pid.cast_signed()).context("it has a number")?;
    let cluster = format!("maille-k8s-{pid}-0");
    let directory = std::env::temp_dir().join(&cluster);

    let shown = wait::until(what, SHOW_LIMIT, async || match demo.alive() {
        Ok(()) => wait::ensure(is_time(&directory, &demo.log()), demo.tail()).map(Ok),
        Err(ended) => Ok(Err(ended)),
    });
    let shown = shown.await;
    let known = traces(&cluster);
    // Whatever has come of it: nothing is to be left.
    let told = kill_process_group(group, Signal::INT);
    let ended = demo.ended(END_LIMIT).await;
    shown??;
    told?;
    let ended = ended?;
    for place in [
        Path::new(NETWORKS),
        Path::new(CGROUPS),
        Path::new(PROCESSES),
        &directory,
    ] {
        let is_known = known.iter().any(|trace| trace.starts_with(place));
        ensure!(is_known, "{} had nothing of it: {known:?}", place.display());
    }
    let left = traces(&cluster);
    ensure!(left.is_empty(), "{left:?} are left\n{}", demo.tail());
    let rules = rules().await?;
    ensure!(rules == rules_before, "{rules_before:?} became {rules:?}");
    Ok((ended, demo.log()))
}

/// Where the machine knows of a cluster: its network, its directory, its control groups, and the processes that are in them or see its mounts.
fn traces(cluster: &str) -> Vec<PathBuf> {
    // The first version of control groups has a folder for each controller.
    let groups = inside(CGROUPS).chain(inside(CGROUPS).flat_map(inside));
    let places = inside(NETWORKS)
        .chain(inside(std::env::temp_dir()))
        .chain(groups);
    let named = places.filter(|place| place.ends_with(cluster));
    let is_in_it = |process: &PathBuf| {
        // Processes come and go.
        let read = |file: &str| fs::read(process.join(file)).unwrap_or_default();
        let says = |file: &str| String::from_utf8_lossy(&read(file)).contains(cluster);
        // One that has ended and was not waited for has no command line any more.
        !read("cmdline").is_empty() && (says("cgroup") || says("mountinfo"))
    };
    named.chain(inside(PROCESSES).filter(is_in_it)).collect()
}

fn inside(directory: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// What the machine's own network does with packets.
async fn rules() -> anyhow::Result<Vec<String>> {
    let mut rules = Vec::new();
    for program in ["iptables-save", "ip6tables-save"] {
        let done = process::run(Path::new(program), &[] as &[&str], LOOK_LIMIT).await?;
        ensure!(done.code == Some(0), "{program}: {}", done.err);
        // The other lines count, and tell the time.
        let lines = done.out.lines().filter(|line| line.starts_with("-A"));
        rules.extend(lines.map(str::to_owned));
    }
    Ok(rules)
}

/// Whether the last whole picture has calls of every caller that their server saw as this caller's, and the sidecars' own count of them.
fn shows_mutual_tls(printed: &str) -> bool {
    let Some((whole, _)) = printed.rsplit_once(PICTURE_END) else {
        return false;
    };
    let picture = whole.rsplit(PICTURE_END).next().unwrap_or_default();
    let is_seen = |caller: &str| {
        let (begin, identity) = (format!("{caller}: "), identity(SHOP, caller));
        let mut lines = picture.lines();
        lines.any(|line| line.starts_with(&begin) && line.contains(&identity))
    };
    picture.contains("\nshop/api:80 ") && CALLERS.into_iter().all(is_seen)
}

#[test]
fn the_demo_shows_calls_over_mutual_tls_until_ctrl_c() -> anyhow::Result<()> {
    let is_time = |_: &Path, printed: &str| shows_mutual_tls(printed);
    let (ended, printed) = interrupted("a picture shows mutual TLS", is_time)?;
    ensure!(ended.success(), "{ended}: {printed}");
    ensure!(printed.ends_with("All of it is gone.\n"), "{printed}");
    Ok(())
}

#[test]
fn ctrl_c_takes_the_demo_away_while_it_is_brought_up() -> anyhow::Result<()> {
    let is_time = |directory: &Path, _: &str| directory.join("log/kubelet.log").exists();
    interrupted("the node is started", is_time).map(drop)
}
