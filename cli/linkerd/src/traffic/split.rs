//! The weighted backends of a TrafficSplit, or of a ServiceProfile's `dstOverrides`.

use cli_core::util::json::ValueExt;
use serde_json::{Value, json};

use super::annotations::{Translated, untranslatable};
use super::context::{ServiceName, service_ref};
use crate::source::SourceObject;

/// Gateway API's limit.
const MAX_WEIGHT: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct SplitBackend<'a> {
    service: ServiceName<'a>,
    /// Defaults to the port that the client called.
    port: Option<u16>,
    thousandths: u64,
}

/// Parses a name such as `web.shop.svc.cluster.local`.
pub(super) fn service_of_host(host: &str) -> Option<ServiceName<'_>> {
    match host.split('.').collect::<Vec<_>>()[..] {
        [name, namespace, "svc", _, ..] => Some((namespace, name)),
        _ => None,
    }
}

pub(super) fn of_traffic_split(split: &SourceObject) -> Translated<Vec<SplitBackend<'_>>> {
    let spec = split.spec();
    if !spec["matches"][0].is_null() {
        let message = "Linkerd does not support it; remove it, or write an HTTPRoute";
        return Err(untranslatable("spec.matches", message));
    }
    if spec["service"].text().is_empty() || spec["backends"][0].is_null() {
        return Err(untranslatable("spec", "needs `service` and `backends`"));
    }
    let backends = spec["backends"].items().map(|backend| {
        Ok(SplitBackend {
            service: (split.namespace(), backend["service"].text()),
            port: None,
            thousandths: parse_weight(&backend["weight"])?,
        })
    });
    backends.collect()
}

pub(super) fn of_profile(profile: &SourceObject) -> Translated<Vec<SplitBackend<'_>>> {
    let backends = profile.spec()["dstOverrides"].items().map(|backend| {
        let authority = backend["authority"].text();
        let invalid = || {
            let message = format!("`{authority}` is not like `web.shop.svc.cluster.local:80`");
            untranslatable("spec.dstOverrides", message)
        };
        let port = authority.split_once(':').map(|(_, port)| port.parse());
        Ok(SplitBackend {
            service: service_of_host(authority).ok_or_else(invalid)?,
            port: port.transpose().map_err(|_| invalid())?,
            thousandths: parse_weight(&backend["weight"])?,
        })
    });
    backends.collect()
}

/// Parses a Kubernetes quantity, such as `1` or `500m`, to thousandths.
fn parse_weight(weight: &Value) -> Translated<u64> {
    let text = match weight {
        Value::Null => return Ok(0),
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    };
    let units = [("m", 1.0), ("k", 1e6), ("M", 1e9), ("", 1e3)];
    let mut values = units
        .into_iter()
        .filter_map(|(unit, factor)| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * factor));
    let value = values.find(|it| it.is_finite() && *it >= 0.0);
    let message = || format!("`{text}` is not a weight such as `1` or `500m`");
    value
        .map(|it| it.round() as u64)
        .ok_or_else(|| untranslatable("weight", message()))
}

/// Builds the `backendRefs` for one port of the parent, for a route in `namespace`.
pub(super) fn backend_refs(backends: &[SplitBackend<'_>], port: u16, namespace: &str) -> Value {
    let weights = || backends.iter().map(|it| it.thousandths);
    let unit = if weights().all(|it| it % 1000 == 0) {
        1000
    } else {
        1
    };
    let unit = weights().max().unwrap_or(0).div_ceil(MAX_WEIGHT).max(unit);
    let reference = |backend: &SplitBackend<'_>| {
        let mut reference = service_ref(backend.service, backend.port.or(Some(port)), namespace);
        reference["weight"] = json!(backend.thousandths.div_ceil(unit));
        reference
    };
    backends.iter().map(reference).collect()
}

/// Returns whether any backend has a weight. Linkerd otherwise uses the Service itself.
pub(super) fn is_active(backends: &[SplitBackend<'_>]) -> bool {
    backends.iter().any(|it| it.thousandths > 0)
}
