//! HTTP connection manager for gRPC clients and servers. gRPC requires a router as the last filter.

use xds_api::envoy::extensions::filters::http::router::v3::Router;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpConnectionManager, HttpFilter,
};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;

use crate::translate::messages::{http_filter, pack};

/// Builds a connection manager that runs `filters` and then the router.
pub(super) fn connection_manager(
    routes: RouteSpecifier,
    mut filters: Vec<HttpFilter>,
) -> HttpConnectionManager {
    let router = pack(&Router::default());
    filters.push(http_filter("envoy.filters.http.router", router));
    HttpConnectionManager {
        route_specifier: Some(routes),
        http_filters: filters,
        ..Default::default()
    }
}
