//! Translates the rate limit policies of the inbound listener.

use super::route::{header_name, matches};
use super::strict::{FieldContext, ValidationError, invalid, not_empty, port, required};
use crate::snapshot::{
    RateLimit, RateLimitKey, RateLimitMatch, RateLimitPolicy, RateLimitReplicas,
};
use prost::Message;
use std::sync::Arc;
use xds_api::maille::v1::{self, rate_limit::Key};
use xds_api::rate_limit::MAX_LIMITS;

pub(super) fn policies(
    list: &[v1::RateLimitPolicy],
) -> Result<Vec<Arc<RateLimitPolicy>>, ValidationError> {
    each("rate_limits", list, |proto| policy(proto).map(Arc::new))
}

fn policy(proto: &v1::RateLimitPolicy) -> Result<RateLimitPolicy, ValidationError> {
    not_empty("name", &proto.name)?;
    if !(1..=MAX_LIMITS).contains(&proto.limits.len()) {
        return invalid(
            "limits",
            format!("must have from 1 to {MAX_LIMITS} entries"),
        );
    }
    Ok(RateLimitPolicy {
        name: proto.name.as_str().into(),
        ports: each("ports", &proto.ports, |number| port("port", *number))?,
        all_ports: proto.all_ports,
        audit: proto.audit,
        matches: each("matches", &proto.matches, limit_match)?,
        limits: each("limits", &proto.limits, limit)?,
        replicas: proto.replicas.as_ref().map(|count| RateLimitReplicas {
            // This workload is not counted until it is ready.
            native: count.native.max(1),
            envoy: count.envoy,
        }),
        encoded: proto.encode_to_vec(),
    })
}

fn limit_match(proto: &v1::RateLimitMatch) -> Result<RateLimitMatch, ValidationError> {
    Ok(RateLimitMatch {
        condition: matches(required("match", proto.r#match.clone())?).within("match")?,
        is_limited: proto.is_limited,
        is_broad: proto.is_broad,
    })
}

fn limit(proto: &v1::RateLimit) -> Result<RateLimit, ValidationError> {
    let key = match Key::try_from(proto.key) {
        Ok(Key::None) => RateLimitKey::Total,
        Ok(Key::Identity) => RateLimitKey::Identity,
        Ok(Key::Address) => RateLimitKey::Address,
        Ok(Key::Header) => RateLimitKey::Header(header_name(&proto.name).within("name")?),
        Ok(Key::Claim) => {
            not_empty("name", &proto.name)?;
            RateLimitKey::Claim(proto.name.as_str().into())
        }
        Err(_) => return invalid("key", format!("unknown value {}", proto.key)),
    };
    Ok(RateLimit {
        key,
        requests: positive("requests", proto.requests)?,
        period_seconds: positive("period_seconds", proto.period_seconds)?,
        burst: positive("burst", proto.burst)?,
    })
}

fn positive(field: &str, number: u32) -> Result<u32, ValidationError> {
    if number == 0 {
        return invalid(field, "must be positive");
    }
    Ok(number)
}

fn each<P, T>(
    field: &str,
    list: &[P],
    translate: impl Fn(&P) -> Result<T, ValidationError>,
) -> Result<Vec<T>, ValidationError> {
    let items = list.iter().enumerate();
    items
        .map(|(index, proto)| translate(proto).within_item(field, index))
        .collect()
}
