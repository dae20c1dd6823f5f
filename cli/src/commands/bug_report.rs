//! `maille bug-report`: writes an archive that a user can attach to a bug report.
//!
//! The sources run concurrently, so that one that hangs does not cost the others their time. They
//! pass everything to the `collector`, which applies the allow list. The `archive` applies `scrub`.

mod scrub;
mod log;
mod collector;
mod archive;

mod admin_port;
mod controllers;
mod host;
mod objects;
mod pods;

use std::path::PathBuf;
use std::time::Duration;

use cli_core::args::connection::{ControllerArgs, KubernetesArgs};
use cli_core::cluster::{Cluster, is_in_kubernetes};
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::{Printer, eprint, pluralize};
use futures_util::future::{join3, maybe_done};
use jiff::Timestamp;
use serde_json::json;

use super::check;
use crate::args::bug_report::BugReport;
use crate::args::operate::Check;
use collector::{Collector, Content};

/// The default of `--timeout`. The checks make several calls in a row to silent controllers.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the rest of a cluster waits for the checks and the controllers, which take seconds.
const HEAD_START: Duration = Duration::from_secs(20);
/// More omissions than this would push the result off the screen.
const MAX_PRINTED_OMISSIONS: usize = 10;

pub(super) async fn run(
    args: &BugReport,
    options: &ControllerArgs,
    kubernetes: &KubernetesArgs,
    printer: Printer,
) -> Outcome {
    let now = Timestamp::now();
    let name = format!("maille-bug-report-{}", now.strftime("%Y%m%dT%H%M%SZ"));
    let default = || PathBuf::from(format!("{name}.tar.gz"));
    let file = args.file.clone().unwrap_or_else(default);
    archive::check_destination(&file)?;

    eprint(&format!("collecting for at most {:?}", args.time_limit));
    let collector = Collector::new(args.time_limit);
    let about = json!({
        "version": env!("CARGO_PKG_VERSION"), "os": std::env::consts::OS,
        "arch": std::env::consts::ARCH, "time": now, "namespace": args.namespace,
    });
    collector.add("cli.json", Content::Status(about));
    Box::pin(collect(&collector, args, options, kubernetes)).await;
    let missing = archive::write(&file, &name, now, collector.finish())?;

    for omission in missing.iter().take(MAX_PRINTED_OMISSIONS) {
        eprint(&format!("warning: {}: {}", omission.item, omission.reason));
    }
    if !missing.is_empty() {
        let count = pluralize(missing.len(), "item is", "items are");
        eprint(&format!(
            "{count} missing or incomplete; see missing.json in the archive"
        ));
    }
    eprint("the archive contains names, addresses and logs; review it before you publish it");
    let file = file.display().to_string();
    printer.text(&json!({"file": file, "missing": missing}), || {
        format!("{file}\n")
    })
}

async fn collect(
    collector: &Collector,
    args: &BugReport,
    options: &ControllerArgs,
    kubernetes: &KubernetesArgs,
) {
    let in_kubernetes = is_in_kubernetes(options, kubernetes);
    // The wait for a silent controller must end in time to use the responses of the others.
    let timeout = options.timeout.unwrap_or(CONTROLLER_TIMEOUT);
    let options = ControllerArgs {
        timeout: Some(timeout.min(args.time_limit / 2)),
        ..options.clone()
    };
    let open = async || Cluster::open(&options, kubernetes).await;
    let checks = collector.collect("checks.json", async {
        let check = Check {
            all: true,
            list: false,
            pre: false,
            proxy: in_kubernetes,
            namespace: args.namespace.clone(),
            wait: Duration::ZERO,
            retry_for: Duration::ZERO,
        };
        let results = check::results(&check, in_kubernetes.then_some(kubernetes), &open);
        Box::pin(results).await.map(Content::Status)
    });
    let controllers = async {
        if let Some(cluster) = collector.attempt("mesh", open()).await {
            controllers::collect(collector, &cluster, args.namespace.as_deref()).await;
        }
    };
    let host = async {
        if !in_kubernetes || args.concerns_host() {
            host::collect(collector, args).await;
        }
    };
    let platform = async {
        if in_kubernetes
            && let Some(client) = collector
                .attempt("kubernetes", Kubernetes::open(kubernetes))
                .await
        {
            let source = objects::ClusterSource {
                collector,
                client: &client,
                control_plane: &kubernetes.control_plane_namespace,
                namespace: args.namespace.as_deref(),
            };
            tokio::join!(source.collect(), pods::collect(&source, args.max_pods));
        }
    };
    // The load of reading all pods could make healthy controllers look unreachable.
    let mut first = Box::pin(maybe_done(join3(checks, controllers, host)));
    let _unfinished = tokio::time::timeout(HEAD_START.min(args.time_limit / 4), &mut first).await;
    tokio::join!(first, Box::pin(platform));
}
