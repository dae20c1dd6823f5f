//! Cross-field validation of `MeshSettings`.

use xds_api::traffic::MAX_HISTOGRAM_BUCKETS;

use super::{ObjectValidator, items, traffic_policy};
use crate::kinds::mesh_settings::access_log::{FIELDS, header_field};
use crate::kinds::mesh_settings::metrics::{MetricsSettings, metric_label};
use crate::kinds::mesh_settings::{SETTINGS_NAMESPACE, VipRange};
use crate::kinds::route::ServiceKind;
use crate::kinds::route::http::mirror::validate_share;
use crate::kinds::{AccessLogs, Duration, MeshSettingsSpec, TraceSampling, TracingSettings};

/// The allowed leaf lifetimes. A shorter one would flood the log. A longer one would be capped by
/// its issuer, which is valid for 72 h and renewed after 24 h.
const LEAF_LIFETIME: (Duration, Duration) =
    (Duration::from_secs(600), Duration::from_secs(48 * 3600));
/// With a longer TTL, clients would take too long to see a changed address.
const MAX_DNS_TTL: Duration = Duration::from_secs(3600);
/// Each is repeated on every series.
const MAX_METRIC_LABELS: usize = 8;
/// Each is copied for every request.
const MAX_LOGGED_HEADERS: usize = 16;

pub(super) fn check(spec: &MeshSettingsSpec, validator: &mut ObjectValidator<'_>) {
    vip_range(&spec.vip_range, validator);
    metrics(&spec.metrics, validator);
    access_log(&spec.access_log, validator);
    super::jwt_policy::check_settings(&spec.jwt, validator);
    for (at, item) in items("spec.mtls", "overrides", &spec.mtls.overrides) {
        if item.all_namespaces != item.namespace.is_empty() {
            validator.error(at, "set either `namespace` or `allNamespaces: true`");
        } else if item.all_namespaces && item.ports.is_empty() {
            validator.error(
                at,
                "`allNamespaces` needs `ports`; for all ports, set `spec.mtls.mode`",
            );
        }
    }
    let scopes = items("spec.mtls", "overrides", &spec.mtls.overrides).map(|(at, item)| {
        let mut ports = item.ports.clone();
        ports.sort_unstable();
        (at, (&item.namespace, &item.match_labels, ports))
    });
    validator.reject_duplicates(scopes, "override");
    let scopes = items("spec.accessLog", "overrides", &spec.access_log.overrides)
        .map(|(at, item)| (at, (&item.namespace, &item.match_labels)));
    validator.reject_duplicates(scopes, "override");
    let scopes = items("spec.egress", "overrides", &spec.egress.overrides);
    validator.reject_duplicates(scopes.map(|(at, item)| (at, &item.namespace)), "override");
    if let Some(lifetime) = spec.identity.leaf_lifetime
        && !(LEAF_LIFETIME.0..=LEAF_LIFETIME.1).contains(&lifetime)
    {
        let message = format!("{lifetime} is out of range; use 10m to 48h");
        validator.error("spec.identity.leafLifetime", message);
    }
    if let Some(ttl) = spec.dns.ttl
        && ttl > MAX_DNS_TTL
    {
        let message = format!("{ttl} is out of range; use at most 1h");
        validator.error("spec.dns.ttl", message);
    }
    traffic_policy::check_settings(&spec.defaults, "spec.defaults", validator);
    if let Some(tracing) = &spec.tracing {
        sampling(tracing.sampling, validator);
        trace_export(tracing, validator);
    }
}

fn metrics(settings: &MetricsSettings, validator: &mut ObjectValidator<'_>) {
    let buckets = &settings.buckets;
    if buckets.len() > MAX_HISTOGRAM_BUCKETS {
        let message = format!("each bucket is a series; list at most {MAX_HISTOGRAM_BUCKETS}");
        validator.error("spec.metrics.buckets", message);
    }
    if !buckets.is_sorted_by(|a, b| a < b) || buckets.iter().any(|it| it.as_millis() == 0) {
        let message = "list each bound once, in ascending order, from 1ms";
        validator.error("spec.metrics.buckets", message);
    }
    if settings.labels.len() > MAX_METRIC_LABELS {
        let message = format!("list at most {MAX_METRIC_LABELS} labels");
        validator.error("spec.metrics.labels", message);
    }
    let labels = items("spec.metrics", "labels", &settings.labels);
    validator.reject_duplicates(
        labels.map(|(at, key)| (at, metric_label(key))),
        "metric label",
    );
}

fn access_log(settings: &AccessLogs, validator: &mut ObjectValidator<'_>) {
    for (at, field) in items("spec.accessLog", "fields", &settings.fields) {
        if !FIELDS.contains(&field.as_str()) {
            let known = FIELDS.join(", ");
            let message = format!("there is no field `{field}`; use `headers`, or one of {known}");
            validator.error(at, message);
        }
    }
    if settings.headers.len() > MAX_LOGGED_HEADERS {
        let message = format!("list at most {MAX_LOGGED_HEADERS} headers");
        validator.error("spec.accessLog.headers", message);
    }
    let headers = items("spec.accessLog", "headers", &settings.headers);
    validator.reject_duplicates(headers.map(|(at, name)| (at, header_field(name))), "header");
}

fn trace_export(tracing: &TracingSettings, validator: &mut ObjectValidator<'_>) {
    let collector = &tracing.collector;
    if collector.kind == ServiceKind::ExternalService && collector.namespace != SETTINGS_NAMESPACE {
        let message = format!(
            "only an ExternalService in {SETTINGS_NAMESPACE} applies to every workload; move it there"
        );
        validator.error("spec.tracing.collector.namespace", message);
    }
    if collector.kind == ServiceKind::ServiceImport {
        let message = "name a Service, which a TrafficPolicy can let fail over to other meshes";
        validator.error("spec.tracing.collector.kind", message);
    }
    let Some(path) = &tracing.path else { return };
    let is_valid = path
        .parse::<http::uri::PathAndQuery>()
        .is_ok_and(|it| it == **path);
    if tracing.http_path().is_none() {
        validator.error(
            "spec.tracing.path",
            "gRPC has a fixed path; remove this, or set `protocol: http`",
        );
    } else if !is_valid || !path.starts_with('/') {
        validator.error(
            "spec.tracing.path",
            "this is not a path; write it like `/v1/traces`",
        );
    }
}

fn sampling(sampling: TraceSampling, validator: &mut ObjectValidator<'_>) {
    let at = "spec.tracing.sampling";
    validate_share(sampling.percent, sampling.fraction, at, validator);
    if let Some(fraction) = sampling.fraction
        && fraction.numerator > 0
        && fraction.per_million() == 0
    {
        let message = "the fraction is too small; use 0, or at least 1/1000000";
        validator.error(format!("{at}.fraction"), message);
    }
}

fn vip_range(range: &VipRange, validator: &mut ObjectValidator<'_>) {
    if let Some(v4) = range.v4 {
        let usable =
            !v4.addr().is_loopback() && !v4.addr().is_multicast() && !v4.addr().is_unspecified();
        if !usable || v4.prefix_len() > 24 || v4.prefix_len() < 4 {
            let message = format!(
                "{v4} cannot be used for virtual IPs; choose an unused range from /4 to /24, for example 240.0.0.0/4"
            );
            validator.error("spec.vipRange.v4", message);
        }
    }
    if let Some(v6) = range.v6 {
        let usable =
            !v6.addr().is_loopback() && !v6.addr().is_multicast() && !v6.addr().is_unspecified();
        if !usable || v6.prefix_len() > 112 || v6.prefix_len() < 8 {
            let message = format!(
                "{v6} cannot be used for virtual IPs; choose an unused range from /8 to /112, for example a /64 within fd00::/8"
            );
            validator.error("spec.vipRange.v6", message);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn telemetry_settings_are_bounded_and_unambiguous() {
        let many = Vec::from_iter((1..=33).map(|it| format!("{it}s"))).join(", ");
        for (spec, expected) in [
            (
                "metrics: {buckets: [5ms, 1m], zone: true, labels: [a/b]}",
                "",
            ),
            ("metrics: {buckets: [1s, 1s]}", "ascending"),
            (&format!("metrics: {{buckets: [{many}]}}"), "at most 32"),
            ("metrics: {labels: [a.b, a-b]}", "duplicate"),
            (
                "accessLog: {fields: [time], headers: [X-Tenant], outbound: true}",
                "",
            ),
            ("accessLog: {fields: [tenant]}", "no field `tenant`"),
            ("accessLog: {headers: [x-a, X-A]}", "duplicate"),
        ] {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default}}\nspec: {{{spec}}}\n"
            );
            let problems = crate::manifest::read([("s.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            assert_eq!(problems.is_empty(), expected.is_empty(), "{spec}: {found}");
            assert!(found.contains(expected), "{spec}: {found}");
        }
    }

    #[test]
    fn trace_sampling_is_one_usable_share() {
        let check = |sampling: &str, expected: Option<&str>| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default}}\nspec: {{tracing: {{collector: {{name: otel, namespace: shop, port: 4317}}, sampling: {{{sampling}}}}}}}\n"
            );
            let problems = crate::manifest::read([("s.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            assert_eq!(problems.len(), usize::from(expected.is_some()), "{found}");
            assert!(found.contains(expected.unwrap_or_default()), "{found}");
        };
        check("percent: 0", None);
        check("fraction: {numerator: 1, denominator: 1000}", None);
        check("percent: 101", Some("out of range"));
        check("percent: 1, fraction: {numerator: 1}", Some("exclusive"));
        check("fraction: {numerator: 101}", Some("greater than 1"));
        check(
            "fraction: {numerator: 1, denominator: 1000001}",
            Some("too small"),
        );
    }
}
