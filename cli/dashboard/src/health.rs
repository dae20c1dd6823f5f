//! Decides whether some traffic has a problem, and names it.

use std::time::Duration;

use cli_core::traffic::{Figures, is_denial};
use maud::{Html, html};

/// The share of failures from which traffic is degraded, and from which it is failing.
const DEGRADED_FROM: f64 = 0.005;
const FAILING_FROM: f64 = 0.05;
/// The share of retries, and that of client errors, from which traffic is degraded.
const RETRIED_FROM: f64 = 0.05;
const REJECTED_FROM: f64 = 0.5;
/// Replacing a replica causes fewer retries, which at a low rate are a large share.
const MANY_RETRIES: u64 = 5;
/// The age from which a request in flight may be stuck.
const STALLED_FROM: Duration = Duration::from_secs(5);
/// Fewer waiting requests may be watches that have had nothing to report.
const MANY_WAITING: u64 = 3;
/// The number of waiting requests that one slow, completed request explains.
const WAITING_PER_SLOW: u64 = 4;

/// The health of some traffic, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Idle,
    Healthy,
    /// Nothing fails, but a policy denies some traffic.
    Denied,
    /// A few requests fail or hang, many are retried, or most get a client error.
    Degraded,
    Failing,
}

impl Health {
    pub(super) fn of(figures: &Figures) -> Self {
        diagnose(figures).0
    }

    /// Evaluates only the share of failures.
    pub(super) fn of_failures(figures: &Figures) -> Self {
        match failed_share(figures) {
            FAILING_FROM.. => Self::Failing,
            DEGRADED_FROM.. => Self::Degraded,
            _ if figures.stats.total_denied() > 0 => Self::Denied,
            _ if figures.has_http() || figures.has_connections() => Self::Healthy,
            _ => Self::Idle,
        }
    }

    /// Evaluates only the requests in flight. A long poll is as old as others that have completed,
    /// but one slow request does not explain many that wait.
    pub(super) fn of_waiting(figures: &Figures) -> Self {
        let stats = &figures.stats;
        let is_older = |quantile: f64| {
            let usual = stats.latency(quantile.max(0.5)).unwrap_or_default() * 2;
            figures.oldest_in_flight() >= STALLED_FROM.max(usual)
        };
        let waiting = share(
            stats.in_flight,
            stats.requests.saturating_add(stats.in_flight),
        );
        let are_many = stats.in_flight >= MANY_WAITING && waiting >= FAILING_FROM;
        if are_many && is_older(1.0 - share(stats.in_flight / WAITING_PER_SLOW, stats.requests)) {
            Self::Failing
        } else if is_older(1.0) {
            Self::Degraded
        } else {
            Self::Idle
        }
    }

    /// Returns the health of a request with this error.
    pub(super) fn of_error(error: &str) -> Self {
        match error {
            "" => Self::Healthy,
            _ if is_denial(error) => Self::Denied,
            _ => Self::Failing,
        }
    }

    /// Returns the name, which is also the CSS class.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Healthy => "healthy",
            Self::Denied => "denied",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }

    pub(super) fn mark(self) -> &'static str {
        match self {
            Self::Idle => "–",
            Self::Healthy => "✓",
            Self::Denied => "⊘",
            Self::Degraded => "!",
            Self::Failing => "✕",
        }
    }

    /// Renders the mark in a circle.
    pub(super) fn dot(self) -> Html {
        html! { span .dot.(self.name()) role="img" aria-label=(self.name()) title=(self.name()) { (self.mark()) } }
    }

    pub(super) fn badge(self, text: &str) -> Html {
        html! { span .badge.(self.name()) { (text) } }
    }
}

/// Returns the health of some traffic, and a few words on its worst problem, such as `30% failed`.
pub(super) fn diagnose(figures: &Figures) -> (Health, Option<String>) {
    let stats = &figures.stats;
    let degraded_from = |share, limit| {
        if share >= limit {
            Health::Degraded
        } else {
            Health::Idle
        }
    };
    let rejected = figures
        .client_errors
        .values()
        .fold(0, |sum: u64, it| sum.saturating_add(*it));
    let rejected = share(rejected, stats.requests);
    let retried = match stats.retries {
        ..MANY_RETRIES => 0.0,
        retries => share(retries, stats.requests),
    };
    let failures = Health::of_failures(figures);
    let failed = match failures {
        Health::Denied => "denied".to_owned(),
        _ => format!("{} failed", percent(failed_share(figures))),
    };
    // Of equally bad findings, the last one counts.
    let findings = [
        (
            degraded_from(retried, RETRIED_FROM),
            format!("{} retried", percent(retried.min(1.0))),
        ),
        (
            degraded_from(rejected, REJECTED_FROM),
            format!("{} rejected", percent(rejected.min(1.0))),
        ),
        (
            Health::of_waiting(figures),
            format!("{} waiting", stats.in_flight),
        ),
        (failures, failed),
    ];
    let worst = findings.into_iter().max_by_key(|(health, _)| *health);
    worst.map_or((Health::Idle, None), |(health, text)| {
        (health, (health > Health::Healthy).then_some(text))
    })
}

fn failed_share(figures: &Figures) -> f64 {
    let stats = &figures.stats;
    share(
        stats.total_failed(),
        stats.total().saturating_sub(stats.total_denied()),
    )
}

pub(super) fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

/// Formats a share with two significant digits. Only all is `100%`.
pub(super) fn percent(share: f64) -> String {
    match share * 100.0 {
        percent @ ..9.95 => format!("{percent:.1}%"),
        percent @ ..100.0 => format!("{:.0}%", percent.min(99.0)),
        _ => "100%".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::TrafficStats;

    use super::*;

    /// Changes 100 requests that took 20 ms.
    fn check(change: fn(&mut TrafficStats), expected: (Health, Option<&str>)) {
        let mut stats = TrafficStats {
            requests: 100,
            ..TrafficStats::default()
        };
        stats
            .latency
            .get_or_insert_default()
            .observe(Duration::from_millis(20));
        change(&mut stats);
        let (health, text) = diagnose(&Figures::new("", stats));
        assert_eq!((health, text.as_deref()), expected);
    }

    #[test]
    fn each_problem_is_named() {
        check(|_| (), (Health::Healthy, None));
        check(|it| it.failed = 30, (Health::Failing, Some("30% failed")));
        check(|it| it.denied = 100, (Health::Denied, Some("denied")));
        check(
            |it| (it.requests, it.retries) = (10, 1),
            (Health::Healthy, None),
        );
        check(
            |it| it.retries = 20,
            (Health::Degraded, Some("20% retried")),
        );
        check(
            |it| it.statuses.get_or_insert_default().add(404, 10),
            (Health::Healthy, None),
        );
        check(
            |it| it.statuses.get_or_insert_default().add(429, 100),
            (Health::Degraded, Some("100% rejected")),
        );
        check(
            |it| (it.in_flight, it.oldest_in_flight_millis) = (21, 10_000),
            (Health::Failing, Some("21 waiting")),
        );
        check(
            |it| (it.in_flight, it.oldest_in_flight_millis) = (21, 900),
            (Health::Healthy, None),
        );
        fn long_polls(stats: &mut TrafficStats, completed: u64) {
            let latency = stats.latency.get_or_insert_default();
            (1..100 - completed).for_each(|_| latency.observe(Duration::from_millis(20)));
            (0..completed).for_each(|_| latency.observe(Duration::from_secs(30)));
            (stats.in_flight, stats.oldest_in_flight_millis) = (21, 29_000);
        }
        check(|it| long_polls(it, 21), (Health::Healthy, None));
        check(
            |it| long_polls(it, 1),
            (Health::Failing, Some("21 waiting")),
        );
        check(
            |it| (it.requests, it.in_flight, it.oldest_in_flight_millis) = (1, 1, 10_000),
            (Health::Degraded, Some("1 waiting")),
        );
    }
}
