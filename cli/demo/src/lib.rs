//! `maille dev`: runs a complete mesh on one machine, as a demo or as a conformance check.
//!
//! The demo applications (`app`) are unaware of the mesh. This crate reimplements nothing: it
//! starts the product's binaries as a user would.

pub mod args;
pub mod app;
mod check;
mod clusters;
mod controllers;
mod demo;
pub mod janitor;
mod layout;
mod load;
mod mesh;
mod namespaces;
mod tui;
mod process;
mod run_directory;
mod sidecars;

use std::path::Path;
use std::time::Duration;

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{Printer, eprint};
use cli_core::util::signals::ShutdownSignals;
use futures_util::future::LocalBoxFuture;
use rustix::process::geteuid;
use tokio::signal::unix::SignalKind;

use crate::args::Dev;

use layout::Layout;
use mesh::DemoMesh;
use namespaces::Namespaces;
use process::Launcher;
use run_directory::RunDirectory;
use sidecars::DemoContext;

/// Runs the demo until Ctrl-C, or the checks to completion. Always cleans up what it created.
///
/// # Errors
/// Fails if a component cannot start, a check fails, or cleanup fails.
pub fn run(args: &Dev, printer: Printer) -> LocalBoxFuture<'_, Outcome> {
    // Boxed, so that the future is compiled in this crate and not in each caller's.
    Box::pin(async move {
        if args.clusters == 2 {
            return run_clusters(args).await;
        }
        let namespaces = !args.no_netns && geteuid().is_root();
        if !args.no_netns && !namespaces {
            eprint(
                "not running as root: using loopback with explicit listeners (same as --no-netns)",
            );
        }
        let missing = if namespaces {
            namespaces::missing_packages()
        } else {
            Vec::new()
        };
        if !missing.is_empty() {
            let next = format!(
                "run `apt-get install {}`, or pass --no-netns",
                missing.join(" ")
            );
            return Err(Failure::new(
                Exit::NotFound,
                "the programs needed to create network namespaces are not installed",
            )
            .hint(next));
        }
        let root = run_directory::root(args.directory.as_deref())?;
        janitor::clean_abandoned(&root).await?;
        let sets = demo::sets(args.envoy.is_some());
        let envoy = args.envoy.as_ref();
        let envoy = envoy
            .map(|path| sidecars::envoy::find_binary(path.as_deref()))
            .transpose()?;
        // Envoy implies proxyless gRPC apps too, so that every pair of client kinds is covered.
        let python = envoy
            .as_ref()
            .map(|_| sidecars::proxyless::find_python(args.grpc.as_deref()))
            .transpose()?;
        let layout = if namespaces {
            Layout::Namespaces
        } else {
            Layout::loopback(sets)?
        };
        let programs = (envoy.as_deref(), python.as_deref());
        with_run_directory(args, &root, async |run| {
            until_signal(args, drive(args, printer, (run, &layout), programs)).await
        })
        .await
    })
}

async fn run_clusters(args: &Dev) -> Outcome {
    let root = run_directory::root(args.directory.as_deref())?;
    janitor::clean_abandoned(&root).await?;
    with_run_directory(args, &root, async |first| {
        with_run_directory(args, &root, async |second| {
            until_signal(args, clusters::show([first, second], time_limit(args))).await
        })
        .await
    })
    .await
}

fn time_limit(args: &Dev) -> Option<Duration> {
    args.seconds.map(|limit| Duration::from_secs(limit.into()))
}

async fn until_signal(args: &Dev, work: impl Future<Output = Outcome>) -> Outcome {
    tokio::select! {
        result = work => result,
        result = wait_for_signal(args.check) => result,
    }
}

/// Runs `work` in a new directory, and then removes the directory and all that it records.
async fn with_run_directory(
    args: &Dev,
    root: &Path,
    work: impl AsyncFnOnce(&RunDirectory) -> Outcome,
) -> Outcome {
    let run = RunDirectory::create(root)?;
    let mut janitor = janitor::start(&run)?;
    let result = work(&run).await;
    eprint("cleaning up");
    let cleaned = janitor::clean(&run, args.keep).await;
    if args.keep {
        eprint(&format!(
            "logs and configuration are in {}",
            run.path().display()
        ));
    }
    // When its stdin closes, the janitor finds nothing to clean up and exits.
    drop(janitor.stdin.take());
    let exited = janitor
        .wait()
        .await
        .context("cannot wait for the cleanup process");
    result.and(cleaned).and(exited.map(drop))
}

async fn drive(
    args: &Dev,
    printer: Printer,
    (run, layout): (&RunDirectory, &Layout),
    programs: (Option<&Path>, Option<&Path>),
) -> Outcome {
    let namespaces = layout.has_namespaces().then(|| Namespaces::new(run.id()));
    let launcher = Launcher::new(run, namespaces)?;
    let context = DemoContext::new(run, layout, &launcher, programs)?;
    let mut mesh = DemoMesh::start(context, demo::sets(args.envoy.is_some()), args.check).await?;
    if args.check {
        return check::run(args, &mut mesh, printer).await;
    }
    tui::show(&mut mesh, time_limit(args)).await
}

/// Waits for SIGINT, SIGTERM or SIGHUP: a normal exit for the demo, but an error for the checks.
async fn wait_for_signal(checking: bool) -> Outcome {
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    ShutdownSignals::new(&kinds)?.recv().await;
    if checking {
        Err(Failure::new(
            Exit::Interrupted,
            "interrupted before the checks finished",
        ))
    } else {
        Ok(())
    }
}
