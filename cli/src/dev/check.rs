//! `maille dev --check`: end-to-end checks of the demo mesh. Success is counted at the
//! applications, never inferred from the mesh's own counters.

mod controllers;
mod denied;
mod failover;
mod first_byte;
mod matrix;
mod outage;
mod packets;
mod proxyless;
mod server_hello;
mod split;
mod steady;
mod streams;
mod strict;
mod traffic;
mod encryption;
mod writers;
mod xfcc;

use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::args::dev::Dev;
use crate::failure::{Failure, Outcome};
use crate::printer::{Printer, Rows, eprint};

use super::app::tally::Tally;
use super::mesh::DemoMesh;

/// The results of all checks, as printed by `-o json`.
#[derive(Debug, Serialize)]
pub(super) struct SuiteReport {
    pub(super) passed: bool,
    pub(super) checks: Vec<DemoCheck>,
}

/// The result of one check.
#[derive(Clone, Debug, Serialize)]
pub(super) struct DemoCheck {
    pub(super) name: String,
    pub(super) passed: bool,
    pub(super) sent: u64,
    /// Calls with an unexpected result.
    pub(super) failed: u64,
    /// Calls that were denied as expected.
    pub(super) refused: u64,
    pub(super) detail: Value,
}

impl DemoCheck {
    /// Creates a result without request counts.
    fn new(name: &str, passed: bool, detail: Value) -> DemoCheck {
        DemoCheck {
            name: name.to_string(),
            passed,
            sent: 0,
            failed: 0,
            refused: 0,
            detail,
        }
    }

    /// Creates a result that passes if all calls succeeded and `extra_ok` is true.
    fn from_tally(name: &str, tally: &Tally, extra_ok: bool, detail: Value) -> DemoCheck {
        let passed = extra_ok && tally.sent > 0 && tally.failed == 0 && tally.refused == 0;
        let mut detail = detail;
        if !tally.errors.is_empty() {
            detail["errors"] = json!(tally.errors);
        }
        DemoCheck {
            name: name.to_string(),
            passed,
            sent: tally.sent,
            failed: tally.failed + tally.refused,
            refused: 0,
            detail,
        }
    }

    /// Creates the result of a check that cannot run here. It passes, and records the reason.
    fn skipped(name: &str, reason: &str) -> DemoCheck {
        DemoCheck::new(name, true, json!({"skipped": reason}))
    }
}

/// Runs all checks, or those selected by `--only`, and prints the report.
pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh, printer: Printer) -> Outcome {
    let mut checks = Vec::new();
    for group in GROUPS {
        if group.is_applicable(mesh) && is_selected(args, group.names) {
            eprint(&format!("checking: {}", group.title));
            let started = Instant::now();
            let results = group
                .run(args, mesh)
                .await
                .unwrap_or_else(|failure| vec![group.error_check(&failure)]);
            for check in &results {
                let verdict = if check.passed { "ok" } else { "FAILED" };
                eprint(&format!(
                    "  {verdict} {}: {} sent, {} failed, {} refused",
                    check.name, check.sent, check.failed, check.refused
                ));
            }
            eprint(&format!("  took {:.1} s", started.elapsed().as_secs_f64()));
            checks.extend(results);
        }
    }
    if checks.is_empty() {
        return Err(Failure::failed("no check matches --only")
            .hint("run without --only to see the names of all checks"));
    }
    let report = SuiteReport {
        passed: checks.iter().all(|check| check.passed),
        checks,
    };
    printer.result(&report, || table(&report))?;
    let failed = report
        .checks
        .iter()
        .filter(|check| !check.passed)
        .map(|check| check.name.as_str())
        .collect::<Vec<_>>();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "failed checks: {}",
            failed.join(", ")
        )))
    }
}

fn is_selected(args: &Dev, names: &[&str]) -> bool {
    args.only.is_empty()
        || names
            .iter()
            .any(|name| args.only.iter().any(|only| name_matches(name, only)))
}

/// Matches a check name against a filter. A name that ends in a dash is a prefix.
fn name_matches(name: &str, only: &str) -> bool {
    name.contains(only) || (name.ends_with('-') && only.starts_with(name))
}

fn table(report: &SuiteReport) -> Rows {
    let mut rows = Rows::new(["check", "result", "sent", "failed", "refused"]).wide(["detail"]);
    for check in &report.checks {
        let verdict = if check.passed { "ok" } else { "FAILED" };
        let [sent, failed, refused] =
            [check.sent, check.failed, check.refused].map(|count| count.to_string());
        rows.push([
            check.name.clone(),
            verdict.into(),
            sent,
            failed,
            refused,
            check.detail.to_string(),
        ]);
    }
    rows
}

/// Checks that run together.
struct CheckGroup {
    title: &'static str,
    names: &'static [&'static str],
    kind: GroupKind,
}

#[derive(Clone, Copy)]
enum GroupKind {
    Controllers,
    Traffic,
    Wire,
    Split,
    Denied,
    Xfcc,
    FirstByte,
    Matrix,
    Strict,
    Failover,
    Outage,
}

/// The order matters: the outage check's idle destination is called early and then not until the
/// end, and strict mTLS stays on after its check.
const GROUPS: [CheckGroup; 11] = [
    CheckGroup {
        title: "controllers and leader election",
        names: &["controllers"],
        kind: GroupKind::Controllers,
    },
    CheckGroup {
        title: "every protocol over IPv4 and IPv6",
        names: &traffic::NAMES,
        kind: GroupKind::Traffic,
    },
    CheckGroup {
        title: "encryption on the wire",
        names: &["tls13-on-the-wire"],
        kind: GroupKind::Wire,
    },
    CheckGroup {
        title: "weighted traffic split",
        names: &["split-90-10"],
        kind: GroupKind::Split,
    },
    CheckGroup {
        title: "authorization of a denied identity",
        names: &["denied-identity"],
        kind: GroupKind::Denied,
    },
    CheckGroup {
        title: "forged x-forwarded-client-cert header",
        names: &["forged-xfcc"],
        kind: GroupKind::Xfcc,
    },
    CheckGroup {
        title: "server-first protocol",
        names: &["server-first-first-byte"],
        kind: GroupKind::FirstByte,
    },
    CheckGroup {
        title: "every client type with every server type",
        names: &[matrix::PREFIX],
        kind: GroupKind::Matrix,
    },
    CheckGroup {
        title: "strict mTLS",
        names: &["strict-refuses-plaintext"],
        kind: GroupKind::Strict,
    },
    CheckGroup {
        title: "controller failover",
        names: &failover::NAMES,
        kind: GroupKind::Failover,
    },
    CheckGroup {
        title: "outage of all controllers",
        names: &outage::NAMES,
        kind: GroupKind::Outage,
    },
];

impl CheckGroup {
    async fn run(&self, args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
        match self.kind {
            GroupKind::Controllers => controllers::run(mesh).await,
            GroupKind::Traffic => traffic::run(args, mesh).await,
            GroupKind::Wire => encryption::run(mesh).await,
            GroupKind::Split => split::run(args, mesh).await,
            GroupKind::Denied => denied::run(mesh).await,
            GroupKind::Xfcc => xfcc::run(mesh).await,
            GroupKind::FirstByte => first_byte::run(mesh).await,
            GroupKind::Matrix => matrix::run(args, mesh).await,
            GroupKind::Strict => strict::run(mesh).await,
            GroupKind::Failover => failover::run(args, mesh).await,
            GroupKind::Outage => outage::run(args, mesh).await,
        }
    }

    fn is_applicable(&self, mesh: &DemoMesh) -> bool {
        !matches!(self.kind, GroupKind::Matrix) || mesh.sets.len() > 1
    }

    fn error_check(&self, failure: &Failure) -> DemoCheck {
        DemoCheck::new(self.names[0], false, json!({"error": failure.to_string()}))
    }
}

/// Polls until the condition holds or `limit` elapses, and returns the last result.
async fn poll_until<T>(
    limit: Duration,
    mut probe: impl AsyncFnMut() -> Outcome<(bool, T)>,
) -> Outcome<(bool, T)> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let deadline = Instant::now() + limit;
    loop {
        let (done, value) = probe().await?;
        if done || Instant::now() >= deadline {
            return Ok((done, value));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
