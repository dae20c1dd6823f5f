//! The gRPC server listener, `serve/<namespace>/<workload>/<ip>:<port>`. A server starts serving on
//! an address once it has this resource.
//!
//! A port accepts either TLS or plaintext, so it requires mutual TLS regardless of the mTLS mode.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::{FilterChain, Listener};
use xds_api::envoy::config::route::v3::NonForwardingAction;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac as HttpRbac;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;

use super::hcm::connection_manager;
use super::tls::downstream;
use crate::names::AuthzName;
use crate::scope::Dialect;
use crate::translate::authz::external::WorkloadAuthPolicies;
use crate::translate::authz::rbac;
use crate::translate::messages::{
    HTTP_CONNECTION_MANAGER, http_filter, network_filter, pack, route_configuration,
};
use crate::translate::route::matching::catch_all_route;
use crate::translate::{TranslatedResource, upstream};
use controller_model::{Mesh, MeshMode, Name};

/// Returns `None` unless the workload is registered as a proxyless gRPC app with this port.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
    addr: SocketAddr,
) -> Option<TranslatedResource> {
    let instance = mesh
        .instance(workload)
        .filter(|instance| instance.mesh() == MeshMode::Grpc)?;
    instance.port(addr.port())?;
    // The server itself handles every request.
    let route = catch_all_route(Action::NonForwardingAction(NonForwardingAction {}));
    let routes = RouteSpecifier::RouteConfig(route_configuration(&name, vec![route]));
    let mut filters = rbac_filters(mesh, workload, addr.port());
    let auth = WorkloadAuthPolicies::new(mesh, workload, &mesh.merged_labels(workload));
    if !auth.for_port(addr.port()).is_empty() {
        // gRPC has no filter for external authorization.
        let deny_all = HttpRbac {
            rules: Some(rbac::deny_all()),
            ..HttpRbac::default()
        };
        filters.push(http_filter("external-auth", pack(&deny_all)));
    }
    let manager = connection_manager(routes, filters);
    let listener = Listener {
        name: name.to_string(),
        address: upstream::address(addr),
        filter_chains: vec![FilterChain {
            filters: vec![network_filter(HTTP_CONNECTION_MANAGER, &manager)],
            transport_socket: Some(downstream()),
            ..Default::default()
        }],
        ..Default::default()
    };
    Some(TranslatedResource::leaf(name, &listener))
}

/// Builds the deny and allow filters, in that order. Omits a filter that would pass everything.
fn rbac_filters(mesh: &Mesh, workload: &Name, port: u16) -> Vec<HttpFilter> {
    let authz = |denies| {
        let authz = AuthzName {
            workload: workload.clone(),
            port,
            is_http: true,
            is_deny: denies,
        };
        let rules = Some(rbac::enforced_rules(mesh, &authz, Dialect::Grpc)?);
        let name = if denies { "deny" } else { "allow" };
        let filter = HttpRbac {
            rules,
            ..HttpRbac::default()
        };
        Some(http_filter(name, pack(&filter)))
    };
    [true, false].into_iter().filter_map(authz).collect()
}
