//! Prints the findings and decides the exit code.

use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, Rows, eprint, pluralize};
use serde::Serialize;

use super::{Finding, Verdict};

#[derive(Serialize)]
struct CheckReport<'a> {
    /// Whether no check failed.
    passed: bool,
    checks: Vec<CheckRow<'a>>,
}

#[derive(Serialize)]
struct CheckRow<'a> {
    name: &'static str,
    result: &'static str,
    passed: bool,
    /// Set if the check needs attention but does not fail the command.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    warning: bool,
    detail: &'a str,
}

pub(super) fn print(mut findings: Vec<Finding>, printer: Printer) -> Outcome {
    findings.sort_by_key(|finding| finding.id);
    let count = |verdict: Verdict| findings.iter().filter(|one| one.verdict == verdict).count();
    let (failed, unknown) = (count(Verdict::Failed), count(Verdict::Unknown));
    let report = CheckReport {
        passed: failed == 0,
        checks: findings.iter().map(row).collect(),
    };
    printer.result(&report, || {
        let mut rows = Rows::new(["check", "result", "detail"]);
        for (finding, row) in findings.iter().zip(&report.checks) {
            let result = if finding.is_failed() {
                "FAILED"
            } else {
                row.result
            };
            rows.push([finding.id.display_name(), result, row.detail]);
        }
        rows
    })?;
    let total = pluralize(findings.len(), "check", "checks");
    if unknown > 0 {
        eprint(&format!("warning: {unknown} of {total} not evaluated"));
    }
    if failed > 0 {
        return Err(Failure::failed(format!("{failed} of {total} failed")));
    }
    Ok(())
}

pub(super) fn to_json(mut findings: Vec<Finding>) -> serde_json::Value {
    findings.sort_by_key(|finding| finding.id);
    serde_json::json!(findings.iter().map(row).collect::<Vec<_>>())
}

fn row(finding: &Finding) -> CheckRow<'_> {
    CheckRow {
        name: finding.id.name(),
        result: match finding.verdict {
            Verdict::Ok => "ok",
            Verdict::Warning => "warning",
            Verdict::Unknown => "unknown",
            Verdict::Failed => "failed",
        },
        passed: finding.passed(),
        warning: matches!(finding.verdict, Verdict::Warning | Verdict::Unknown),
        detail: &finding.detail,
    }
}
