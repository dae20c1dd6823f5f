//! Translates a Service's annotations to a TrafficPolicy.

use cli_core::util::json::ValueExt;
use controller_model::kinds::Duration;
use serde_json::{Map, Value, json};
use xds_api::other_meshes::linkerd::INJECT;

use super::annotations::{
    self, REQUEST_TIMEOUT, RETRY_GRPC, RETRY_HTTP, RETRY_TIMEOUT, RetryAnnotations, Translated,
    parse_count, parse_duration, read, untranslatable,
};
use super::context::TrafficContext;
use super::opaque::OPAQUE_PORTS;
use super::proxy_settings::report_ignored;
use crate::output::Migration;
use crate::source::SourceObject;

const ACCRUAL: &str = "balancer.linkerd.io/failure-accrual";
const MAX_FAILURES: &str = "balancer.linkerd.io/failure-accrual-consecutive-max-failures";
const MIN_PENALTY: &str = "balancer.linkerd.io/failure-accrual-consecutive-min-penalty";
const MAX_PENALTY: &str = "balancer.linkerd.io/failure-accrual-consecutive-max-penalty";

pub(super) fn translate(context: &mut TrafficContext<'_>) {
    let keys = [
        &annotations::KEYS[..],
        &[ACCRUAL, MAX_FAILURES, MIN_PENALTY, MAX_PENALTY],
    ]
    .concat();
    let handled = [&keys[..], &[OPAQUE_PORTS, INJECT]].concat();
    let input = context.input;
    let services = input.of_kind("", "Service");
    for service in services.filter(|it| !input.is_linkerd_namespace(it.namespace())) {
        report_ignored(
            &service.id,
            "",
            &service.manifest["metadata"],
            &handled,
            context.migration,
        );
        if keys.iter().any(|key| service.annotation(key).is_some()) {
            let result = translate_service(context, service);
            context.record(&service.id, result);
        }
    }
}

fn translate_service<'a>(
    context: &mut TrafficContext<'a>,
    service: &'a SourceObject,
) -> Translated {
    let (id, name) = (&service.id, (service.namespace(), service.name()));
    if let Some(profile) = context.profile_of(name, name.0) {
        let message = format!("are not translated, because {profile} overrides them in Linkerd");
        context.migration.differ(id, "annotations", message);
        return Ok(());
    }
    if context.ports(id, name).is_empty() {
        return Ok(());
    }
    let migration = &mut *context.migration;
    let profiles = context.profiles.range((name, "")..);
    for (_, profile) in profiles.take_while(|((it, _), _)| *it == name) {
        let message = format!("also apply to the clients for which {profile} overrode them");
        migration.differ(id, "annotations", message);
    }
    let routes = context.routes.get(&name).map_or(&[][..], Vec::as_slice);
    for route in routes {
        report_inheritance(service, route, migration);
    }
    let mut spec = Map::new();
    if let Some(timeout) = annotations::timeout(service, migration)? {
        spec.insert("timeout".to_owned(), json!(timeout));
    }
    if let Some(retries) = annotations::retries(service, migration)? {
        if !retries.grpc_statuses.is_empty() && routes.iter().all(|it| it.id.kind != "GRPCRoute") {
            migration.differ(
                id,
                RETRY_GRPC,
                "applies without a GRPCRoute, unlike in Linkerd",
            );
        }
        spec.insert(
            "retries".to_owned(),
            retry_policy(service, retries, migration),
        );
    }
    if let Some(ejection) = ejection(service, migration)? {
        let rules = routes.iter().flat_map(|it| it.spec()["rules"].items());
        let backends = rules.flat_map(|it| it["backendRefs"].items());
        for backend in backends
            .map(|it| it["name"].text())
            .filter(|it| *it != name.1)
        {
            let message = format!("does not extend to the backend `{backend}`; annotate that too");
            migration.differ(id, ACCRUAL, message);
        }
        spec.insert("ejection".to_owned(), ejection);
    }
    if spec.is_empty() {
        return Ok(());
    }
    context.emit_policy(id, name, spec.into())
}

/// In Linkerd, one retry or timeout annotation of a route replaces all of its Service's.
fn report_inheritance(service: &SourceObject, route: &SourceObject, migration: &mut Migration) {
    for (prefix, key) in [
        ("retry.", RETRY_HTTP),
        ("retry.", RETRY_GRPC),
        ("retry.", RETRY_TIMEOUT),
        ("timeout.", REQUEST_TIMEOUT),
    ] {
        let mut related = annotations::KEYS.iter().filter(|it| it.starts_with(prefix));
        if service.annotation(key).is_some()
            && route.annotation(key).is_none_or(|it| it.trim().is_empty())
            && related.any(|it| route.annotation(it).is_some())
        {
            let message = format!(
                "may be inherited from {}; move it from there to the routes that need it",
                service.id
            );
            migration.differ(&route.id, key, message);
        }
    }
}

fn retry_policy(
    service: &SourceObject,
    mut retries: RetryAnnotations,
    migration: &mut Migration,
) -> Value {
    let mut on = Vec::new();
    for (name, range) in [("5xx", 500..=599), ("gateway-error", 502..=504)] {
        if range.clone().all(|it| retries.statuses.contains(&it)) {
            retries.statuses.retain(|it| !range.contains(it));
            on.push(json!(name));
        }
    }
    on.extend(retries.grpc_statuses.iter().map(|it| json!(it)));
    let covers_timeouts =
        |it: &Value| matches!(it.text(), "5xx" | "gateway-error" | "deadline-exceeded");
    if retries.timeout.is_some() {
        let message = if on.iter().any(covers_timeouts) {
            "also limits the last attempt"
        } else {
            "an attempt that times out is not retried; add the condition `gateway-error`"
        };
        migration.differ(&service.id, RETRY_TIMEOUT, message);
    }
    on.extend(retries.statuses.iter().map(|it| json!(it)));
    if on.is_empty() {
        // The default would retry statuses.
        on.push(json!("connect-failure"));
    }
    // Linkerd has no budget for these retries.
    let mut policy = json!({"attempts": retries.attempts, "on": on, "budget": {"percent": 100}});
    if let Some(timeout) = retries.timeout {
        policy["perTryTimeout"] = json!(timeout);
    }
    policy
}

/// The defaults are Linkerd's.
fn ejection(service: &SourceObject, migration: &mut Migration) -> Translated<Option<Value>> {
    match service.annotation(ACCRUAL).map(str::trim) {
        None => return Ok(None),
        Some("consecutive") => {}
        Some("unified") => {
            let message = "Maille counts consecutive failures, but not the success rate";
            migration.differ(&service.id, ACCRUAL, message);
        }
        Some(mode) => {
            return Err(untranslatable(
                ACCRUAL,
                format!("`{mode}` is unknown; use `consecutive`"),
            ));
        }
    }
    let message = "the penalty grows linearly, and an endpoint returns without a probe request";
    migration.differ(&service.id, ACCRUAL, message);
    let penalty = |key, seconds| {
        read(service, key, parse_duration).map(|it| it.unwrap_or(Duration::from_secs(seconds)))
    };
    Ok(Some(json!({
        "consecutiveErrors": read(service, MAX_FAILURES, parse_count)?.unwrap_or(7),
        "baseTime": penalty(MIN_PENALTY, 1)?,
        "maxTime": penalty(MAX_PENALTY, 60)?,
        "maxPercent": 100,
    })))
}
