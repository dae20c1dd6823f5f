//! Translates a route's CORS policy.

use super::super::header_value;
use super::super::matching::string_match;
use crate::filter::{Cors, Filter};
use crate::translate::strict::{FieldContext, ValidationError, invalid};
use http::HeaderValue;
use xds_api::envoy::extensions::filters::http::cors::v3::CorsPolicy;
use xds_api::google::protobuf::BoolValue;

pub(super) const NAME: &str = "envoy.filters.http.cors";

pub(super) fn translate(proto: CorsPolicy) -> Result<Filter, ValidationError> {
    if proto.forward_not_matching_preflights != Some(BoolValue { value: false }) {
        return invalid("forward_not_matching_preflights", "must be false");
    }
    let origins = proto.allow_origin_string_match.into_iter().enumerate();
    let origin =
        |(index, matcher)| string_match(matcher).within_item("allow_origin_string_match", index);
    Ok(Filter::Cors(Cors {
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
