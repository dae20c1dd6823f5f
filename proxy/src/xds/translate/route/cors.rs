//! Translates a route's CORS policy.

use super::super::strict::{FieldContext, ValidationError, invalid, unpack};
use super::header_value;
use super::matching::string_match;
use crate::snapshot::Cors;
use http::HeaderValue;
use std::collections::BTreeMap;
use xds_api::envoy::extensions::filters::http::cors::v3::CorsPolicy;
use xds_api::google::protobuf::{Any, BoolValue};

/// The only filter with supported per-route config.
const FILTER: &str = "envoy.filters.http.cors";

pub(super) fn cors(
    mut configs: BTreeMap<String, Any>,
) -> Result<Option<Box<Cors>>, ValidationError> {
    let config = configs.remove(FILTER);
    if let Some(other) = configs.keys().next() {
        return invalid(other, "is not supported");
    }
    config.map(|any| policy(any).within(FILTER)).transpose()
}

fn policy(any: Any) -> Result<Box<Cors>, ValidationError> {
    let proto: CorsPolicy = unpack(any)?;
    if proto.forward_not_matching_preflights != Some(BoolValue { value: false }) {
        return invalid("forward_not_matching_preflights", "must be false");
    }
    let origins = proto.allow_origin_string_match.into_iter().enumerate();
    let origin =
        |(index, matcher)| string_match(matcher).within_item("allow_origin_string_match", index);
    Ok(Box::new(Cors {
        origins: origins.map(origin).collect::<Result<_, _>>()?,
        credentials: proto.allow_credentials.is_some_and(|flag| flag.value),
        methods: value("allow_methods", &proto.allow_methods)?,
        headers: value("allow_headers", &proto.allow_headers)?,
        expose: value("expose_headers", &proto.expose_headers)?,
        max_age: value("max_age", &proto.max_age)?,
    }))
}

fn value(field: &str, text: &str) -> Result<Option<HeaderValue>, ValidationError> {
    let value = (!text.is_empty()).then(|| header_value(text));
    value.transpose().within(field)
}
