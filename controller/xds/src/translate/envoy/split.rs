//! TCP proxy filters that split a port's connections between backends. They are served by ECDS,
//! because a change inside the listener would close open connections.

use std::sync::Arc;

use prost::Name;
use xds_api::envoy::config::listener::v3::Filter;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;

use super::{BLACKHOLE, chain, opaque_cluster};
use crate::names;
use crate::translate::messages::{extension, pack};
use crate::translate::route::l4::TcpSplit;
use crate::translate::upstream::protocol::{may_be_opaque, protocol_of};
use crate::translate::{TranslatedResource, cluster_links};
use controller_model::Mesh;

/// Builds the filter that fetches a split by ECDS.
pub(super) fn filter(split: &names::SplitName) -> Filter {
    chain::ecds_filter(split.to_string(), TcpProxy::type_url())
}

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    names::SplitName { port, route }: &names::SplitName,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    protocol_of(mesh, port).filter(|protocol| may_be_opaque(*protocol))?;
    let cluster = |backend: &names::ServicePortRef| {
        if mesh.envoy_may_use(&backend.service, client) {
            opaque_cluster(backend)
        } else {
            BLACKHOLE.to_owned()
        }
    };
    let split = match route {
        Some(route) => TcpSplit::for_tls_route(mesh, route, cluster),
        None => TcpSplit::for_port(mesh, port, client, cluster),
    };
    let proxy = chain::mesh_tcp_config(&port.to_string(), split.specifier);
    let config = extension(&name, pack(&proxy));
    let links = cluster_links(split.clusters);
    Some(TranslatedResource::new(name, &config, links))
}
