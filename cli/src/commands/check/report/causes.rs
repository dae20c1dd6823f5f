//! Tells the findings that have a cause of their own from those that only repeat another's.

use super::{CheckId, Finding, Verdict};

/// Returns the checks that the failure of a check of the control plane makes fail or warn.
fn consequences(cause: CheckId) -> &'static [CheckId] {
    use CheckId as Id;
    match cause {
        Id::ControllersRun => &[Id::ControllersRespond, Id::MembersReachable, Id::OneMayFail],
        Id::ControllersRespond => &[Id::MembersReachable, Id::OneMayFail],
        // Only a leader creates the CA, publishes its roots and records backups.
        Id::OneLeader => &[
            Id::WebhooksRegistered,
            Id::RootsSpread,
            Id::KeysUnsealed,
            Id::BackupRecent,
            Id::OneMayFail,
            Id::RootsValid,
        ],
        _ => &[],
    }
}

/// Returns whether the finding at `index` follows from a failure of the control plane, or lacks
/// data for the same reason as an earlier one.
pub(super) fn is_repetition(findings: &[Finding], index: usize) -> bool {
    let finding = &findings[index];
    let mut causes = findings
        .iter()
        .filter(|other| other.verdict == Verdict::Failed)
        .map(|other| consequences(other.id));
    if finding.is_evaluated() {
        return causes.any(|checks| checks.contains(&finding.id));
    }
    let has_same_reason =
        |earlier: &Finding| earlier.verdict == finding.verdict && earlier.detail == finding.detail;
    causes.any(|checks| !checks.is_empty()) || findings[..index].iter().any(has_same_reason)
}
