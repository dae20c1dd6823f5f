//! Cross-field validation of `TrafficPolicy`, and of the same fields in `MeshSettings.defaults`.

use super::ObjectValidator;
use crate::model::kinds::{
    Duration, TrafficPolicySpec,
    traffic_policy::{Balancer, Ejection, Retries},
};

pub(super) fn policy(spec: &TrafficPolicySpec, validator: &mut ObjectValidator<'_>) {
    balancer(spec.balancer.as_ref(), "spec", validator);
    retries(spec.retries.as_ref(), spec.timeout, "spec", validator);
    ejection(spec.ejection.as_ref(), "spec", validator);
    connect_timeout(spec.connect_timeout, "spec", validator);
    let is_empty = spec.balancer.is_none()
        && spec.retries.is_none()
        && spec.timeout.is_none()
        && spec.connect_timeout.is_none()
        && spec.ejection.is_none()
        && spec.limits.is_none();
    if is_empty {
        validator.warning("spec", "this policy sets nothing");
    }
}

pub(super) fn balancer(balancer: Option<&Balancer>, at: &str, validator: &mut ObjectValidator<'_>) {
    if balancer
        .is_some_and(|balancer| balancer.hash_header.is_some() && !balancer.algorithm.uses_hash())
    {
        let message =
            "`hashHeader` requires ringHash or maglev; change `type`, or remove `hashHeader`";
        validator.error(format!("{at}.balancer.hashHeader"), message);
    }
}

pub(super) fn retries(
    retries: Option<&Retries>,
    timeout: Option<Duration>,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let Some(retries) = retries else { return };
    let conditions = retries.on.iter().enumerate();
    let conditions =
        conditions.map(|(index, on)| (format!("{at}.retries.on[{index}]"), format!("{on:?}")));
    validator.reject_duplicates(conditions, "condition");
    if retries.per_try_timeout.is_some_and(Duration::is_zero) {
        let message = "the timeout must be greater than 0s; remove `perTryTimeout` to disable it";
        validator.error(format!("{at}.retries.perTryTimeout"), message);
    }
    if let (Some(attempt), Some(total)) = (retries.per_try_timeout, timeout)
        && !total.is_zero()
        && attempt > total
    {
        let message = format!(
            "the per-attempt timeout {attempt} exceeds the request timeout {total}; shorten it"
        );
        validator.error(format!("{at}.retries.perTryTimeout"), message);
    }
    if let Some(backoff) = retries.backoff {
        if backoff.base.is_zero() {
            validator.error(
                format!("{at}.retries.backoff.base"),
                "the backoff must be at least 1ms",
            );
        }
        if backoff.max.is_some_and(|max| max < backoff.base) {
            validator.error(
                format!("{at}.retries.backoff.max"),
                "the maximum backoff is shorter than `base`; increase it",
            );
        }
    }
    let no_budget = retries
        .budget
        .is_some_and(|budget| budget.percent == 0 && budget.min_concurrency == Some(0));
    if no_budget && retries.attempts > 0 {
        let message = "a budget with `percent: 0` and `minConcurrency: 0` allows no retries; set `attempts: 0` if this is intended";
        validator.error(format!("{at}.retries.budget"), message);
    }
}

pub(super) fn ejection(ejection: Option<&Ejection>, at: &str, validator: &mut ObjectValidator<'_>) {
    let Some(ejection) = ejection else { return };
    for (name, value) in [
        ("interval", ejection.interval),
        ("baseTime", ejection.base_time),
        ("maxTime", ejection.max_time),
    ] {
        if value.is_some_and(Duration::is_zero) {
            validator.error(
                format!("{at}.ejection.{name}"),
                "the duration must be at least 1ms; remove the field to use the default",
            );
        }
    }
    if let (Some(base), Some(max)) = (ejection.base_time, ejection.max_time)
        && max < base
    {
        validator.error(
            format!("{at}.ejection.maxTime"),
            format!("{max} is shorter than `baseTime` ({base}); increase it"),
        );
    }
    if ejection.max_percent == Some(0) && ejection.consecutive_errors > 0 {
        validator.warning(
            format!("{at}.ejection.maxPercent"),
            "with `maxPercent: 0`, no endpoint is ever ejected",
        );
    }
}

pub(super) fn connect_timeout(
    timeout: Option<Duration>,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    if timeout.is_some_and(Duration::is_zero) {
        validator.error(
            format!("{at}.connectTimeout"),
            "the timeout must be greater than 0s; remove the field to use the default",
        );
    }
}
