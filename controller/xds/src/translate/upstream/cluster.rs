//! Translation of a traffic policy to cluster settings: load balancing, circuit breakers, retry
//! budget and outlier ejection.

use std::sync::Arc;

use xds_api::envoy::config::cluster::v3::circuit_breakers::Thresholds;
use xds_api::envoy::config::cluster::v3::circuit_breakers::thresholds::RetryBudget;
use xds_api::envoy::config::cluster::v3::cluster::{
    ClusterDiscoveryType, DiscoveryType, EdsClusterConfig, LbConfig, LbPolicy,
    LeastRequestLbConfig, RoundRobinLbConfig, SlowStartConfig,
};
use xds_api::envoy::config::cluster::v3::{Cluster, OutlierDetection};
use xds_api::envoy::r#type::v3::Percent;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::policy::{PortBalancer, PortPolicy};
use crate::translate::TranslatedResource;
use crate::translate::messages::{ads, duration, uint32};
use controller_model::kinds::Duration;
use controller_model::kinds::traffic_policy::{self, Algorithm, Ejection};

/// Default retry budget, as a percentage of active requests. Same as Envoy's default.
pub(crate) const BUDGET_PERCENT: u32 = 20;
/// Concurrent retries always allowed, so that a low-traffic service can retry. Envoy's default.
const BUDGET_MIN_CONCURRENCY: u32 = 3;
/// Ejection defaults: Envoy's times, but up to half of the endpoints, as small services have few.
const EJECTION_INTERVAL: Duration = Duration::from_secs(10);
const EJECTION_BASE: Duration = Duration::from_secs(30);
const EJECTION_MAX: Duration = Duration::from_secs(300);
const EJECTION_PERCENT: u32 = 50;

/// Builds a cluster that fetches the endpoints of the same name by EDS.
pub(crate) fn base_eds_cluster(name: &str) -> Cluster {
    Cluster {
        name: name.to_owned(),
        cluster_discovery_type: Some(ClusterDiscoveryType::Type(DiscoveryType::Eds as i32)),
        eds_cluster_config: Some(EdsClusterConfig {
            eds_config: ads(),
            service_name: String::new(),
        }),
        ..Default::default()
    }
}

/// Encodes an EDS cluster, which depends on its endpoints and optionally on a secret.
pub(crate) fn eds_resource(
    name: Arc<str>,
    cluster: &Cluster,
    endpoints: Arc<str>,
    secret: Option<Arc<str>>,
) -> TranslatedResource {
    let mut links = vec![(TypeUrl::Endpoints, endpoints.clone())];
    links.extend(secret.map(|secret| (TypeUrl::Secret, secret)));
    TranslatedResource {
        resource: Arc::new(Resource::new(name, cluster).with_endpoints(endpoints)),
        links: links.into(),
    }
}

/// Returns the Envoy load balancing policy closest to `balancer`.
pub(crate) fn closest_lb_policy(balancer: &PortBalancer) -> LbPolicy {
    match balancer.algorithm {
        Algorithm::PeakEwma | Algorithm::LeastRequest => LbPolicy::LeastRequest,
        Algorithm::RoundRobin => LbPolicy::RoundRobin,
        Algorithm::RingHash => LbPolicy::RingHash,
        Algorithm::Maglev => LbPolicy::Maglev,
    }
}

/// Returns Envoy's configuration of the balancer's slow start, if it has one.
pub(crate) fn slow_start(balancer: &PortBalancer) -> Option<LbConfig> {
    let slow_start_config = Some(SlowStartConfig {
        slow_start_window: Some(duration(balancer.slow_start?)),
    });
    Some(if balancer.algorithm == Algorithm::RoundRobin {
        LbConfig::RoundRobinLbConfig(RoundRobinLbConfig { slow_start_config })
    } else {
        LbConfig::LeastRequestLbConfig(LeastRequestLbConfig { slow_start_config })
    })
}

/// Returns the circuit breaker thresholds, or `None` if the policy sets none.
pub(crate) fn thresholds(policy: &PortPolicy) -> Option<Thresholds> {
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
pub(crate) fn retry_budget(configured: Option<traffic_policy::RetryBudget>) -> RetryBudget {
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
pub(crate) fn to_outlier_detection(ejection: &Ejection) -> OutlierDetection {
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
