//! Decides when a certificate is ordered, renewed and retried. No IO; times are Unix seconds.

use std::time::Duration;

use xds_api::backoff::Backoff;

use super::error::AttemptError;
use super::plan::CertificatePlan;
use super::transport::RetryAfter;
use controller_model::security::acme::{AcmeFailure, AcmeRecord};

/// Let's Encrypt allows five failed validations of a hostname in an hour. This causes four.
const AFTER_REJECTION: Backoff =
    Backoff::new(Duration::from_mins(1), Duration::from_hours(4)).with_factor(4);
/// These attempts place no new order, so they count against no limit but that on requests.
const AFTER_INTERRUPTION: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(10));
/// The limit on the `Retry-After` of an error. The longest limits of Let's Encrypt last a week.
const MAX_RETRY_AFTER: i64 = 7 * 24 * 3600;
/// The limit on the `Retry-After` of a successful response. ZeroSSL suggests a day.
const MAX_POLL_DELAY: i64 = 600;
/// Prevents a loop of orders if a server issues certificates that expire at once.
const MIN_RENEWAL_DELAY: i64 = 5;
/// Three days for a certificate of 90 days.
const JITTER_DIVISOR: i64 = 20;
/// The limit on a committed error, which can quote the server.
const MAX_ERROR_CHARS: usize = 1024;

/// Returns the time of the next attempt, which may have passed.
pub(super) fn next_attempt(plan: &CertificatePlan, record: &AcmeRecord) -> i64 {
    let directory = &plan.issuer.directory;
    let current = record.certificate.as_ref();
    let current = current.filter(|it| it.directory == *directory);
    let failure = record.failure.as_ref();
    let failure = failure.filter(|it| it.revision == plan.revision || it.limited_by == *directory);
    let retry_at = failure.map_or(0, |it| it.retry_at);
    retry_at.max(current.map_or(0, |it| it.renew_at))
}

/// Returns when to renew a certificate that was received at `now`: after two thirds of its
/// lifetime. If the server has backdated it far, half of the remaining time passes first.
pub(super) fn renewal_time(not_before: i64, not_after: i64, now: i64) -> i64 {
    let usual = not_after - (not_after - not_before) / 3;
    usual.max(now + ((not_after - now) / 2).max(MIN_RENEWAL_DELAY))
}

/// Moves a future time forward by up to a twentieth of the wait, so that certificates that were
/// issued together are not renewed together. `random` is from 0 to 1.
pub(super) fn with_jitter(time: i64, now: i64, random: f64) -> i64 {
    let spread = (time - now).max(0) / JITTER_DIVISOR;
    time - (spread as f64 * random) as i64
}

/// Records a failed attempt. `retry_after` is from the server's last response.
pub(super) fn record_failure(
    record: &mut AcmeRecord,
    plan: &CertificatePlan,
    error: &AttemptError,
    retry_after: Option<RetryAfter>,
    now: i64,
) {
    let previous = record.failure.take().unwrap_or_default();
    let text = error.to_string();
    let text = text
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it });
    let mut failure = AcmeFailure {
        message: text.take(MAX_ERROR_CHARS).collect(),
        revision: plan.revision.clone(),
        ..AcmeFailure::default()
    };
    if previous.revision == plan.revision {
        (failure.rejections, failure.interruptions) = (previous.rejections, previous.interruptions);
    }
    let retry_at =
        |backoff: Backoff, count| now + backoff.delay_after(count).as_secs().cast_signed();
    match error {
        AttemptError::Waiting(_) => {}
        AttemptError::Interrupted(_) | AttemptError::Missing(_) | AttemptError::BadNonce => {
            failure.interruptions += 1;
            failure.retry_at = retry_at(AFTER_INTERRUPTION, failure.interruptions);
        }
        AttemptError::RateLimited(_) | AttemptError::Rejected(_) => {
            (failure.rejections, failure.interruptions) = (failure.rejections + 1, 0);
            failure.retry_at = retry_at(AFTER_REJECTION, failure.rejections);
        }
    }
    match (retry_after, error) {
        (_, AttemptError::Waiting(_)) => {}
        (Some(RetryAfter::Limit(at)), _) if at > now => {
            failure.retry_at = failure.retry_at.max(at.min(now + MAX_RETRY_AFTER));
            failure.limited_by.clone_from(&plan.issuer.directory);
        }
        (Some(RetryAfter::Poll(at)), AttemptError::Interrupted(_)) => {
            failure.retry_at = failure.retry_at.max(at.min(now + MAX_POLL_DELAY));
        }
        _ => {}
    }
    if matches!(error, AttemptError::RateLimited(_)) {
        failure.limited_by.clone_from(&plan.issuer.directory);
    }
    if matches!(error, AttemptError::Rejected(_)) {
        record.order = None;
    }
    record.failure = Some(failure);
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_model::security::acme::{AcmeCertificate, AcmeOrder};

    const NOW: i64 = 1_800_000_000;
    const DAY: i64 = 24 * 3600;

    fn plan(directory: &str, revision: &str) -> CertificatePlan {
        let mut plan = CertificatePlan::default();
        (plan.issuer.directory, plan.revision) = (directory.to_owned(), revision.to_owned());
        plan
    }

    #[test]
    fn jitter_advances_a_renewal_by_at_most_three_days() {
        let times = [0.0, 0.5, 1.0].map(|it| with_jitter(NOW + 60 * DAY, NOW, it) - NOW);
        assert_eq!(times, [60 * DAY, 117 * DAY / 2, 57 * DAY]);
        assert_eq!(with_jitter(NOW - DAY, NOW, 1.0), NOW - DAY);
    }

    #[test]
    fn each_kind_of_failure_has_its_backoff() {
        let check = |error: AttemptError, expected: [i64; 6], keeps_order: bool| {
            let plan = plan("a", "1");
            let mut record = AcmeRecord {
                order: Some(AcmeOrder::default()),
                ..AcmeRecord::default()
            };
            let delays = expected.map(|_| {
                record_failure(&mut record, &plan, &error, None, NOW);
                (next_attempt(&plan, &record) - NOW).max(0)
            });
            assert_eq!((delays, record.order.is_some()), (expected, keeps_order));
        };
        let slow = [60, 240, 960, 3_840, 14_400, 14_400];
        check(AttemptError::Rejected(String::new()), slow, false);
        check(AttemptError::RateLimited(String::new()), slow, true);
        check(AttemptError::internal(""), [2, 4, 8, 16, 32, 64], true);
        check(AttemptError::Waiting(String::new()), [0; 6], true);
        assert_eq!(AFTER_INTERRUPTION.delay_after(u32::MAX).as_secs(), 600);
    }

    #[test]
    fn a_change_ends_the_backoff_unless_the_server_asked_for_it() {
        let check = |limit: Option<i64>, next: CertificatePlan, expected: i64| {
            let retry_after = limit.map(RetryAfter::Limit);
            let (mut record, error) = (AcmeRecord::default(), AttemptError::internal(""));
            record_failure(&mut record, &plan("a", "1"), &error, retry_after, NOW);
            assert_eq!(next_attempt(&next, &record), expected);
        };
        check(None, plan("a", "2"), 0);
        check(Some(NOW + 900), plan("a", "2"), NOW + 900);
        check(Some(NOW + 900), plan("b", "2"), 0);
        check(Some(NOW - 900), plan("a", "1"), NOW + 2);
        check(Some(i64::MAX), plan("a", "1"), NOW + 7 * DAY);
    }

    #[test]
    fn a_polling_hint_delays_only_the_same_order_and_only_briefly() {
        let check = |error: AttemptError, seconds: i64, expected: i64| {
            let mut record = AcmeRecord::default();
            let hint = Some(RetryAfter::Poll(NOW + seconds));
            record_failure(&mut record, &plan("a", "1"), &error, hint, NOW);
            assert_eq!(next_attempt(&plan("a", "1"), &record), NOW + expected);
            assert_eq!(next_attempt(&plan("a", "2"), &record), 0);
        };
        check(AttemptError::internal(""), 90, 90);
        check(AttemptError::internal(""), DAY, 600);
        check(AttemptError::Rejected(String::new()), DAY, 60);
    }

    #[test]
    fn a_certificate_is_renewed_after_two_thirds_or_for_another_server() {
        assert_eq!(renewal_time(NOW, NOW + 90 * DAY, NOW), NOW + 60 * DAY);
        assert_eq!(renewal_time(NOW - 3_600, NOW + 600, NOW), NOW + 300);
        assert_eq!(renewal_time(NOW, NOW + 1, NOW), NOW + 5);
        let record = AcmeRecord {
            certificate: Some(AcmeCertificate {
                directory: "a".to_owned(),
                renew_at: NOW,
                ..AcmeCertificate::default()
            }),
            ..AcmeRecord::default()
        };
        assert_eq!(next_attempt(&plan("a", "2"), &record), NOW);
        assert_eq!(next_attempt(&plan("b", "2"), &record), 0);
    }
}
