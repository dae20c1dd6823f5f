//! The gRPC client API listener, `<service>.<namespace>.mesh:<port>`. It fetches routes by RDS.

use std::sync::Arc;

use xds_api::envoy::config::listener::v3::{ApiListener, Listener};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::Rds;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;
use xds_api::type_url::TypeUrl;

use super::hcm::connection_manager;
use crate::names::ServicePortRef;
use crate::translate::TranslatedResource;
use crate::translate::messages::{ads, pack};
use crate::translate::route::fault::grpc_fault_filters;
use crate::translate::upstream::protocol::{may_be_http, protocol_of};
use controller_model::Mesh;

/// Returns `None` if the port is declared as a protocol other than HTTP.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
) -> Option<TranslatedResource> {
    if !may_be_http(protocol_of(mesh, port)?) {
        return None;
    }
    let routes = port.resource();
    let rds = Rds {
        config_source: ads(),
        route_config_name: routes.to_string(),
    };
    let filters = grpc_fault_filters(mesh, &port.service);
    let manager = connection_manager(RouteSpecifier::Rds(rds), filters);
    let listener = Listener {
        name: name.to_string(),
        api_listener: Some(ApiListener {
            api_listener: Some(pack(&manager)),
        }),
        ..Default::default()
    };
    let links = vec![(TypeUrl::Route, routes)];
    Some(TranslatedResource::new(name, &listener, links))
}
