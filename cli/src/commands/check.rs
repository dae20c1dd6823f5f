//! `maille check`: verifies a mesh, or a Kubernetes cluster before the installation.
//!
//! Every finding says what to do. A check that lacks the data for a verdict reports `unknown`.

mod balancing;
mod catalog;
mod cni;
mod control_plane;
mod crds;
mod finding;
mod gateway_api;
mod gke_health;
mod imports;
mod ingresses;
mod leftovers;
mod mesh;
mod network;
mod other_meshes;
mod plaintext;
mod pods;
mod preflight;
mod refusals;
mod report;
#[cfg(test)]
mod testing;

use std::time::Duration;

use cli_core::args::connection::KubernetesArgs;
use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::{Printer, eprint, with_progress};
use cli_core::util::retry::poll_until;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::args::operate::Check;

pub(super) use catalog::list;
use catalog::{CheckId, Scope};
use control_plane::Installation;
pub(super) use control_plane::configuration;
use finding::{Finding, Verdict, add_unknown, one_line};

/// The interval between two polls of controllers that are starting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long ready controllers may take to find each other before a failure is reported.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Checks the controllers that `open` reaches. `kubernetes` is their cluster, if they run in one.
pub(super) async fn run(
    args: &Check,
    kubernetes: Option<&KubernetesArgs>,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    report::print(findings(args, kubernetes, open).await?, args, printer)
}

/// Like [`run`], but returns the rows of `-o json`, whether or not the checks pass.
pub(super) async fn results(
    args: &Check,
    kubernetes: Option<&KubernetesArgs>,
    open: impl AsyncFn() -> Outcome<Cluster>,
) -> Outcome<serde_json::Value> {
    Ok(report::to_json(findings(args, kubernetes, open).await?))
}

async fn findings(
    args: &Check,
    kubernetes: Option<&KubernetesArgs>,
    open: impl AsyncFn() -> Outcome<Cluster>,
) -> Outcome<Vec<Finding>> {
    let only = args.namespace.as_deref();
    let Some(options) = kubernetes else {
        if args.proxy {
            let message = "--proxy checks pods in a Kubernetes cluster and cannot be combined with --admin or --socket";
            return Err(Failure::new(Exit::Usage, message)
                .hint("remove those flags; use --context to select the cluster"));
        }
        return Ok(poll_mesh(&open().await?, args, args.retry_for).await);
    };
    let kubernetes = Kubernetes::open(options).await?;
    // If this request fails, all others would too.
    with_progress("the API server", kubernetes.version()).await?;
    // This only warns, because a namespace for hosts need not exist in Kubernetes.
    if let Some(only) = only.filter(|_| !args.proxy)
        && let Ok(namespaces) = kubernetes.list_in(None).await
        && let Some(problem) = pods::namespace_error(only, &namespaces)
    {
        eprint(&format!("warning: {problem}"));
    }
    let namespace = &options.control_plane_namespace;
    let mut checks = wait_for_controllers(&kubernetes, namespace, args.wait).await;
    for id in [CheckId::WebhooksRegistered, CheckId::WebhooksCalled] {
        if !checks.iter().any(|check| check.id == id) {
            checks.push(Finding::unknown(id, "an earlier check did not pass"));
        }
    }
    // Waiting for the mesh to settle is pointless while a controller is missing.
    let timeout = if checks.iter().any(Finding::is_failed) {
        Duration::ZERO
    } else {
        args.wait.min(SETTLE_TIMEOUT)
    };
    let kinds = crds::finding(&kubernetes).await;
    checks.push(Finding::from_result(CheckId::KindsCurrent, kinds));
    let routes = gateway_api::finding(&kubernetes, namespace).await;
    checks.push(Finding::from_result(CheckId::GatewayApi, routes));
    let balancing = balancing::settings::finding(&kubernetes).await.transpose();
    checks.extend(balancing.map(|result| Finding::from_result(CheckId::ServicesSeen, result)));
    checks.extend(cni::findings(&kubernetes, namespace).await);
    let ingresses = ingresses::finding(&kubernetes, only).await.transpose();
    checks.extend(
        ingresses.map(|result| Finding::from_result(CheckId::IngressesServed, result).or_warning()),
    );
    let health = gke_health::finding(&kubernetes, only).await.transpose();
    checks.extend(health.map(|it| Finding::from_result(CheckId::GkeHealthChecks, it).or_warning()));
    let mut cluster = open().await;
    match &mut cluster {
        Ok(cluster) => {
            checks.extend(poll_mesh(cluster, args, timeout).await);
            let is_leader = |check: &Finding| check.id == CheckId::OneLeader && check.passed();
            if !checks.iter().any(is_leader) {
                *cluster = cluster.with_timeout_at_most(mesh::LEADERLESS_TIMEOUT);
            }
            let trust = control_plane::check_roots(&kubernetes, namespace, cluster, only).await;
            checks.push(Finding::from_result(CheckId::RootsSpread, trust));
            let plaintext = plaintext::finding(&kubernetes, cluster, only).await;
            checks.push(Finding::from_result(CheckId::PlaintextAllowed, plaintext));
            checks.extend(balancing::findings(&kubernetes, namespace, only).await);
            checks.extend(other_meshes::finding(&kubernetes, cluster, only).await);
            checks.extend(refusals::findings(&kubernetes, cluster, only, timeout).await);
            let imports = imports::finding(&kubernetes, cluster, only)
                .await
                .transpose();
            checks.extend(
                imports.map(|it| Finding::from_result(CheckId::ImportsPublished, it).or_warning()),
            );
        }
        Err(failure) => {
            let reason = "no controller responded";
            checks.push(Finding::failed(
                CheckId::ControllersRespond,
                one_line(failure),
            ));
            let dependent = [CheckId::RootsSpread, CheckId::PlaintextAllowed];
            checks.extend(dependent.map(|id| Finding::unknown(id, reason)));
            add_unknown(&mut checks, Scope::Mesh, reason);
        }
    }
    if args.proxy {
        let is_ok = |check: &Finding| check.id == CheckId::WebhooksCalled && check.passed();
        let target = pods::ProxyCheck {
            kubernetes: &kubernetes,
            cluster: cluster.as_ref().ok(),
            control_plane: namespace,
            only,
            webhooks_work: checks.iter().any(is_ok),
        };
        checks.extend(pods::findings(&target).await);
    }
    Ok(checks)
}

/// Checks a Kubernetes cluster before the installation.
pub(super) async fn preflight(args: &Check, options: &KubernetesArgs, printer: Printer) -> Outcome {
    let findings = preflight::findings(options, args.namespace.as_deref());
    report::print(
        with_progress("the API server", findings).await?,
        args,
        printer,
    )
}

/// Waits for controllers that were recently installed, changed or restarted. Reports the problems
/// of other controllers immediately.
async fn wait_for_controllers(
    kubernetes: &Kubernetes,
    namespace: &str,
    timeout: Duration,
) -> Vec<Finding> {
    let deadline = Instant::now() + timeout;
    let mut last_detail = String::new();
    let mut last_change = Timestamp::UNIX_EPOCH;
    loop {
        let result = control_plane::findings(kubernetes, namespace).await;
        let Some(result) = result.transpose() else {
            let detail = format!(
                "StatefulSet maille-controller not found in namespace {namespace}; install it with `maille install | kubectl apply -f -`, or select another namespace with --control-plane-namespace"
            );
            let mut checks = vec![Finding::failed(CheckId::ControllersRun, detail)];
            checks.extend(leftovers::finding(kubernetes, CheckId::WebhooksRegistered).await);
            return checks;
        };
        let Installation {
            checks,
            changed_at: changed,
        } = merge_poll(result, last_change);
        last_change = changed;
        let since = Timestamp::now().duration_since(changed).unsigned_abs();
        let is_starting = since < timeout && Instant::now() + POLL_INTERVAL < deadline;
        let missing = checks.iter().find(|check| check.is_failed());
        let Some(missing) = missing.filter(|_| is_starting) else {
            return checks;
        };
        if last_detail != missing.detail {
            last_detail.clone_from(&missing.detail);
            eprint(&format!("waiting: {last_detail}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Merges a poll's result. The last change time is retained while the API server is unreachable.
fn merge_poll(result: Outcome<Installation>, last_change: Timestamp) -> Installation {
    match result {
        Ok(found) => Installation {
            changed_at: found.changed_at.max(last_change),
            ..found
        },
        Err(failure) => Installation {
            checks: vec![Finding::from_result(CheckId::ControllersRun, Err(failure))],
            changed_at: last_change,
        },
    }
}

/// Repeats the mesh checks until none fails.
async fn poll_mesh(cluster: &Cluster, args: &Check, timeout: Duration) -> Vec<Finding> {
    // The last poll must start within the timeout.
    let limit = timeout.saturating_sub(POLL_INTERVAL);
    let probe = async || mesh::findings(cluster, args.namespace.as_deref(), args.wait).await;
    let passes = |checks: &Vec<Finding>| !checks.iter().any(Finding::is_failed);
    poll_until(limit, POLL_INTERVAL, probe, passes).await
}

#[cfg(test)]
mod tests {
    use cli_core::printer::Format;

    use super::*;

    #[tokio::test]
    async fn checking_pods_requires_kubernetes() {
        async fn open() -> Outcome<Cluster> {
            Err(Failure::failed("it was asked"))
        }
        let args = Check {
            list: false,
            all: false,
            pre: false,
            proxy: true,
            namespace: None,
            wait: Duration::ZERO,
            retry_for: Duration::ZERO,
        };
        let result = run(&args, None, open, Printer::new(Format::Table)).await;
        assert_eq!(result.map_err(|failure| failure.exit()), Err(Exit::Usage));
    }

    #[test]
    fn the_last_change_time_survives_an_api_server_outage() {
        let unreachable = || Failure::new(Exit::Unreachable, "the API server does not answer");
        let now = Timestamp::now();
        let found = merge_poll(Err(unreachable()), now);
        assert_eq!(found.changed_at, now);
        assert!(found.checks.iter().any(|check| !check.passed()));
        // If the pods cannot be read, the StatefulSet alone looks old.
        let partial = Installation {
            checks: vec![Finding::from_result(
                CheckId::ControllersRun,
                Err(unreachable()),
            )],
            changed_at: Timestamp::UNIX_EPOCH,
        };
        assert_eq!(merge_poll(Ok(partial), now).changed_at, now);
    }
}
