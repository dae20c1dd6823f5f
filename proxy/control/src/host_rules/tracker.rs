//! Derives the status of a host's rules from the polls of their watcher, without IO.
//!
//! The rules outlast their watcher, and a registration without their ports opens the mesh port. So
//! the last known ports stay in effect until the watcher reports others, or the rules are gone.

use std::time::Duration;
use xds_api::port_set::PortSet;
use xds_api::redirection::{RedirectionFault, RulesScope};

/// The failed polls after which a watcher counts as stopped. Its restart takes a second or two.
const MAX_FAILED_POLLS: u32 = 3;
/// How long a watcher may take for its first status, if no ports are saved. The registration must
/// not wait until a predecessor's lease expires.
const FIRST_STATUS_WAIT: Duration = Duration::from_secs(6);

/// Why a poll has returned no status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PollError {
    NoWatcher,
    /// The watcher is starting or slow.
    NoStatus,
}

/// The status of the rules at one poll.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RulesStatus {
    pub(super) fault: Option<RedirectionFault>,
    /// The ports whose inbound connections all go to the proxy.
    pub(super) ports: PortSet,
    /// `None` unless a watcher has described the rules.
    pub(super) scope: Option<RulesScope>,
}

impl RulesStatus {
    fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let fault = lines.next().and_then(RedirectionFault::from_name);
        let mut next_ports = || lines.next()?.parse::<PortSet>().ok();
        let ports = next_ports().zip(next_ports());
        let ports = ports.map(|(ports, skipped)| ports.without(&skipped));
        let ports = ports.unwrap_or_default();
        // An upgrade replaces the proxy before the watcher, which may send no scope yet.
        let scope = lines.next().and_then(RulesScope::parse);
        let scope = scope.unwrap_or_else(|| RulesScope {
            covered_ports: ports.clone(),
            explicit_ports: ports.clone(),
            redirects_egress: false,
        });
        Self {
            fault,
            ports,
            scope: Some(scope),
        }
    }
}

/// The last known status, and the failed polls since then.
#[derive(Debug)]
pub(super) struct StatusTracker {
    /// At first, it has the ports that the previous process saved.
    last: RulesStatus,
    /// `None` while nothing shows that the host has a watcher: it need not have one.
    failed_polls: Option<u32>,
}

impl StatusTracker {
    pub(super) fn new(ports: PortSet) -> Self {
        Self {
            last: RulesStatus {
                ports,
                ..RulesStatus::default()
            },
            failed_polls: None,
        }
    }

    /// Returns the status after a poll, or `None` while it is unknown. `has_rules` tells whether
    /// the rules still exist.
    pub(super) fn update(
        &mut self,
        response: Result<String, PollError>,
        uptime: Duration,
        has_rules: impl Fn() -> bool,
    ) -> Option<RulesStatus> {
        match response {
            Ok(text) => self.record_status(RulesStatus::parse(&text), has_rules),
            Err(error) => {
                self.record_failure(has_rules);
                let is_starting = error == PollError::NoStatus && uptime < FIRST_STATUS_WAIT;
                if is_starting && self.failed_polls.is_none() {
                    return None;
                }
            }
        }
        Some(self.last.clone())
    }

    fn record_status(&mut self, status: RulesStatus, has_rules: impl Fn() -> bool) {
        self.failed_polls = Some(0);
        self.last.fault = status.fault;
        // A watcher whose first pass has failed knows no ports.
        let lacks_ports =
            status.fault == Some(RedirectionFault::Missing) && status.ports.is_empty();
        if !(lacks_ports && has_rules()) {
            self.last = status;
        }
    }

    fn record_failure(&mut self, has_rules: impl Fn() -> bool) {
        // A watcher that is only restarting may be about to restore the rules.
        let may_return = (self.failed_polls).is_some_and(|count| count < MAX_FAILED_POLLS - 1);
        let had_rules = !self.last.ports.is_empty() || self.last.scope.is_some();
        if !may_return && had_rules && !has_rules() {
            self.last.ports = PortSet::default();
            self.last.scope = None;
        }
        if self.failed_polls.is_some() || !self.last.ports.is_empty() {
            let count = self.failed_polls.unwrap_or(0).saturating_add(1);
            self.failed_polls = Some(count);
            if count >= MAX_FAILED_POLLS {
                self.last.fault = Some(RedirectionFault::Stopped);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const RUNNING: Result<&str, PollError> = Ok("\n22,8080\n22\n");
    const FAILING: Result<&str, PollError> = Ok("missing\n\n\n");
    const IDLE: Result<&str, PollError> = Ok("stopped\n\n\n");
    const STARTING: Result<&str, PollError> = Err(PollError::NoStatus);
    const DOWN: Result<&str, PollError> = Err(PollError::NoWatcher);

    /// Polls every two seconds, and compares each status as `fault:ports`, or `?` if unknown.
    #[track_caller]
    fn check(saved: &str, has_rules: bool, polls: &[Result<&str, PollError>], expected: &[&str]) {
        let mut tracker = StatusTracker::new(saved.parse().unwrap());
        let statuses = polls.iter().zip(0..).map(|(poll, index)| {
            let uptime = Duration::from_secs(2 * index);
            let status = tracker.update(poll.map(str::to_owned), uptime, || has_rules);
            status.map_or("?".to_owned(), |RulesStatus { fault, ports, .. }| {
                format!("{}:{ports}", fault.map_or("", RedirectionFault::name))
            })
        });
        assert_eq!(Vec::from_iter(statuses), expected);
    }

    #[test]
    fn the_first_ports_wait_only_for_a_watcher_that_exists() {
        check("", true, &[DOWN; 4], &[":"; 4]);
        check("", true, &[STARTING, RUNNING], &["?", ":8080"]);
        check("", true, &[STARTING; 4], &["?", "?", "?", ":"]);
    }

    #[test]
    fn saved_ports_apply_until_the_watcher_reports_others() {
        let expected = [":80", ":80", "stopped:80", "missing:80", ":8080"];
        for absent in [DOWN, STARTING] {
            let polls = [absent, absent, absent, FAILING, RUNNING];
            check("80", true, &polls, &expected);
        }
        check("80", true, &[IDLE, DOWN], &["stopped:", "stopped:"]);
    }

    #[test]
    fn the_ports_are_dropped_with_their_rules() {
        check("80", false, &[DOWN; 4], &[":"; 4]);
        check("80", false, &[FAILING], &["missing:"]);
        let polls = [RUNNING, DOWN, DOWN, DOWN];
        check("", false, &polls, &[":8080", ":8080", ":8080", "stopped:"]);
        let expected = [":8080", ":8080", ":8080", "stopped:8080"];
        check("", true, &polls, &expected);
    }
}
