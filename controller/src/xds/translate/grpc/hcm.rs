//! HTTP connection manager for gRPC clients and servers. gRPC requires a router as the last filter.

use xds_api::envoy::extensions::filters::http::router::v3::Router;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, HttpFilter, http_filter,
};
use xds_api::google::protobuf::Any;

use super::super::any::pack;

/// Builds an HTTP filter with an inline config.
pub(super) fn filter(name: &str, config: Any) -> HttpFilter {
    HttpFilter {
        name: name.to_owned(),
        config_type: Some(http_filter::ConfigType::TypedConfig(config)),
    }
}

/// Builds a connection manager that runs `filters` and then the router.
pub(super) fn connection_manager(
    routes: RouteSpecifier,
    mut filters: Vec<HttpFilter>,
) -> HttpConnectionManager {
    let router = pack(&Router::default());
    filters.push(filter("envoy.filters.http.router", router));
    HttpConnectionManager {
        route_specifier: Some(routes),
        http_filters: filters,
        ..Default::default()
    }
}
