//! Cross-field validation of `TrafficPolicy`, and of the same fields in `MeshSettings.defaults`.

use super::{ObjectValidator, items};
use crate::kinds::Failover;
use crate::kinds::fields::retry_methods::{RETRY_METHODS_LABEL, RetryMethods};
use crate::kinds::traffic_policy::UNHEALTHY_FALLBACK_LABEL;
use crate::kinds::{
    Duration, TrafficPolicySpec,
    mesh_settings::Defaults,
    traffic_policy::{Balancer, Ejection, Retries},
};
use crate::{
    AnyObject,
    kinds::{Kind, Object},
};

/// Checks the label that chooses the retried methods, on an object of any kind.
pub(super) fn check_retry_methods(object: &AnyObject, validator: &mut ObjectValidator<'_>) {
    let metadata = object.metadata();
    if !metadata.labels.contains_key(RETRY_METHODS_LABEL) {
        return;
    }
    let kinds = [Kind::HttpRoute, Kind::TrafficPolicy, Kind::MeshSettings];
    if !kinds.contains(&object.kind()) {
        let message = format!(
            "`{RETRY_METHODS_LABEL}` has no effect here; label the HTTPRoute or the TrafficPolicy"
        );
        validator.warning("metadata.labels", message);
    } else if RetryMethods::of(metadata).is_none() {
        let message = format!("`{RETRY_METHODS_LABEL}` must be `idempotent` or `all`");
        validator.error("metadata.labels", message);
    }
}

/// Checks the label that allows the fallback to unhealthy endpoints, on an object of any kind.
pub(super) fn check_unhealthy_fallback(object: &AnyObject, validator: &mut ObjectValidator<'_>) {
    let Some(value) = object.metadata().labels.get(UNHEALTHY_FALLBACK_LABEL) else {
        return;
    };
    if ![Kind::TrafficPolicy, Kind::MeshSettings].contains(&object.kind()) {
        let message =
            format!("`{UNHEALTHY_FALLBACK_LABEL}` has no effect here; label the TrafficPolicy");
        validator.warning("metadata.labels", message);
    } else if value.parse::<bool>().is_err() {
        let message = format!("`{UNHEALTHY_FALLBACK_LABEL}` must be \"true\" or \"false\"");
        validator.error("metadata.labels", message);
    }
}

pub(super) fn check(policy: &Object<TrafficPolicySpec>, validator: &mut ObjectValidator<'_>) {
    let spec = &policy.spec;
    let settings = Defaults {
        timeout: spec.timeout,
        connect_timeout: spec.connect_timeout,
        balancer: spec.balancer.clone(),
        retries: spec.retries.clone(),
        ejection: spec.ejection,
        limits: spec.limits,
    };
    check_settings(&settings, "spec", validator);
    let is_labelled = policy
        .metadata
        .labels
        .contains_key(UNHEALTHY_FALLBACK_LABEL);
    if settings == Defaults::default()
        && spec.failover == Failover::None
        && !spec.close_connections
        && !is_labelled
    {
        validator.warning("spec", "this policy sets nothing");
    }
    let max_percent = spec.ejection.and_then(|it| it.max_percent);
    if spec.failover != Failover::None && max_percent.is_some_and(|it| it < 100) {
        validator.warning(
            "spec.ejection.maxPercent",
            "failing endpoints beyond this share keep their traffic instead of failing over; set it to 100",
        );
    }
}

pub(super) fn check_settings(settings: &Defaults, at: &str, validator: &mut ObjectValidator<'_>) {
    if let Some(balancer) = &settings.balancer {
        check_balancer(balancer, at, validator);
    }
    if let Some(retries) = &settings.retries {
        check_retries(retries, settings.timeout, at, validator);
    }
    if let Some(ejection) = &settings.ejection {
        check_ejection(ejection, at, validator);
    }
    if settings.connect_timeout.is_some_and(Duration::is_zero) {
        let message = "the timeout must be greater than 0s; remove the field to use the default";
        validator.error(format!("{at}.connectTimeout"), message);
    }
}

fn check_balancer(balancer: &Balancer, at: &str, validator: &mut ObjectValidator<'_>) {
    let uses_hash = balancer.uses_hash();
    if balancer.hash_header.is_some() && !uses_hash {
        let message =
            "`hashHeader` requires ringHash or maglev; change `type`, or remove `hashHeader`";
        validator.error(format!("{at}.balancer.hashHeader"), message);
    }
    let message = match balancer.slow_start {
        Some(_) if uses_hash => {
            "ringHash and maglev have no slow start; change `type`, or remove `slowStart`"
        }
        Some(window) if window.is_zero() => {
            "the slow start must be longer than 0s; remove the field to turn it off"
        }
        _ => return,
    };
    validator.error(format!("{at}.balancer.slowStart"), message);
}

fn check_retries(
    retries: &Retries,
    timeout: Option<Duration>,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let conditions = items(at, "retries.on", &retries.on).map(|(at, on)| (at, format!("{on:?}")));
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
            let message = "the backoff must be at least 1ms";
            validator.error(format!("{at}.retries.backoff.base"), message);
        }
        if backoff.max.is_some_and(|max| max < backoff.base) {
            let message = "the maximum backoff is shorter than `base`; increase it";
            validator.error(format!("{at}.retries.backoff.max"), message);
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

fn check_ejection(ejection: &Ejection, at: &str, validator: &mut ObjectValidator<'_>) {
    for (name, value) in [
        ("interval", ejection.interval),
        ("baseTime", ejection.base_time),
        ("maxTime", ejection.max_time),
    ] {
        if value.is_some_and(Duration::is_zero) {
            let message = "the duration must be at least 1ms; remove the field to use the default";
            validator.error(format!("{at}.ejection.{name}"), message);
        }
    }
    if let (Some(base), Some(max)) = (ejection.base_time, ejection.max_time)
        && max < base
    {
        let message = format!("{max} is shorter than `baseTime` ({base}); increase it");
        validator.error(format!("{at}.ejection.maxTime"), message);
    }
    if ejection.max_percent == Some(0) && ejection.consecutive_errors > 0 {
        let message = "with `maxPercent: 0`, no endpoint is ever ejected";
        validator.warning(format!("{at}.ejection.maxPercent"), message);
    }
}
