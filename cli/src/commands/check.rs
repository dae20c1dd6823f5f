//! `maille check`: verifies a mesh, or a Kubernetes cluster before the installation.
//!
//! Every finding says what to do. A check that lacks the data for a verdict reports `unknown`.

mod admitted;
mod balancing;
mod preflight;
mod catalog;
mod control_plane;
mod controllers;
mod finding;
mod gateway_api;
mod crds;
mod members;
mod mesh;
mod network;
mod nodes;
mod plaintext;
mod pods;
mod proxies;
mod report;
mod scrapers;
mod survey;
mod pod_admission;

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;

use crate::args::ClusterReach;
use crate::args::operate::Check;
use crate::cluster::Cluster;
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;
use crate::printer::{Printer, aloud, say};

pub(super) use catalog::list;
use catalog::{CheckId, Scope};
use control_plane::Installed;
use finding::{Finding, Verdict, add_unknown, line};

/// The interval between two polls of controllers that are starting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long ready controllers may take to find each other before a failure is reported.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);

/// Checks the controllers that `open` reaches. `kubernetes` is their cluster, if they run in one.
pub(super) async fn run(
    args: &Check,
    kubernetes: Option<&ClusterReach>,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    let only = args.namespace.as_deref();
    let Some(reach) = kubernetes else {
        if args.proxy {
            let message = "--proxy checks pods in a Kubernetes cluster and cannot be combined with --admin or --socket";
            return Err(Failure::new(Exit::Usage, message)
                .next("remove those flags; use --context to select the cluster"));
        }
        return report::print(mesh::findings(&open().await?, only).await, printer);
    };
    let kubernetes = Kubernetes::open(reach).await?;
    // If this request fails, all others would too.
    aloud("the API server", kubernetes.version()).await?;
    let namespace = &reach.control_plane_namespace;
    let mut checks = started(&kubernetes, namespace, args.wait).await;
    for id in [CheckId::WebhooksRegistered, CheckId::WebhooksCalled] {
        if !checks.iter().any(|check| check.id == id) {
            checks.push(Finding::unknown(id, "an earlier check did not pass"));
        }
    }
    // Waiting for the mesh to settle is pointless while a controller is missing.
    let patience = if checks.iter().any(Finding::is_failed) {
        Duration::ZERO
    } else {
        args.wait
    };
    let kinds = crds::finding(&kubernetes).await;
    checks.push(Finding::of(CheckId::KindsCurrent, kinds));
    let routes = gateway_api::finding(&kubernetes, namespace).await;
    checks.push(Finding::of(CheckId::GatewayApi, routes));
    let balancing = balancing::finding(&kubernetes).await.transpose();
    checks.extend(balancing.map(|result| Finding::of(CheckId::ServicesSeen, result)));
    let redirecting = nodes::finding(&kubernetes, namespace).await.transpose();
    checks.extend(redirecting.map(|result| Finding::of(CheckId::NodesRedirect, result)));
    let cluster = open().await;
    match &cluster {
        Ok(cluster) => {
            checks.extend(settled(cluster, only, patience).await);
            let trust = control_plane::trust(&kubernetes, namespace, cluster).await;
            checks.push(Finding::of(CheckId::RootsSpread, trust));
            let taken = plaintext::finding(&kubernetes, cluster).await;
            checks.push(Finding::of(CheckId::PlainTextTaken, taken));
        }
        Err(failure) => {
            let reason = "no controller responded";
            checks.push(Finding::failed(CheckId::ControllersAnswer, line(failure)));
            let dependent = [CheckId::RootsSpread, CheckId::PlainTextTaken];
            checks.extend(dependent.map(|id| Finding::unknown(id, reason)));
            add_unknown(&mut checks, Scope::Mesh, reason);
        }
    }
    if args.proxy {
        let is_ok = |check: &Finding| check.id == CheckId::WebhooksCalled && check.passed();
        let target = pods::Target {
            kubernetes: &kubernetes,
            cluster: cluster.as_ref().ok(),
            control_plane: namespace,
            only,
            webhooks_work: checks.iter().any(is_ok),
        };
        checks.extend(pods::findings(&target).await);
    }
    report::print(checks, printer)
}

/// Checks a Kubernetes cluster before the installation.
pub(super) async fn before(args: &Check, reach: &ClusterReach, printer: Printer) -> Outcome {
    let findings = preflight::findings(reach, args.namespace.as_deref());
    report::print(aloud("the API server", findings).await?, printer)
}

/// Waits for controllers that somebody has just installed, changed or started anew. What is wrong with others is told at once.
async fn started(kubernetes: &Kubernetes, namespace: &str, patience: Duration) -> Vec<Finding> {
    let deadline = Instant::now() + patience;
    let mut told = String::new();
    let mut last_change = Timestamp::UNIX_EPOCH;
    loop {
        let looked = control_plane::findings(kubernetes, namespace).await;
        let Some(looked) = looked.transpose() else {
            let detail = format!(
                "StatefulSet maille-controller not found in namespace {namespace}; install it with `maille install | kubectl apply -f -`, or select another namespace with --control-plane-namespace"
            );
            return vec![Finding::failed(CheckId::ControllersRun, detail)];
        };
        let Installed { checks, changed } = seen(looked, last_change);
        last_change = changed;
        let since = Timestamp::now().duration_since(changed).unsigned_abs();
        let may_come = since < patience && Instant::now() + POLL_INTERVAL < deadline;
        let missing = checks.iter().find(|check| check.is_failed());
        let Some(missing) = missing.filter(|_| may_come) else {
            return checks;
        };
        if told != missing.detail {
            told.clone_from(&missing.detail);
            say(&format!("waiting: {told}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What a look has shown. While the API server does not answer, controllers are as new as they were at the looks before.
fn seen(looked: Outcome<Installed>, last_change: Timestamp) -> Installed {
    match looked {
        Ok(found) => Installed {
            changed: found.changed.max(last_change),
            ..found
        },
        Err(failure) => Installed {
            checks: vec![Finding::of(CheckId::ControllersRun, Err(failure))],
            changed: last_change,
        },
    }
}

/// Repeats the mesh checks until none fails, for as long as new controllers need to settle.
async fn settled(cluster: &Cluster, namespace: Option<&str>, patience: Duration) -> Vec<Finding> {
    let deadline = Instant::now() + patience.min(SETTLE_LIMIT);
    loop {
        let checks = mesh::findings(cluster, namespace).await;
        if !checks.iter().any(Finding::is_failed) || Instant::now() + POLL_INTERVAL > deadline {
            return checks;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::printer::Format;

    #[tokio::test]
    async fn a_mesh_of_hosts_is_not_asked_about_pods() {
        async fn open() -> Outcome<Cluster> {
            Err(Failure::failed("it was asked"))
        }
        let args = Check {
            list: false,
            pre: false,
            proxy: true,
            namespace: None,
            wait: Duration::ZERO,
        };
        let answer = run(&args, None, open, Printer::new(Format::Table)).await;
        assert_eq!(answer.map_err(|failure| failure.exit()), Err(Exit::Usage));
    }

    #[test]
    fn controllers_stay_new_while_the_api_server_does_not_answer() {
        let silent = || Failure::new(Exit::Unreachable, "the API server does not answer");
        let now = Timestamp::now();
        let found = seen(Err(silent()), now);
        assert_eq!(found.changed, now);
        assert!(found.checks.iter().any(|check| !check.passed()));
        // Where the pods could not be read, the StatefulSet alone seems old.
        let partly = Installed {
            checks: vec![Finding::of(CheckId::ControllersRun, Err(silent()))],
            changed: Timestamp::UNIX_EPOCH,
        };
        assert_eq!(seen(Ok(partly), now).changed, now);
    }
}
