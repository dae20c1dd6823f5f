//! Feature level upgrades. The level rises once no member is likely to return with an older binary.

use std::time::Duration;

use tokio::time::Instant;

/// How long all members must have supported a level, in case a rolling upgrade is rolled back.
const SUPPORTED_FOR: Duration = Duration::from_secs(60);
/// How long all members must have been reachable. A member that returns with its old binary needs a
/// moment to report that.
const REACHABLE_FOR: Duration = Duration::from_secs(5);

/// The leader's progress towards the next feature level.
#[derive(Debug, Default)]
pub(in crate::raft) struct LevelUpgrade {
    /// The level that all members support, and since when.
    supported: Option<(u32, Instant)>,
    /// When a member was last unreachable.
    last_unreachable: Option<Instant>,
}

impl LevelUpgrade {
    /// Returns whether to raise the feature level to `level`, which all members support.
    pub(in crate::raft) fn is_due(
        &mut self,
        level: u32,
        all_reachable: bool,
        now: Instant,
    ) -> bool {
        if !all_reachable {
            self.last_unreachable = Some(now);
        }
        let previous = self.supported.filter(|(previous, _)| *previous == level);
        let (_, since) = *self.supported.insert(previous.unwrap_or((level, now)));
        let is_stable = |last_unreachable| now.duration_since(last_unreachable) >= REACHABLE_FOR;
        now.duration_since(since) >= SUPPORTED_FOR && self.last_unreachable.is_none_or(is_stable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returning_member_has_time_to_report_an_older_version() {
        let start = Instant::now();
        let mut upgrade = LevelUpgrade::default();
        let mut check = |seconds, all_reachable, expected| {
            let now = start + Duration::from_secs(seconds);
            let due = upgrade.is_due(2, all_reachable, now);
            assert_eq!(due, expected, "after {seconds} s");
        };
        check(0, true, false);
        check(59, true, false);
        check(60, false, false);
        check(61, true, false);
        check(65, true, true);
    }
}
