//! Validation helpers for all resource types: unknown fields, names, metadata, durations and ports.

use bytes::Bytes;
use prost::{Message, Name};
use regex::{Regex, RegexBuilder};
use std::fmt;
use std::time::Duration;
use xds_api::envoy::config::core::v3::{ConfigSource, Metadata, config_source};
use xds_api::google::protobuf;
use xds_api::re2;

/// The metadata key for settings that Envoy has no field for.
pub(super) const METADATA: &str = "maille.v1";
/// The size limit of a compiled regex, in bytes. Controllers accept a quarter of this, and join two
/// patterns for a gRPC method match.
const MAX_REGEX_SIZE: usize = 2 << 20;
/// Protobuf's maximum duration, 10,000 years. Adding even ten times this to a clock cannot
/// overflow.
const MAX_DURATION_SECS: u64 = 315_576_000_000;

/// The reason to reject a resource: a field path and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationError {
    path: String,
    message: String,
}

impl ValidationError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            path: String::new(),
            message: message.into(),
        }
    }

    /// Prepends a field name to the path.
    pub(super) fn within(mut self, field: &str) -> Self {
        self.path = match self.path.as_str() {
            "" => field.to_owned(),
            rest if rest.starts_with('[') => format!("{field}{rest}"),
            rest => format!("{field}.{rest}"),
        };
        self
    }
}

impl fmt::Display for ValidationError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => out.write_str(&self.message),
            path => write!(out, "{path}: {}", self.message),
        }
    }
}

/// Adds a field name to the path of an error.
pub(super) trait FieldContext<T> {
    fn within(self, field: &str) -> Result<T, ValidationError>;
    fn within_item(self, field: &str, index: usize) -> Result<T, ValidationError>;
}

impl<T> FieldContext<T> for Result<T, ValidationError> {
    fn within(self, field: &str) -> Self {
        self.map_err(|error| error.within(field))
    }

    fn within_item(self, field: &str, index: usize) -> Self {
        self.map_err(|error| error.within(&format!("{field}[{index}]")))
    }
}

pub(super) fn invalid<T>(field: &str, message: impl Into<String>) -> Result<T, ValidationError> {
    Err(ValidationError::new(message).within(field))
}

/// Decodes a message and rejects unknown fields. They are detected by length: all encoders omit
/// defaults, so a fully known message re-encodes to the same size.
pub(super) fn decode<M: Message + Name + Default>(body: Bytes) -> Result<M, ValidationError> {
    let length = body.len();
    let kind = M::NAME;
    let message = M::decode(body)
        .map_err(|error| ValidationError::new(format!("cannot decode {kind}: {error}")))?;
    let known = message.encoded_len();
    if known == length {
        return Ok(message);
    }
    let unknown = length.saturating_sub(known);
    Err(ValidationError::new(format!(
        "{kind} has fields that are unknown to this version ({unknown} bytes); upgrade the proxy"
    )))
}

/// Decodes an `Any` that must hold an `M`.
pub(super) fn unpack<M: Message + Name + Default>(
    any: protobuf::Any,
) -> Result<M, ValidationError> {
    if any.type_url == M::type_url() {
        return decode(any.value);
    }
    let text = format!("has type {:?}, expected {}", any.type_url, M::NAME);
    Err(ValidationError::new(text))
}

/// Extracts the dialect's message from a resource's metadata, and rejects any other entry.
pub(super) fn metadata<M: Message + Name + Default>(
    metadata: Option<Metadata>,
) -> Result<M, ValidationError> {
    let metadata = metadata.unwrap_or_default();
    if let Some(other) = metadata.filter_metadata.keys().next() {
        return invalid(other, "is not supported").within("metadata.filter_metadata");
    }
    let mut entries = metadata.typed_filter_metadata;
    let entry = entries.remove(METADATA);
    let result = match (entry, entries.keys().next()) {
        (_, Some(other)) => invalid(other, "is not supported"),
        (None, None) => invalid(METADATA, "is missing"),
        (Some(any), None) => unpack(any).within(METADATA),
    };
    result.within("metadata.typed_filter_metadata")
}

/// Checks that the name in the message equals the resource's name.
pub(super) fn check_name(field: &str, found: &str, name: &str) -> Result<(), ValidationError> {
    if found == name {
        return Ok(());
    }
    let text = format!("{found:?} differs from the resource's name {name:?}");
    invalid(field, text)
}

pub(super) fn required<T>(field: &str, value: Option<T>) -> Result<T, ValidationError> {
    value.ok_or_else(|| ValidationError::new("is missing").within(field))
}

pub(super) fn not_empty(field: &str, text: &str) -> Result<(), ValidationError> {
    if text.is_empty() {
        return invalid(field, "is empty");
    }
    Ok(())
}

/// Checks that a config source is ADS, the only supported one.
pub(super) fn check_ads(field: &str, source: Option<&ConfigSource>) -> Result<(), ValidationError> {
    let specifier = source.and_then(|source| source.config_source_specifier.as_ref());
    match specifier {
        Some(config_source::ConfigSourceSpecifier::Ads(_)) => Ok(()),
        _ => invalid(field, "must be `ads`"),
    }
}

pub(super) fn port(field: &str, port: u32) -> Result<u16, ValidationError> {
    match u16::try_from(port) {
        Ok(port) if port > 0 => Ok(port),
        _ => invalid(field, format!("{port} is not a valid port")),
    }
}

/// Converts a duration, which must be in range and not negative.
pub(super) fn duration(
    field: &str,
    value: &protobuf::Duration,
) -> Result<Duration, ValidationError> {
    match (u64::try_from(value.seconds), u32::try_from(value.nanos)) {
        (Ok(seconds @ ..=MAX_DURATION_SECS), Ok(nanos @ ..1_000_000_000)) => {
            Ok(Duration::new(seconds, nanos))
        }
        _ => invalid(field, "must be a valid, non-negative duration"),
    }
}

pub(super) fn optional_duration(
    field: &str,
    value: Option<&protobuf::Duration>,
) -> Result<Option<Duration>, ValidationError> {
    value.map(|value| duration(field, value)).transpose()
}

/// Compiles an RE2 pattern.
pub(super) fn regex(field: &str, pattern: &str) -> Result<Regex, ValidationError> {
    compile(field, pattern, &re2::translate(pattern))
}

/// Compiles an RE2 pattern that must match the whole text, as in Envoy's matchers.
pub(super) fn anchored_regex(field: &str, pattern: &str) -> Result<Regex, ValidationError> {
    let translated = re2::translate(pattern);
    // Check the pattern alone first: the group around it could balance its parentheses.
    compile(field, pattern, &translated)?;
    compile(field, pattern, &format!("^(?:{translated})$"))
}

fn compile(field: &str, pattern: &str, translated: &str) -> Result<Regex, ValidationError> {
    let compiled = RegexBuilder::new(translated)
        .size_limit(MAX_REGEX_SIZE)
        .build();
    compiled.or_else(|error| {
        let text = format!("{pattern:?} is not a valid regular expression: {error}");
        invalid(field, text)
    })
}
