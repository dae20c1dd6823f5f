//! Prints the findings and decides the exit code.

mod causes;

use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, Rows, eprint, pluralize};
use serde::Serialize;

use super::{CheckId, Finding, Verdict};
use crate::args::operate::Check;

const COLUMNS: [&str; 3] = ["check", "result", "detail"];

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
    /// The check's entry in the docs, with its cause and remedy.
    docs: String,
}

pub(super) fn print(mut findings: Vec<Finding>, args: &Check, printer: Printer) -> Outcome {
    findings.sort_by_key(|finding| finding.id);
    let failed = findings.iter().filter(|one| one.is_failed()).count();
    let report = CheckReport {
        passed: failed == 0,
        checks: findings.iter().map(row).collect(),
    };
    let total = pluralize(findings.len(), "check", "checks");
    if args.all || printer.is_structured() {
        printer.result(&report, || full_table(&findings))?;
        let unknown = findings
            .iter()
            .filter(|one| one.verdict == Verdict::Unknown);
        if let unknown @ 1.. = unknown.count() {
            eprint(&format!("warning: {unknown} of {total} not evaluated"));
        }
    } else {
        let (rows, omitted) = short_table(&findings);
        printer.result(&report, || rows)?;
        if omitted > 0 {
            let more = pluralize(omitted, "more check has", "more checks have");
            eprint(&format!(
                "note: {more} not passed, probably for the same cause; --all lists every check"
            ));
        }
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

fn full_table(findings: &[Finding]) -> Rows {
    let mut rows = Rows::new(COLUMNS);
    for finding in findings {
        push_finding(&mut rows, finding);
    }
    rows
}

/// Returns a row for each group that passes and for each cause of a problem, and the number of
/// problems that are left out.
fn short_table(findings: &[Finding]) -> (Rows, usize) {
    let mut rows = Rows::new(COLUMNS);
    let mut omitted = 0;
    let mut start = 0;
    for group in findings.chunk_by(|left, right| left.id.group() == right.id.group()) {
        if group.iter().all(|finding| finding.verdict == Verdict::Ok) {
            let detail = format!("{} passed", pluralize(group.len(), "check", "checks"));
            rows.push([group[0].id.group(), "ok", &detail]);
        }
        for (index, finding) in (start..).zip(group) {
            if finding.verdict == Verdict::Ok {
                continue;
            }
            if causes::is_repetition(findings, index) {
                omitted += 1;
            } else {
                push_finding(&mut rows, finding);
            }
        }
        start += group.len();
    }
    (rows, omitted)
}

fn push_finding(rows: &mut Rows, finding: &Finding) {
    let row = row(finding);
    let result = if finding.is_failed() {
        "FAILED"
    } else {
        row.result
    };
    let detail = if finding.verdict == Verdict::Ok {
        row.detail.to_owned()
    } else {
        format!("{}; more at {}", row.detail.trim_end_matches('.'), row.docs)
    };
    rows.push([finding.id.display_name(), result, &detail]);
}

fn row(finding: &Finding) -> CheckRow<'_> {
    CheckRow {
        name: finding.id.name(),
        result: match finding.verdict {
            Verdict::Ok => "ok",
            Verdict::Warning => "warning",
            Verdict::Unknown => "unknown",
            Verdict::QueryFailed | Verdict::Failed => "failed",
        },
        passed: finding.passed(),
        warning: matches!(finding.verdict, Verdict::Warning | Verdict::Unknown),
        detail: &finding.detail,
        docs: finding.id.link(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::check::Scope;

    #[test]
    fn findings_link_to_their_entries() {
        let findings = vec![
            Finding::failed(CheckId::Permissions, "no".to_owned()),
            Finding::failed(CheckId::ClusterClocks, "late".to_owned()).or_warning(),
            Finding::new(CheckId::OneLeader, true, "c1".to_owned(), String::new()),
            Finding::unknown(CheckId::ControllerClocks, "down"),
        ];
        let expected = "\
CHECK        RESULT   DETAIL
permissions  FAILED   no; more at docs/reference/checks.md#permissions
clocks       warning  late; more at docs/reference/checks.md#clocks-before-installation
one-leader   ok       c1
clocks       unknown  not evaluated: down; more at docs/reference/checks.md#clocks
";
        assert_eq!(full_table(&findings).render(false), expected);

        let json = to_json(findings);
        assert_eq!(json[0]["detail"], "no");
        assert_eq!(json[2]["docs"], "docs/reference/checks.md#one-leader");
    }

    /// Checks the names in the short table of `maille check --proxy`, in which all other checks
    /// pass.
    fn check(problems: Vec<Finding>, expected: &str, expected_omitted: usize) {
        let mut findings = problems;
        for scope in [Scope::Kubernetes, Scope::Mesh, Scope::Proxy] {
            for id in scope.checks() {
                if findings.iter().all(|finding| finding.id != id) {
                    findings.push(Finding::new(id, true, String::new(), String::new()));
                }
            }
        }
        findings.sort_by_key(|finding| finding.id);
        let (rows, omitted) = short_table(&findings);
        let text = rows.render(false);
        let names = text.lines().skip(1).flat_map(|line| line.split(' ').next());
        assert_eq!(Vec::from_iter(names).join(" "), expected);
        assert_eq!(omitted, expected_omitted);
    }

    #[test]
    fn the_short_table_has_each_passing_group_and_each_cause_once() {
        let failed = |id| Finding::failed(id, "no".to_owned());
        let others = "certificates proxies objects traffic pods";
        check(vec![], &format!("installation controllers {others}"), 0);
        let outage = vec![
            failed(CheckId::ControllersRun),
            failed(CheckId::ControllersRespond),
            failed(CheckId::OneLeader),
            failed(CheckId::OneMayFail),
            failed(CheckId::DiskSpace),
            Finding::from_status(CheckId::Rollout, &tonic::Status::unavailable("no leader")),
            Finding::unknown(CheckId::SameMesh, "no response from c2"),
        ];
        let expected = format!("controllers-run one-leader disk-space {others}");
        check(outage, &expected, 4);
        let forbidden = vec![
            Finding::unknown(CheckId::OneLeader, "forbidden"),
            Finding::unknown(CheckId::SameMesh, "forbidden"),
            Finding::unknown(CheckId::Rollout, "another reason"),
            failed(CheckId::OneMayFail),
        ];
        let expected = format!("installation one-leader rollout one-may-fail {others}");
        check(forbidden, &expected, 1);
    }
}
