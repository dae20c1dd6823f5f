//! The check of the last backup's age. Pure.

use jiff::SignedDuration;

use super::survey::Survey;
use crate::commands::check::{CheckId, Finding};

const ID: CheckId = CheckId::BackupRecent;
/// The check `clocks` reports smaller differences.
const MAX_SKEW_SECONDS: u64 = 3600;

/// An overdue backup does not affect traffic, so it is only a warning. `now` is in Unix seconds.
pub(super) fn finding(survey: &Survey, now: i64) -> Finding {
    let statuses = survey.controllers.iter().filter_map(|it| it.health.backup);
    let last_at = statuses.clone().map(|it| it.last_at).max().unwrap_or(0);
    if last_at > now.cast_unsigned() + MAX_SKEW_SECONDS {
        let detail = "a wrong clock has dated the last backup in the future, so its age is unknown; save a new one";
        return Finding::failed(ID, detail.to_owned()).or_warning();
    }
    let age = (last_at > 0).then(|| now.cast_unsigned().saturating_sub(last_at));
    let last = age.map_or("no backup is recorded".to_owned(), |age| {
        format!("the last backup is {} old", format_seconds(age))
    });
    let limits = statuses.map(|it| it.max_age_seconds);
    let Some(limit) = limits.filter(|limit| *limit > 0).min() else {
        let detail = format!("{last}; `backupMaxAge` is not set");
        return Finding::new(ID, true, detail, String::new());
    };
    let overdue = format!(
        "{last}, and `backupMaxAge` is {}; run the CronJob or the systemd service `maille-backup`, \
         and read its log; see docs/guides/backup-and-restore.md",
        format_seconds(limit)
    );
    Finding::new(ID, age.is_some_and(|age| age <= limit), last, overdue).or_warning()
}

fn format_seconds(seconds: u64) -> String {
    format!("{:#}", SignedDuration::from_secs(seconds.cast_signed()))
}
