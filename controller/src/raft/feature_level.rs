//! When the feature level rises: once nobody can be expected back with an older binary.

use std::time::Duration;

use tokio::time::Instant;

/// How long every member must have supported a feature level before it is raised: a rolling upgrade may still be turned back.
const SUPPORTED_FOR: Duration = Duration::from_secs(60);
/// How long all members must have been there: who comes back with the binary that it had before says so a moment later.
const HERE_FOR: Duration = Duration::from_secs(5);

/// What the leader has noticed of the next level.
#[derive(Debug, Default)]
pub(super) struct Rise {
    /// What all members support, and since when.
    supported: Option<(u32, Instant)>,
    /// When somebody was away last.
    away: Option<Instant>,
}

impl Rise {
    /// Whether it is time for this level, which all members support now.
    pub(super) fn is_due(&mut self, level: u32, all_here: bool, now: Instant) -> bool {
        if !all_here {
            self.away = Some(now);
        }
        let noticed = self.supported.filter(|(noticed, _)| *noticed == level);
        let (_, since) = *self.supported.insert(noticed.unwrap_or((level, now)));
        let is_here = |away| now.duration_since(away) >= HERE_FOR;
        now.duration_since(since) >= SUPPORTED_FOR && self.away.is_none_or(is_here)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_has_time_to_say_that_it_is_older() {
        let start = Instant::now();
        let mut rise = Rise::default();
        let mut check = |seconds, all_here, expected| {
            let now = start + Duration::from_secs(seconds);
            let due = rise.is_due(2, all_here, now);
            assert_eq!(due, expected, "after {seconds} s");
        };
        check(0, true, false);
        check(59, true, false);
        check(60, false, false);
        check(61, true, false);
        check(65, true, true);
    }
}
