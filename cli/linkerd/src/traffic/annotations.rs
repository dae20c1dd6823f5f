//! Parses the retry and timeout annotations, which Services and routes share.

use std::collections::BTreeSet;

use controller_model::kinds::Duration;
use controller_model::kinds::fields::retry_methods::{RETRY_METHODS_LABEL, RetryMethods};
use serde_json::{Value, json};

use crate::output::Migration;
use crate::source::SourceObject;
use crate::workload::port_range;

pub(super) const RETRY_HTTP: &str = "retry.linkerd.io/http";
pub(super) const RETRY_GRPC: &str = "retry.linkerd.io/grpc";
const RETRY_LIMIT: &str = "retry.linkerd.io/limit";
pub(super) const RETRY_TIMEOUT: &str = "retry.linkerd.io/timeout";
pub(super) const REQUEST_TIMEOUT: &str = "timeout.linkerd.io/request";
const RESPONSE_TIMEOUT: &str = "timeout.linkerd.io/response";
const IDLE_TIMEOUT: &str = "timeout.linkerd.io/idle";
pub(super) const KEYS: [&str; 7] = [
    RETRY_HTTP,
    RETRY_GRPC,
    RETRY_LIMIT,
    RETRY_TIMEOUT,
    REQUEST_TIMEOUT,
    RESPONSE_TIMEOUT,
    IDLE_TIMEOUT,
];
/// The limit of a TrafficPolicy and of a rule.
const MAX_ATTEMPTS: u32 = 10;

/// The reason why an object cannot be translated.
#[derive(Debug)]
pub(super) struct Untranslatable {
    pub(super) subject: String,
    pub(super) message: String,
}

pub(super) type Translated<T = ()> = Result<T, Untranslatable>;

pub(super) fn untranslatable(subject: &str, message: impl Into<String>) -> Untranslatable {
    Untranslatable {
        subject: subject.to_owned(),
        message: message.into(),
    }
}

#[derive(Debug)]
pub(super) struct RetryAnnotations {
    pub(super) attempts: u32,
    pub(super) statuses: BTreeSet<u16>,
    pub(super) grpc_statuses: Vec<String>,
    pub(super) timeout: Option<Duration>,
}

/// Parses an annotation, if the object has it.
pub(super) fn read<T>(
    object: &SourceObject,
    key: &str,
    parse: fn(&str) -> Result<T, String>,
) -> Translated<Option<T>> {
    let value = object.annotation(key).map(|text| parse(text.trim()));
    value.transpose().map_err(|it| untranslatable(key, it))
}

pub(super) fn retries(
    object: &SourceObject,
    migration: &mut Migration,
) -> Translated<Option<RetryAnnotations>> {
    // In Linkerd, a limit of 0 means the default, and does not disable retries.
    let limit = read(object, RETRY_LIMIT, parse_count)?.filter(|it| *it != 0);
    let timeout = read_timeout(object, RETRY_TIMEOUT)?;
    let statuses = read(object, RETRY_HTTP, parse_statuses)?.unwrap_or_default();
    let grpc = entries(object.annotation(RETRY_GRPC).unwrap_or_default());
    let grpc_statuses = Vec::from_iter(grpc.map(str::to_ascii_lowercase));
    if limit > Some(MAX_ATTEMPTS) {
        let message = format!("Maille retries at most {MAX_ATTEMPTS} times");
        migration.differ(&object.id, RETRY_LIMIT, message);
    }
    let has_conditions = !statuses.is_empty() || !grpc_statuses.is_empty();
    let is_set = has_conditions || limit.is_some() || timeout.is_some();
    Ok(is_set.then(|| RetryAnnotations {
        attempts: limit.unwrap_or(1).min(MAX_ATTEMPTS),
        statuses,
        grpc_statuses,
        timeout,
    }))
}

/// Makes the retries of a route or a policy repeat POST and PATCH too, as Linkerd's do.
pub(super) fn retry_all_methods(object: &mut Value) {
    object["metadata"]["labels"][RETRY_METHODS_LABEL] = json!(RetryMethods::All.as_str());
}

/// Returns the timeout for a whole request.
pub(super) fn timeout(
    object: &SourceObject,
    migration: &mut Migration,
) -> Translated<Option<Duration>> {
    let request = read(object, REQUEST_TIMEOUT, parse_duration)?;
    let response = read_timeout(object, RESPONSE_TIMEOUT)?;
    if response.is_some() {
        let message = if request.is_some() {
            "only the request timeout applies"
        } else {
            "becomes a request timeout, which includes the upload and all retries"
        };
        migration.differ(&object.id, RESPONSE_TIMEOUT, message);
    }
    if read_timeout(object, IDLE_TIMEOUT)?.is_some() {
        let message = "sidecars have no idle timeout for a request; use a request timeout";
        migration.differ(&object.id, IDLE_TIMEOUT, message);
    }
    Ok(request.or(response))
}

fn read_timeout(object: &SourceObject, key: &str) -> Translated<Option<Duration>> {
    Ok(read(object, key, parse_duration)?.filter(|it| !it.is_zero()))
}

/// Splits a comma-separated list.
pub(super) fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}

pub(super) fn parse_count(text: &str) -> Result<u32, String> {
    text.parse()
        .map_err(|_| format!("`{text}` is not a whole number"))
}

/// Rounds up to milliseconds.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = if text == "0" { "0s" } else { text };
    let duration = xds_api::duration::parse(text).map_err(|error| error.to_string())?;
    let millis = duration.as_nanos().div_ceil(1_000_000);
    Ok(Duration::from_millis(
        u64::try_from(millis).unwrap_or(u64::MAX),
    ))
}

fn parse_statuses(list: &str) -> Result<BTreeSet<u16>, String> {
    let mut statuses = BTreeSet::new();
    for entry in entries(list) {
        let range = match entry.to_ascii_lowercase().as_str() {
            "5xx" => Some(500..=599),
            "gateway-error" => Some(502..=504),
            _ => port_range(entry).filter(|it| *it.start() >= 400 && *it.end() <= 599),
        };
        statuses.extend(range.ok_or_else(|| {
            format!("cannot retry `{entry}`; use 5xx, gateway-error, or statuses from 400 to 599")
        })?);
    }
    Ok(statuses)
}

/// Lists statuses for a rule's `retry`, which has no ranges. A range that covers all unassigned
/// 5xx statuses loses them, because they would add 88 lines to each rule.
pub(super) fn rule_codes(statuses: &BTreeSet<u16>) -> Vec<u16> {
    let is_range = (512..=599).all(|it| statuses.contains(&it));
    let codes = statuses.iter().copied();
    codes.filter(|it| !is_range || *it < 512).collect()
}
