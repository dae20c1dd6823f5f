//! Which other sites' scripts may call.

use super::super::strict::{Invalid, Within, invalid, unpack};
use super::header_value;
use super::matching::text;
use crate::snapshot::Cors;
use http::HeaderValue;
use std::collections::BTreeMap;
use xds_api::envoy::extensions::filters::http::cors::v3::CorsPolicy;
use xds_api::google::protobuf::{Any, BoolValue};

/// The one filter that routes have something for.
const FILTER: &str = "envoy.filters.http.cors";

pub(super) fn cors(mut told: BTreeMap<String, Any>) -> Result<Option<Box<Cors>>, Invalid> {
    let own = told.remove(FILTER);
    if let Some(other) = told.keys().next() {
        return invalid(other, "is not supported");
    }
    own.map(|any| policy(any).within(FILTER)).transpose()
}

fn policy(any: Any) -> Result<Box<Cors>, Invalid> {
    let told: CorsPolicy = unpack(any)?;
    if told.forward_not_matching_preflights != Some(BoolValue { value: false }) {
        return invalid("forward_not_matching_preflights", "must be false");
    }
    let origins = told.allow_origin_string_match.into_iter().enumerate();
    let origin = |(index, one)| text(one).within_item("allow_origin_string_match", index);
    Ok(Box::new(Cors {
        origins: origins.map(origin).collect::<Result<_, _>>()?,
        credentials: told.allow_credentials.is_some_and(|yes| yes.value),
        methods: value("allow_methods", &told.allow_methods)?,
        headers: value("allow_headers", &told.allow_headers)?,
        expose: value("expose_headers", &told.expose_headers)?,
        max_age: value("max_age", &told.max_age)?,
    }))
}

fn value(field: &str, text: &str) -> Result<Option<HeaderValue>, Invalid> {
    let value = (!text.is_empty()).then(|| header_value(text));
    value.transpose().within(field)
}
