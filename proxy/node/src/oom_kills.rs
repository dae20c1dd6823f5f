//! Turns the kernel's count of a pod's killed proxies into a report. Pure.

use jiff::{SignedDuration, Timestamp};

/// How long a kill is reported, so that a periodic `maille check` sees it.
const REPORT_TIME: SignedDuration = SignedDuration::from_mins(10);

/// The last kill of one pod's proxy.
#[derive(Debug)]
pub(super) struct OomKills {
    count: u64,
    last: Option<(Timestamp, String)>,
}

impl OomKills {
    /// Ignores the `count` kills so far, which an earlier daemon has reported.
    pub(super) fn after(count: u64) -> Self {
        Self { count, last: None }
    }

    /// Records the current count and memory limit. Returns the description of a new kill.
    pub(super) fn observe(&mut self, count: u64, limit: u64, now: Timestamp) -> Option<&str> {
        self.last
            .take_if(|(time, _)| now.duration_since(*time) >= REPORT_TIME);
        if count <= std::mem::replace(&mut self.count, count) {
            return None;
        }
        let mebibytes = limit.div_ceil(1 << 20);
        let text = format!(
            "the kernel killed the proxy for lack of memory at {now:.0}; raise its \
             config.maille.dev/proxy-memory-limit of {mebibytes}Mi, unless the node ran out of memory"
        );
        Some(&self.last.insert((now, text)).1)
    }

    /// Returns the description of the last kill while that is recent, or else an empty string.
    pub(super) fn report(&self) -> &str {
        self.last.as_ref().map_or("", |(_, text)| text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_kill_is_reported_for_ten_minutes() {
        let (mut kills, start) = (OomKills::after(2), Timestamp::UNIX_EPOCH);
        let mut observe = |count, minutes| {
            let now = start + SignedDuration::from_mins(minutes);
            let is_new = kills.observe(count, 8 << 20, now).is_some();
            (is_new, kills.report().contains("proxy-memory-limit of 8Mi"))
        };
        assert_eq!(observe(2, 0), (false, false));
        assert_eq!(observe(3, 1), (true, true));
        assert_eq!(observe(3, 10), (false, true));
        assert_eq!(observe(3, 11), (false, false));
        // The cgroup was created again.
        assert_eq!(
            [observe(0, 12), observe(1, 13)],
            [(false, false), (true, true)]
        );
    }
}
