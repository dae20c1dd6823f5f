//! Translates the filters of a route, its action and its backends. These lists fix their order.

mod cors;
mod headers;
mod mirror;
mod rewrite;

use crate::filter::{Filter, Filters};
use crate::translate::strict::{FieldContext, ValidationError, invalid, unpack};
use std::collections::BTreeMap;
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::envoy::config::route::v3::{Route, RouteAction};
use xds_api::google::protobuf::Any;

/// The field that configures Envoy's HTTP filters for one route.
const TYPED_CONFIG: &str = "typed_per_filter_config";

pub(super) fn of_route(route: &mut Route) -> Result<Filters, ValidationError> {
    let configs = &mut route.typed_per_filter_config;
    let filters = [
        typed(configs, cors::NAME, cors::translate)?,
        headers::request(
            &route.request_headers_to_add,
            &route.request_headers_to_remove,
        )?,
        headers::response(
            &route.response_headers_to_add,
            &route.response_headers_to_remove,
        )?,
    ];
    if let Some(other) = configs.keys().next() {
        return invalid(other, "is not supported").within(TYPED_CONFIG);
    }
    Ok(filters.into_iter().flatten().collect())
}

pub(super) fn of_action(action: &RouteAction) -> Result<Filters, ValidationError> {
    let filters = [
        rewrite::path(action)?,
        rewrite::host(action)?,
        mirror::translate(action)?,
    ];
    Ok(filters.into_iter().flatten().collect())
}

pub(super) fn of_backend(backend: &ClusterWeight) -> Result<Filters, ValidationError> {
    let filters = [
        headers::request(
            &backend.request_headers_to_add,
            &backend.request_headers_to_remove,
        )?,
        headers::response(
            &backend.response_headers_to_add,
            &backend.response_headers_to_remove,
        )?,
    ];
    Ok(filters.into_iter().flatten().collect())
}

/// Removes the config of the Envoy filter `name` from `configs`, and translates it.
fn typed<M: prost::Name + Default>(
    configs: &mut BTreeMap<String, Any>,
    name: &str,
    translate: fn(M) -> Result<Filter, ValidationError>,
) -> Result<Option<Filter>, ValidationError> {
    let filter = configs.remove(name).map(|any| translate(unpack(any)?));
    filter.transpose().within(name).within(TYPED_CONFIG)
}
