//! Fault injection: delays or fails an attempt before it is sent.
//!
//! Each attempt is sampled separately, so retries and timeouts treat a fault as they treat a real
//! one. No endpoint has been picked yet, so load balancing and outlier detection do not see it.

use super::attempt::AttemptLimits;
use super::retry::RequestSender;
use proxy_core::telemetry::record::Record;
use proxy_rules::snapshot::{Faults, InjectedFailure};
use proxy_wire::http::Failure;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep_until};

impl RequestSender<'_> {
    /// Injects faults into one attempt, and returns the failure that replaces it, if any. A delay
    /// is deducted from the attempt's timeout.
    pub(super) async fn inject_faults(
        &self,
        faults: &Faults,
        limits: &mut AttemptLimits,
        record: &mut Record,
    ) -> Option<Failure> {
        if faults.is_expired(SystemTime::now()) {
            return None;
        }
        if let Some(delay) = faults.delay.filter(|_| is_sampled(faults.delay_percent)) {
            self.count_fault(faults, "delay");
            self.router.shared.traffic.send(record);
            if self.times_out_during(delay, limits.timeout).await {
                record.unsent_attempt();
                return Some(Failure::Injected(InjectedFailure::Timeout));
            }
            limits.timeout = limits.timeout.map(|timeout| timeout.saturating_sub(delay));
        }
        let failure = faults
            .failure
            .filter(|_| is_sampled(faults.failure_percent))?;
        let name = match failure {
            InjectedFailure::Reset => "reset",
            _ => "abort",
        };
        self.count_fault(faults, name);
        record.unsent_attempt();
        Some(Failure::Injected(failure))
    }

    /// Waits for `delay`, or until the attempt or the request times out. Returns whether one did.
    async fn times_out_during(&self, delay: Duration, per_try_timeout: Option<Duration>) -> bool {
        let now = Instant::now();
        let attempt_deadline = per_try_timeout.map(|timeout| now + timeout);
        let deadline = attempt_deadline.into_iter().chain(self.deadline).min();
        let exceeded = deadline.filter(|deadline| *deadline <= now + delay);
        sleep_until(exceeded.unwrap_or(now + delay)).await;
        exceeded.is_some()
    }

    fn count_fault(&self, faults: &Faults, name: &'static str) {
        let (metrics, service) = (&self.router.shared.metrics, &self.destination.name);
        metrics.faults(service, &faults.policy, name).inc();
    }
}

fn is_sampled(percent: u32) -> bool {
    rand::random_range(0..100_u32) < percent
}
