//! The environment variables that select cases, peers, rounds and builds.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::process;

const DEFAULT_ROUNDS: usize = 9;
const CONTROLLERS: usize = 3;
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns whether the list in `variable` contains `name`. An unset variable selects everything.
pub(crate) fn is_selected(variable: &str, name: &str) -> bool {
    let list = std::env::var(variable).ok();
    list.is_none_or(|list| list.split(',').any(|selected| selected == name))
}

/// Returns whether `CASES` selects a case or its group.
pub(crate) fn is_case_selected(group: &str, name: &str) -> bool {
    is_selected("CASES", group) || is_selected("CASES", name)
}

/// Fails if the list in `variable` has a name that is not `known`.
pub(crate) fn validate(variable: &str, known: &[&str]) -> anyhow::Result<()> {
    let list = std::env::var(variable).ok();
    // Maille can run without peers, but not without cases.
    let list = list.filter(|list| variable != "PEERS" || !list.is_empty());
    for name in list.iter().flat_map(|list| list.split(',')) {
        ensure!(
            known.contains(&name),
            "{variable} has the unknown name `{name}`; choose from {}",
            known.join(",")
        );
    }
    Ok(())
}

pub(super) fn rounds() -> anyhow::Result<usize> {
    let Ok(text) = std::env::var("ROUNDS") else {
        return Ok(DEFAULT_ROUNDS);
    };
    let rounds: NonZeroUsize = text.parse().context("ROUNDS must be a positive integer")?;
    Ok(rounds.get())
}

/// Prints the path and version of each build, of Envoy and of one other peer.
pub(crate) async fn print_versions(peer: &'static str, program: &Path) -> anyhow::Result<()> {
    let builds = Build::selected().into_iter();
    let mut programs = Vec::from_iter(builds.map(|it| (it.name, it.proxy, "--version")));
    programs.push(("envoy", Binaries::get().envoy(), "--version"));
    programs.push((peer, program.to_owned(), "-v"));
    for (name, program, flag) in programs {
        let output = process::run(&program, &[flag], VERSION_TIMEOUT).await?;
        let text = output.stdout + &output.stderr;
        let version = text.trim().lines().next().unwrap_or_default();
        println!("{name:14}{}: {version}", program.display());
    }
    Ok(())
}

/// One build of Maille.
pub(crate) struct Build {
    pub(crate) name: &'static str,
    pub(crate) proxy: PathBuf,
    pub(crate) controller: PathBuf,
}

impl Build {
    /// Returns the build under test.
    pub(crate) fn current() -> Build {
        Build::in_directory("maille", Binaries::get().directory())
    }

    /// Returns the build under test, and then those of `BASELINE_BIN`.
    pub(crate) fn selected() -> Vec<Build> {
        let mut builds = vec![Build::current()];
        let baselines = std::env::var_os("BASELINE_BIN").filter(|list| !list.is_empty());
        for directory in baselines.iter().flat_map(std::env::split_paths) {
            let name = format!("baseline-{}", builds.len()).leak();
            builds.push(Build::in_directory(name, &directory));
        }
        builds
    }

    fn in_directory(name: &'static str, directory: &Path) -> Build {
        Build {
            name,
            proxy: directory.join("maille-proxy"),
            controller: directory.join("maille-controller"),
        }
    }

    pub(crate) async fn start_cluster(&self) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::prepare(CONTROLLERS, |_| ()).await?;
        for index in 0..CONTROLLERS {
            cluster.start_binary(index, &self.controller)?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }
}
