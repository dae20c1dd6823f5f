//! The check that the last backup is recent, and follows the last rotation. Pure.

use jiff::SignedDuration;
use xds_api::generated::maille::v1::BackupStatus;

use super::survey::Survey;
use crate::commands::check::{CheckId, Finding};

const ID: CheckId = CheckId::BackupRecent;
/// The check `clocks` reports smaller differences.
const MAX_SKEW_SECONDS: u64 = 3600;

/// An overdue backup does not affect traffic, so it is only a warning. `now` is in Unix seconds.
pub(super) fn finding(survey: &Survey, now: i64) -> Finding {
    let statuses = survey.controllers.iter().filter_map(|it| it.health.backup);
    check_age(&Vec::from_iter(statuses), now.cast_unsigned())
}

fn check_age(statuses: &[BackupStatus], now: u64) -> Finding {
    let last_at = statuses.iter().map(|it| it.last_at).max().unwrap_or(0);
    if last_at > now + MAX_SKEW_SECONDS {
        let detail = "a wrong clock has dated the last backup in the future, so its age is unknown; save a new one";
        return Finding::failed(ID, detail.to_owned()).or_warning();
    }
    if last_at > 0
        && let Some(problem) = rotation_problem(statuses, last_at)
    {
        let detail = format!("{problem}; see docs/guides/backup-and-restore.md");
        return Finding::failed(ID, detail).or_warning();
    }
    let age = (last_at > 0).then(|| now.saturating_sub(last_at));
    let last = age.map_or("no backup is recorded".to_owned(), |age| {
        format!("the last backup is {} old", format_seconds(age))
    });
    let limits = statuses.iter().map(|it| it.max_age_seconds);
    let Some(limit) = limits.filter(|limit| *limit > 0).min() else {
        let detail = format!("{last}; `backupMaxAge` is not set");
        return Finding::new(ID, true, detail, String::new());
    };
    let overdue = format!(
        "{last}, and `backupMaxAge` is {}; schedule backups, or run the CronJob or the systemd \
         service `maille-backup` and read its log; see docs/guides/backup-and-restore.md",
        format_seconds(limit)
    );
    // A new mesh has as long for its first backup as for each later one.
    let founded_at = statuses.iter().map(|it| it.founded_at).max().unwrap_or(0);
    let waited = age.unwrap_or(now.saturating_sub(founded_at));
    Finding::new(ID, waited <= limit, last, overdue).or_warning()
}

fn rotation_problem(statuses: &[BackupStatus], last_at: u64) -> Option<&'static str> {
    // A controller that lags behind may not know of the last backup yet.
    let current = || statuses.iter().filter(|it| it.last_at == last_at);
    if current().any(|it| it.predates_secrets) {
        Some(
            "the last backup predates the rotation of the secrets, so it restores only with the \
             old ones; take a backup, and copy the new secrets",
        )
    } else if current().any(|it| it.predates_root) {
        Some(
            "the last backup predates the rotation of the root CA, so its restore would lock \
             hosts out; take a backup",
        )
    } else {
        None
    }
}

fn format_seconds(seconds: u64) -> String {
    format!("{:#}", SignedDuration::from_secs(seconds.cast_signed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_backup_is_due_after_the_limit() {
        let is_overdue = |last_at, now| {
            let status = BackupStatus {
                last_at,
                max_age_seconds: 100,
                founded_at: 1_000,
                ..BackupStatus::default()
            };
            check_age(&[status], now).is_warning()
        };
        assert!(!is_overdue(0, 1_100));
        assert!(is_overdue(0, 1_101));
        assert!(!is_overdue(2_000, 2_100));
        // A recovery does not excuse an old backup.
        assert!(is_overdue(500, 1_001));
    }
}
