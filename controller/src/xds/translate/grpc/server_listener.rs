//! The gRPC server listener, `serve/<namespace>/<workload>/<ip>:<port>`. A server starts serving on
//! an address once it has this resource.
//!
//! A port accepts either TLS or plaintext, so it requires mutual TLS regardless of the mTLS mode.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::{Filter, FilterChain, Listener, filter};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{
    NonForwardingAction, Route, RouteConfiguration, VirtualHost,
};
use xds_api::envoy::extensions::filters::http::rbac::v3::Rbac as HttpRbac;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::http_connection_manager::RouteSpecifier;
use xds_api::resource::Resource;

use super::super::any::pack;
use super::super::matching::route_match;
use super::super::workload::instance;
use super::super::{TranslatedResource, rbac, upstream};
use super::hcm::{connection_manager, filter as http_filter};
use super::tls::downstream;
use crate::model::kinds::http_route::Match;
use crate::model::{Mesh, MeshMode, Name};
use crate::xds::names::AuthzName;
use crate::xds::scope::Dialect;

/// Returns `None` unless the workload is registered as a proxyless gRPC app with this port.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
    addr: SocketAddr,
) -> Option<TranslatedResource> {
    let instance = instance(mesh, workload).filter(|instance| instance.mesh() == MeshMode::Grpc)?;
    instance.port(addr.port())?;
    let manager = connection_manager(
        RouteSpecifier::RouteConfig(local_routes(&name)),
        rbac_filters(mesh, workload, addr.port()),
    );
    let filter = Filter {
        name: "envoy.filters.network.http_connection_manager".to_owned(),
        config_type: Some(filter::ConfigType::TypedConfig(pack(&manager))),
    };
    let listener = Listener {
        name: name.to_string(),
        address: upstream::address(addr),
        filter_chains: vec![FilterChain {
            filters: vec![filter],
            transport_socket: Some(downstream()),
            ..Default::default()
        }],
        ..Default::default()
    };
    Some(TranslatedResource::new(
        Resource::new(name, &listener),
        Vec::new(),
    ))
}

/// Builds the routes that hand every request to the server itself.
fn local_routes(name: &str) -> RouteConfiguration {
    let route = Route {
        r#match: Some(route_match(&Match::default())),
        action: Some(Action::NonForwardingAction(NonForwardingAction {})),
        ..Default::default()
    };
    RouteConfiguration {
        name: name.to_owned(),
        virtual_hosts: vec![VirtualHost {
            name: name.to_owned(),
            domains: vec!["*".to_owned()],
            routes: vec![route],
        }],
    }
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
