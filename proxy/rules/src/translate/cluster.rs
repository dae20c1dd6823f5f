//! Translates clusters (CDS): load balancing, outlier detection and circuit breakers.

use super::strict::{
    FieldContext, ValidationError, check_ads, check_name, decode, duration, invalid, metadata,
    not_empty, optional_duration, port, required,
};
use super::unsupported;
use crate::snapshot::{Balancing, Cluster, ClusterLimits, HashKey, OutlierConfig, RetryBudget};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use xds_api::envoy::config::cluster::v3 as envoy;
use xds_api::envoy::config::cluster::v3::circuit_breakers::Thresholds;
use xds_api::google::protobuf::UInt32Value;
use xds_api::maille::v1;

/// Envoy's defaults for outlier detection.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
const DEFAULT_BASE_EJECTION: Duration = Duration::from_secs(30);
const DEFAULT_MAX_EJECTION: Duration = Duration::from_secs(300);
const DEFAULT_EJECTION_PERCENT: u32 = 10;

pub(super) fn translate(name: &Arc<str>, body: Bytes) -> Result<Cluster, ValidationError> {
    let cluster: envoy::Cluster = decode(body)?;
    unsupported::check(&cluster)?;
    check_name("name", &cluster.name, name)?;
    check_discovery(&cluster, name)?;
    let destination: v1::Destination = metadata(cluster.metadata)?;
    not_empty("namespace", &destination.namespace)?;
    not_empty("service", &destination.service)?;
    let timeout = required("connect_timeout", cluster.connect_timeout)?;
    let connect_timeout = duration("connect_timeout", &timeout)?;
    if connect_timeout.is_zero() {
        return invalid("connect_timeout", "must be greater than zero");
    }
    let last = destination.last_connect_timeout.as_ref();
    let last_connect_timeout =
        optional_duration("last_connect_timeout", last)?.unwrap_or(connect_timeout);
    if last_connect_timeout < connect_timeout {
        return invalid("last_connect_timeout", "must be at least connect_timeout");
    }
    if envoy::cluster::LbPolicy::try_from(cluster.lb_policy).is_err() {
        return invalid("lb_policy", format!("unknown value {}", cluster.lb_policy));
    }
    let outlier = cluster.outlier_detection.as_ref().map(outlier).transpose();
    let breakers = cluster.circuit_breakers.unwrap_or_default();
    let limits = match breakers.thresholds.as_slice() {
        [] => ClusterLimits::default(),
        [entry] => limits(entry).within("circuit_breakers.thresholds[0]")?,
        _ => return invalid("circuit_breakers.thresholds", "must have at most one entry"),
    };
    let external = destination.external.as_ref().map(super::egress::cluster);
    let external = external.transpose().within("external")?;
    let egress_gateway = destination
        .egress_gateway
        .as_ref()
        .map(super::egress::gateway);
    let egress_gateway = egress_gateway.transpose().within("egress_gateway")?;
    let backend_tls = destination.gateway_tls.as_ref();
    let backend_tls = backend_tls.map(|tls| Arc::new(super::egress::tls_origination(tls)));
    Ok(Cluster {
        name: Arc::clone(name),
        balancing: balancing(&destination)?,
        slow_start: optional_duration("slow_start", destination.slow_start.as_ref())?,
        affinity_timeout: optional_duration(
            "affinity_timeout",
            destination.affinity_timeout.as_ref(),
        )?,
        namespace: destination.namespace.into(),
        service: destination.service.into(),
        port: port("port", destination.port)?,
        connect_timeout,
        last_connect_timeout,
        outlier: outlier.within("outlier_detection")?,
        limits,
        external,
        backend_tls,
        sidecars_originate_tls: destination.sidecars_originate_tls,
        is_http2: destination.is_http2,
        opaque_needs_healthy: destination.opaque_needs_healthy,
        closes_connections: destination.closes_connections,
        egress_gateway,
    })
}

fn check_discovery(cluster: &envoy::Cluster, name: &str) -> Result<(), ValidationError> {
    use envoy::cluster::{ClusterDiscoveryType, DiscoveryType};
    let eds = ClusterDiscoveryType::Type(DiscoveryType::Eds.into());
    if cluster.cluster_discovery_type != Some(eds) {
        return invalid("type", "must be EDS");
    }
    let config = required("eds_cluster_config", cluster.eds_cluster_config.as_ref())?;
    check_ads("eds_cluster_config.eds_config", config.eds_config.as_ref())?;
    match config.service_name.as_str() {
        "" => Ok(()),
        other => check_name("eds_cluster_config.service_name", other, name),
    }
}

fn balancing(destination: &v1::Destination) -> Result<Balancing, ValidationError> {
    let key = || match destination.hash_header.as_str() {
        "" => Ok(HashKey::Client),
        header => match header.parse() {
            Ok(header) => Ok(HashKey::Header(header)),
            Err(_) => invalid(
                "hash_header",
                format!("{header:?} is not a valid header name"),
            ),
        },
    };
    Ok(match v1::Balancer::try_from(destination.balancer) {
        Ok(v1::Balancer::PeakEwma) => Balancing::PeakEwma,
        Ok(v1::Balancer::LeastRequest) => Balancing::LeastRequest,
        Ok(v1::Balancer::RoundRobin) => Balancing::RoundRobin,
        Ok(v1::Balancer::RingHash) => Balancing::RingHash(key()?),
        Ok(v1::Balancer::Maglev) => Balancing::Maglev(key()?),
        Err(_) => {
            let text = format!("unknown value {}", destination.balancer);
            return invalid("balancer", text);
        }
    })
}

fn number(value: Option<&UInt32Value>) -> Option<u32> {
    value.map(|value| value.value)
}

fn outlier(proto: &envoy::OutlierDetection) -> Result<OutlierConfig, ValidationError> {
    unsupported::check(proto)?;
    let duration_or = |field, value: Option<&_>, default| {
        optional_duration(field, value).map(|found| found.unwrap_or(default))
    };
    let percent = number(proto.max_ejection_percent.as_ref()).unwrap_or(DEFAULT_EJECTION_PERCENT);
    if percent > 100 {
        let text = format!("{percent} is greater than 100");
        return invalid("max_ejection_percent", text);
    }
    let interval = duration_or("interval", proto.interval.as_ref(), DEFAULT_INTERVAL)?;
    if interval.is_zero() {
        return invalid("interval", "must be greater than zero");
    }
    let base = proto.base_ejection_time.as_ref();
    let base = duration_or("base_ejection_time", base, DEFAULT_BASE_EJECTION)?;
    let max = proto.max_ejection_time.as_ref();
    Ok(OutlierConfig {
        consecutive_5xx: number(proto.consecutive_5xx.as_ref()).unwrap_or(0),
        consecutive_gateway_failure: number(proto.consecutive_gateway_failure.as_ref())
            .unwrap_or(0),
        interval,
        base_ejection_time: base,
        max_ejection_time: duration_or("max_ejection_time", max, DEFAULT_MAX_EJECTION)?.max(base),
        max_ejection_percent: percent,
    })
}

fn limits(proto: &Thresholds) -> Result<ClusterLimits, ValidationError> {
    let mut retry_budget = RetryBudget::default();
    if let Some(budget) = &proto.retry_budget {
        let percent = budget.budget_percent.as_ref().map(|percent| percent.value);
        let percent = percent.unwrap_or(retry_budget.percent);
        if !(0.0..=100.0).contains(&percent) {
            let text = format!("{percent} is not between 0 and 100");
            return invalid("retry_budget.budget_percent", text);
        }
        let min = number(budget.min_retry_concurrency.as_ref());
        retry_budget.percent = percent;
        retry_budget.min_concurrency = min.unwrap_or(retry_budget.min_concurrency);
    }
    Ok(ClusterLimits {
        max_connections: number(proto.max_connections.as_ref()),
        max_pending_requests: number(proto.max_pending_requests.as_ref()),
        max_requests: number(proto.max_requests.as_ref()),
        retry_budget,
    })
}
