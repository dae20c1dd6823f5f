//! Translation of a traffic policy to cluster settings: load balancing, circuit breakers, retry
//! budget and outlier ejection.

use xds_api::envoy::config::cluster::v3::OutlierDetection;
use xds_api::envoy::config::cluster::v3::circuit_breakers::Thresholds;
use xds_api::envoy::config::cluster::v3::circuit_breakers::thresholds::RetryBudget;
use xds_api::envoy::config::cluster::v3::cluster::LbPolicy;
use xds_api::envoy::r#type::v3::Percent;

use super::any::{duration, uint32};
use super::policy::PortPolicy;
use crate::model::kinds::Duration;
use crate::model::kinds::traffic_policy::{self, Algorithm, Balancer, Ejection};

/// Default retry budget, as a percentage of active requests. Same as Envoy's default.
pub(in crate::xds) const BUDGET_PERCENT: u32 = 20;
/// Concurrent retries always allowed, so that a low-traffic service can retry. Envoy's default.
const BUDGET_MIN_CONCURRENCY: u32 = 3;
/// Ejection defaults: Envoy's times, but up to half of the endpoints, as small services have few.
const EJECTION_INTERVAL: Duration = Duration::from_secs(10);
const EJECTION_BASE: Duration = Duration::from_secs(30);
const EJECTION_MAX: Duration = Duration::from_secs(300);
const EJECTION_PERCENT: u32 = 50;

/// Returns the Envoy load balancing policy closest to `balancer`.
pub(in crate::xds) fn closest_lb_policy(balancer: &Balancer) -> LbPolicy {
    match balancer.algorithm {
        Algorithm::PeakEwma | Algorithm::LeastRequest => LbPolicy::LeastRequest,
        Algorithm::RoundRobin => LbPolicy::RoundRobin,
        Algorithm::RingHash => LbPolicy::RingHash,
        Algorithm::Maglev => LbPolicy::Maglev,
    }
}

/// Returns the circuit breaker thresholds, or `None` if the policy sets none.
pub(in crate::xds) fn thresholds(policy: &PortPolicy) -> Option<Thresholds> {
    let wrap = |limit: Option<u32>| limit.and_then(uint32);
    let thresholds = Thresholds {
        max_connections: wrap(policy.limits.max_connections),
        max_pending_requests: wrap(policy.limits.max_pending_requests),
        max_requests: wrap(policy.limits.max_requests),
        retry_budget: policy
            .retries
            .as_ref()
            .map(|retries| retry_budget(retries.budget)),
    };
    (thresholds != Thresholds::default()).then_some(thresholds)
}

/// Converts a retry budget, filling in the defaults.
pub(in crate::xds) fn retry_budget(configured: Option<traffic_policy::RetryBudget>) -> RetryBudget {
    let percent = configured.map_or(BUDGET_PERCENT, |budget| budget.percent);
    let min_concurrency = configured.and_then(|budget| budget.min_concurrency);
    RetryBudget {
        budget_percent: Some(Percent {
            value: f64::from(percent),
        }),
        min_retry_concurrency: uint32(min_concurrency.unwrap_or(BUDGET_MIN_CONCURRENCY)),
    }
}

/// Converts an ejection policy to Envoy's outlier detection.
pub(in crate::xds) fn to_outlier_detection(ejection: &Ejection) -> OutlierDetection {
    // Either time may be set alone, and Envoy NACKs a cluster whose maximum is below the base.
    let configured_base = ejection.base_time.unwrap_or_default();
    let max_time = ejection
        .max_time
        .unwrap_or(EJECTION_MAX.max(configured_base));
    let base_time = ejection.base_time.unwrap_or(EJECTION_BASE.min(max_time));
    OutlierDetection {
        consecutive_5xx: uint32(ejection.consecutive_errors),
        interval: Some(duration(ejection.interval.unwrap_or(EJECTION_INTERVAL))),
        base_ejection_time: Some(duration(base_time)),
        max_ejection_percent: uint32(ejection.max_percent.unwrap_or(EJECTION_PERCENT)),
        consecutive_gateway_failure: uint32(ejection.consecutive_errors),
        max_ejection_time: Some(duration(max_time)),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn max_ejection_time_is_at_least_the_base_time() {
        let check = |base: Option<u64>, max: Option<u64>, expected: (i64, i64)| {
            let detection = to_outlier_detection(&Ejection {
                base_time: base.map(Duration::from_secs),
                max_time: max.map(Duration::from_secs),
                ..Ejection::default()
            });
            let (base_time, max_time) = (detection.base_ejection_time, detection.max_ejection_time);
            let actual = (base_time.unwrap().seconds, max_time.unwrap().seconds);
            assert_eq!(actual, expected);
        };
        check(None, None, (30, 300));
        check(Some(600), None, (600, 600));
        check(None, Some(10), (10, 10));
        check(Some(5), Some(10), (5, 10));
    }
}
