//! `maille check`: is this mesh healthy, and would this cluster take one? Every finding says what to do.

mod balancing;
mod before;
mod control_plane;
mod gateway_api;
mod kinds;
mod mesh;
mod network;
mod nodes;
mod plain_text;
mod pods;
mod trial;

use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use tokio::time::Instant;

use crate::args::ClusterReach;
use crate::args::operate::Check;
use crate::cluster::Cluster;
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;
use crate::printer::{Printer, Rows, aloud, counted, say};

use super::status;
use control_plane::Installed;

/// Between two looks at controllers that are starting.
const LOOK: Duration = Duration::from_millis(250);
/// How long controllers that are ready may take to find each other. What is wrong after it is wrong.
const SETTLE_LIMIT: Duration = Duration::from_secs(20);
/// Things named in one finding; how many more there are is said.
const NAMED: usize = 5;

#[derive(Serialize)]
struct Report {
    passed: bool,
    checks: Vec<Finding>,
}

#[derive(Debug, Serialize)]
struct Finding {
    name: &'static str,
    passed: bool,
    /// It passed, and somebody should know this all the same.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    warning: bool,
    detail: String,
}

/// Checks the controllers that `open` reaches. `kubernetes` is where they are, if they are in such a cluster.
pub(super) async fn run(
    args: &Check,
    kubernetes: Option<&ClusterReach>,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    let Some(reach) = kubernetes else {
        if args.proxy {
            let message = "--proxy checks pods in a Kubernetes cluster and cannot be combined with --admin or --socket";
            return Err(Failure::new(Exit::Usage, message)
                .next("remove those flags; use --context to select the cluster"));
        }
        return report(mesh::findings(&open().await?).await, printer);
    };
    let kubernetes = Kubernetes::open(reach).await?;
    // Whoever does not answer this answers nothing.
    aloud("the API server", kubernetes.version()).await?;
    let namespace = &reach.control_plane_namespace;
    let mut checks = started(&kubernetes, namespace, args.wait).await;
    // Where a controller is missing the others settle nothing.
    let patience = match checks.iter().all(|check| check.passed) {
        true => args.wait,
        false => Duration::ZERO,
    };
    let kinds = kinds::finding(&kubernetes).await;
    checks.push(Finding::of("kinds-current", kinds));
    let routes = gateway_api::finding(&kubernetes, namespace).await;
    checks.push(Finding::of("gateway-api", routes));
    checks.extend(balancing::finding(&kubernetes).await);
    let redirecting = nodes::finding(&kubernetes, namespace).await.transpose();
    checks.extend(redirecting.map(|looked| Finding::of("nodes-redirect", looked)));
    match open().await {
        Ok(cluster) => {
            checks.extend(settled(&cluster, patience).await);
            let trust = control_plane::trust(&kubernetes, namespace, &cluster).await;
            checks.push(Finding::of("roots-spread", trust));
            let taken = plain_text::finding(&kubernetes, &cluster).await;
            checks.push(Finding::of("plain-text-taken", taken));
        }
        Err(failure) => checks.push(Finding::failed("controllers-answer", line(&failure))),
    }
    if args.proxy {
        checks.extend(pods::findings(&kubernetes, namespace, args.namespace.as_deref()).await);
    }
    report(checks, printer)
}

/// Checks a Kubernetes cluster that is to get Maille.
pub(super) async fn before(reach: &ClusterReach, printer: Printer) -> Outcome {
    let findings = aloud("the API server", before::findings(reach)).await?;
    report(findings, printer)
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
            return vec![Finding::failed("controllers-run", detail)];
        };
        let Installed { checks, changed } = seen(looked, last_change);
        last_change = changed;
        let since = Timestamp::now().duration_since(changed).unsigned_abs();
        let may_come = since < patience && Instant::now() + LOOK < deadline;
        let missing = checks.iter().find(|check| !check.passed);
        let Some(missing) = missing.filter(|_| may_come) else {
            return checks;
        };
        if told != missing.detail {
            told.clone_from(&missing.detail);
            say(&format!("waiting: {told}"));
        }
        tokio::time::sleep(LOOK).await;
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
            checks: vec![Finding::of("controllers-run", Err(failure))],
            changed: last_change,
        },
    }
}

/// Looks at the mesh until nothing is wrong, for as long as controllers that have just come up need.
async fn settled(cluster: &Cluster, patience: Duration) -> Vec<Finding> {
    let deadline = Instant::now() + patience.min(SETTLE_LIMIT);
    loop {
        let checks = mesh::findings(cluster).await;
        if checks.iter().all(|check| check.passed) || Instant::now() + LOOK > deadline {
            return checks;
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn report(checks: Vec<Finding>, printer: Printer) -> Outcome {
    let report = Report {
        passed: checks.iter().all(|check| check.passed),
        checks,
    };
    printer.result(&report, || {
        let mut rows = Rows::new(["check", "result", "detail"]);
        for check in &report.checks {
            let result = match check {
                Finding { passed: false, .. } => "FAILED",
                Finding { warning: true, .. } => "warning",
                _ => "ok",
            };
            rows.push([check.name, result, &check.detail]);
        }
        rows
    })?;
    let failed = report.checks.iter().filter(|check| !check.passed).count();
    if failed == 0 {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "{failed} of {} failed",
            counted(report.checks.len(), "check", "checks")
        )))
    }
}

impl Finding {
    fn new(name: &'static str, passed: bool, good: String, bad: String) -> Finding {
        Finding {
            name,
            passed,
            warning: false,
            detail: if passed { good } else { bad },
        }
    }

    fn failed(name: &'static str, detail: String) -> Finding {
        Finding::new(name, false, String::new(), detail)
    }

    /// What came of a look. Where the user may not look, nothing is known to be wrong: the right that is missing is told.
    fn of(name: &'static str, looked: Outcome<Finding>) -> Finding {
        looked.unwrap_or_else(|failure| {
            let finding = Finding::failed(name, line(&failure));
            match failure.exit() {
                Exit::Denied => finding.or_warning(),
                _ => finding,
            }
        })
    }

    /// One about things that are wrong: who, and what to do about it.
    fn about(name: &'static str, wrong: &[String], good: &str, remedy: &str) -> Finding {
        let bad = format!("{}: {remedy}", some(wrong));
        Finding::new(name, wrong.is_empty(), good.to_owned(), bad)
    }

    /// The same, where it is no failure.
    fn or_warning(mut self) -> Finding {
        self.warning = !self.passed;
        self.passed = true;
        self
    }
}

/// A failure in a table's cell.
fn line(failure: &Failure) -> String {
    failure.to_string().replace('\n', "; ")
}

/// The first of many.
fn some(names: &[String]) -> String {
    match names.len().checked_sub(NAMED) {
        Some(more) if more > 0 => format!("{} and {more} more", names[..NAMED].join(", ")),
        _ => names.join(", "),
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
        assert!(found.checks.iter().any(|check| !check.passed));
        // Where the pods could not be read, the StatefulSet alone seems old.
        let partly = Installed {
            checks: vec![Finding::of("controllers-run", Err(silent()))],
            changed: Timestamp::UNIX_EPOCH,
        };
        assert_eq!(seen(Ok(partly), now).changed, now);
    }

    #[test]
    fn what_the_user_may_not_see_is_a_warning_that_names_the_right() {
        let of = |exit: Exit| {
            let failure = Failure::new(exit, "cannot list resource \"pods\"").next("ask for it");
            Finding::of("a", Err(failure))
        };
        let forbidden = of(Exit::Denied);
        assert!(forbidden.passed && forbidden.warning, "{forbidden:?}");
        assert_eq!(
            forbidden.detail,
            "cannot list resource \"pods\"; ask for it"
        );
        assert!(!of(Exit::Unreachable).passed);
    }
}
