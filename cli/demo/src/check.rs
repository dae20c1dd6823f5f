//! `maille dev --check`: end-to-end checks of the demo mesh. Success is counted at the
//! applications, never inferred from the mesh's own counters.

mod controllers;
mod denied;
mod failing_replica;
mod failover;
mod first_byte;
mod gateway;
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

use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, Rows, eprint};
use cli_core::util::retry::try_poll_until;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::args::Dev;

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
    /// The measured values that exceed their limits, each with its limit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) exceeded: Vec<String>,
    /// The measured values that exceed the limits for an idle machine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) warnings: Vec<String>,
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
            exceeded: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Fails the check if a measured value is above its limit.
    fn at_most(mut self, subject: &str, measured: f64, limit: f64, unit: &str) -> DemoCheck {
        if measured > limit {
            self.passed = false;
            self.exceeded.push(format!(
                "{subject} is {measured:.1} {unit}, and the limit is {limit} {unit}"
            ));
        }
        self
    }

    /// Fails the check if a measured time is above its limit.
    fn within(self, subject: &str, measured: Duration, limit: Duration) -> DemoCheck {
        let [measured, limit] = [measured, limit].map(|time| time.as_micros() as f64 / 1_000.0);
        self.at_most(subject, measured, limit, "ms")
    }

    /// Warns if a measured time is above the one that an idle machine keeps.
    fn usually_within(mut self, subject: &str, measured: Duration, limit: Duration) -> DemoCheck {
        if measured > limit {
            let [measured, limit] = [measured, limit].map(|time| time.as_millis());
            self.warnings.push(format!(
                "{subject} is {measured} ms, and an idle machine needs at most {limit} ms"
            ));
        }
        self
    }

    /// Formats the line that is printed when the check has run.
    fn line(&self) -> String {
        let Self {
            name,
            sent,
            failed,
            refused,
            ..
        } = self;
        let counts = format!("{name}: {sent} sent, {failed} failed, {refused} refused");
        match (self.passed, self.exceeded.is_empty()) {
            (true, _) if self.warnings.is_empty() => format!("  ok {counts}"),
            (true, _) => format!("  ok {counts}; warning: {}", self.warnings.join("; ")),
            (false, true) => format!("  FAILED {counts}; {}", self.detail),
            (false, false) => format!("  FAILED {counts}; {}", self.exceeded.join("; ")),
        }
    }

    /// Creates a result that passes if all calls succeeded and `extra_ok` is true.
    fn from_tally(name: &str, tally: &Tally, extra_ok: bool, mut detail: Value) -> DemoCheck {
        let passed = extra_ok && tally.sent > 0 && tally.failed == 0 && tally.refused == 0;
        if !tally.errors.is_empty() {
            detail["errors"] = json!(tally.errors);
        }
        DemoCheck::new(name, passed, detail).counts(tally.sent, tally.unsuccessful(), 0)
    }

    /// Adds to the request counts.
    fn counts(mut self, sent: u64, failed: u64, refused: u64) -> DemoCheck {
        self.sent += sent;
        self.failed += failed;
        self.refused += refused;
        self
    }

    /// Creates the result of a check that cannot run here. It passes, and records the reason.
    fn skipped(name: &str, reason: &str) -> DemoCheck {
        DemoCheck::new(name, true, json!({"skipped": reason}))
    }
}

/// Runs all checks, or those selected by `--only`, and prints the report.
pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh, printer: Printer) -> Outcome {
    let mut checks = Vec::new();
    for (group, title, names) in GROUPS {
        if group.is_applicable(mesh) && is_selected(args, names) {
            eprint(&format!("checking: {title}"));
            let started = Instant::now();
            let results = group.run(args, mesh).await.unwrap_or_else(|failure| {
                let detail = json!({"error": failure.to_string()});
                vec![DemoCheck::new(names[0], false, detail)]
            });
            results.iter().for_each(|check| eprint(&check.line()));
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
#[derive(Clone, Copy)]
enum CheckGroup {
    Controllers,
    Traffic,
    Wire,
    Split,
    FailingReplica,
    Denied,
    Xfcc,
    FirstByte,
    Gateway,
    Matrix,
    Strict,
    Failover,
    Outage,
}

/// The groups, each with its title and the names of its checks.
///
/// The order matters: the outage check's idle destination is called early and then not until the
/// end, and strict mTLS stays on after its check.
#[rustfmt::skip]
const GROUPS: [(CheckGroup, &str, &[&str]); 13] = [
    (CheckGroup::Controllers, "controllers and leader election", &["controllers"]),
    (CheckGroup::Traffic, "every protocol over IPv4 and IPv6", &traffic::NAMES),
    (CheckGroup::Wire, "encryption on the wire", &["tls13-on-the-wire"]),
    (CheckGroup::Split, "weighted traffic split", &["split-90-10"]),
    (CheckGroup::FailingReplica, "load balancing around a failing replica", &[failing_replica::NAME]),
    (CheckGroup::Denied, "authorization of a denied identity", &["denied-identity"]),
    (CheckGroup::Xfcc, "forged x-forwarded-client-cert header", &["forged-xfcc"]),
    (CheckGroup::FirstByte, "server-first protocol", &["server-first-first-byte"]),
    (CheckGroup::Gateway, "ingress gateway", &[gateway::NAME]),
    (CheckGroup::Matrix, "every client type with every server type", &[matrix::PREFIX]),
    (CheckGroup::Strict, "strict mTLS", &["strict-refuses-plaintext"]),
    (CheckGroup::Failover, "controller failover", &failover::NAMES),
    (CheckGroup::Outage, "outage of all controllers", &outage::NAMES),
];

impl CheckGroup {
    async fn run(&self, args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
        match self {
            CheckGroup::Controllers => controllers::run(mesh).await,
            CheckGroup::Traffic => traffic::run(args, mesh).await,
            CheckGroup::Wire => encryption::run(mesh).await,
            CheckGroup::Split => split::run(args, mesh).await,
            CheckGroup::FailingReplica => failing_replica::run(mesh).await,
            CheckGroup::Denied => denied::run(mesh).await,
            CheckGroup::Xfcc => xfcc::run(mesh).await,
            CheckGroup::FirstByte => first_byte::run(mesh).await,
            CheckGroup::Gateway => gateway::run(mesh).await,
            CheckGroup::Matrix => matrix::run(args, mesh).await,
            CheckGroup::Strict => strict::run(mesh).await,
            CheckGroup::Failover => failover::run(args, mesh).await,
            CheckGroup::Outage => outage::run(args, mesh).await,
        }
    }

    fn is_applicable(&self, mesh: &DemoMesh) -> bool {
        !matches!(self, CheckGroup::Matrix) || mesh.sets.len() > 1
    }
}

/// Polls until `is_done` or `limit` elapses, and returns the last result.
async fn poll_until<T>(
    limit: Duration,
    probe: impl AsyncFnMut() -> Outcome<T>,
    is_done: impl Fn(&T) -> bool,
) -> Outcome<T> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    try_poll_until(limit, POLL_INTERVAL, probe, is_done).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_machine_gets_a_warning_and_passes() {
        let [measured, limit] = [950, 800].map(Duration::from_millis);
        let check = DemoCheck::new("time", true, json!({})).usually_within("it", measured, limit);
        assert_eq!(
            check.line(),
            "  ok time: 0 sent, 0 failed, 0 refused; warning: it is 950 ms, and an idle machine needs at most 800 ms"
        );
    }

    #[test]
    fn a_failed_line_has_the_measured_value_and_the_limit() {
        let line = |millis| {
            let check = DemoCheck::new("failover-time", true, json!({}));
            check
                .within(
                    "the median",
                    Duration::from_millis(millis),
                    Duration::from_millis(800),
                )
                .line()
        };
        let counts = "failover-time: 0 sent, 0 failed, 0 refused";
        assert_eq!(line(800), format!("  ok {counts}"));
        assert_eq!(
            line(950),
            format!("  FAILED {counts}; the median is 950.0 ms, and the limit is 800 ms")
        );
    }
}
