//! The xDS dialect for stock Envoy, with one file per resource kind. See `docs/guides/envoy.md` for
//! what it supports.
//!
//! As in the native dialect, a translation is a function of the mesh and a resource name. Services
//! and their routes, clusters and endpoints are built once and shared by all Envoys. Per-workload
//! resources (inbound and outbound listeners, application clusters, authorization rules) have the
//! workload in their name.

mod access_log;
mod authorization;
mod allowed_peers;
mod chain;
mod cluster;
mod egress;
pub(super) mod endpoints;
mod external_auth;
mod headers;
mod transparency;
mod http;
mod inbound;
mod jwt;
mod linkerd;
mod outbound;
mod paths;
mod pod;
mod rate_limit;
mod secret;
mod shared;
mod split;
mod tls;
mod origination;
mod trace;

pub(crate) use shared::{scoped_resources, wildcard_resources};
pub(crate) use trace::with_tracing;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::route::v3::RouteConfiguration;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::messages::extension;
use super::route::l4::BLACKHOLE;
use super::upstream::{assignment, locality, pods};
use super::{ResourceRef, TranslatedResource, route};
use crate::names::{
    AllowedPeersName, AppClusterName, AuthzName, ListenerName, PodPort, RateLimitName,
    ServicePortRef, SplitName,
};
use crate::names::{AuthFilterName, HeaderFilterName, JwtFilterName, PathFilterName};
use crate::scope::Dialect;
use controller_model::upgrade::PLAINTEXT_BYPASS_LEVEL;
use controller_model::{Instance, Mesh, Name};

/// The original-destination cluster for connections that leave the mesh.
const PASSTHROUGH: &str = "passthrough";
/// The name suffix of a cluster that carries opaque connections.
pub(crate) const OPAQUE_SUFFIX: &str = "/tcp";
/// The name suffix of the cluster through which spans are exported.
const COLLECTOR_SUFFIX: &str = "/otlp";
/// The name suffixes of the clusters through which checks are sent, by HTTP/1 and by gRPC.
const HTTP_CHECK_SUFFIX: &str = "/http-check";
const GRPC_CHECK_SUFFIX: &str = "/grpc-check";
/// The ALPN protocol of an opaque connection carried in a dedicated TLS connection.
const OPAQUE_ALPN: &str = "maille-tcp";

/// See `super::translate`.
pub(crate) fn translate(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &Arc<str>,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let name = name.clone();
    match kind {
        TypeUrl::Listener => listener(mesh, name, client),
        TypeUrl::Route => match PodPort::parse(&name) {
            Some(port) => route::translate_pod(Dialect::Envoy, mesh, name, &port),
            None => match ServicePortRef::parse(&name) {
                Some(port) => route::translate(Dialect::Envoy, mesh, name, &port, client),
                None => egress::routes::translate(mesh, &name),
            },
        },
        TypeUrl::Cluster => {
            egress::cluster::translate(mesh, &name).or_else(|| cluster::translate(mesh, name))
        }
        TypeUrl::Endpoints => match PodPort::parse(&name) {
            Some(port) => pods::endpoint(mesh, name, &port, endpoints::lb_endpoint),
            None => {
                let port = ServicePortRef::parse(&name)?;
                locality::endpoints(mesh, name, &port, "", endpoints::lb_endpoint)
            }
        },
        TypeUrl::Secret => match AllowedPeersName::parse(&name) {
            Some(callers) => allowed_peers::translate(mesh, name, &callers),
            None => secret::translate(mesh, name),
        },
        TypeUrl::Extension if RateLimitName::parse(&name).is_some() => {
            rate_limit::translate(mesh, name)
        }
        TypeUrl::Extension if AuthFilterName::parse(&name).is_some() => {
            external_auth::translate(mesh, name)
        }
        TypeUrl::Extension if HeaderFilterName::parse(&name).is_some() => {
            headers::translate(mesh, name)
        }
        TypeUrl::Extension if PathFilterName::parse(&name).is_some() => {
            paths::translate(mesh, name)
        }
        TypeUrl::Extension => match SplitName::parse(&name) {
            Some(split) => split::translate(mesh, name, &split, client),
            None => match JwtFilterName::parse(&name) {
                Some(filter) => jwt::translate(mesh, name, &filter),
                None => authorization::translate(mesh, name.clone(), &AuthzName::parse(&name)?),
            },
        },
    }
}

fn listener(mesh: &Mesh, name: Arc<str>, client: Option<&str>) -> Option<TranslatedResource> {
    match ListenerName::parse(&name)? {
        ListenerName::Inbound(workload) => inbound::translate(mesh, name, &workload, true),
        ListenerName::Outbound(workload) => outbound::redirect_listener(mesh, name, &workload),
        ListenerName::Address(addr) => match mesh.service_at(addr) {
            Some((service, port)) => {
                let port = ServicePortRef {
                    service: service.clone(),
                    port,
                };
                let listener = outbound::virtual_listener(addr);
                outbound::service_listener(mesh, name, &port, client, listener)
            }
            None => pod::listener(mesh, name, addr),
        },
        ListenerName::Upstream(workload, listen) => {
            outbound::explicit_listener(mesh, name.clone(), &workload, listen)
                .or_else(|| egress::listener(mesh, &name, &workload, listen))
        }
        _ => None,
    }
}

/// Translates a resource that differs for Envoy before 1.40: the inbound listener, which has no
/// access log and strips fewer spoofed header names, and the external authorization filter.
/// Returns `None` for other resources.
pub(crate) fn legacy_resource(
    mesh: &Mesh,
    kind: TypeUrl,
    name: &Arc<str>,
) -> Option<TranslatedResource> {
    match kind {
        TypeUrl::Listener => match ListenerName::parse(name)? {
            ListenerName::Inbound(workload) => {
                inbound::translate(mesh, name.clone(), &workload, false)
            }
            _ => None,
        },
        TypeUrl::Extension => external_auth::legacy(mesh, name.clone()),
        _ => None,
    }
}

/// Returns the listeners that a workload's Envoy receives in addition to the shared ones.
pub(crate) fn workload_listeners(mesh: &Mesh, workload_name: &Name) -> BTreeSet<ResourceRef> {
    let redirected = [
        ListenerName::Inbound(workload_name.clone()),
        ListenerName::Outbound(workload_name.clone()),
    ];
    let workload_spec = mesh.workload(workload_name);
    let upstreams = workload_spec.iter().flat_map(|spec| &spec.upstreams);
    let explicit =
        upstreams.map(|upstream| ListenerName::Upstream(workload_name.clone(), upstream.listen));
    let egress = egress::listen_addresses(mesh, workload_name).into_iter();
    let egress = egress.map(|listen| ListenerName::Upstream(workload_name.clone(), listen));
    let names = redirected.into_iter().chain(explicit).chain(egress);
    names
        .map(|name| (TypeUrl::Listener, name.resource()))
        .collect()
}

/// Returns the stage of an update to an extension. The rules need a token's claims and a normalized
/// path, so the filters that provide those must start before the rules do, and stop afterwards.
pub(crate) fn update_stage(mesh: &Mesh, name: &str) -> u8 {
    let is_needed = if let Some(filter) = JwtFilterName::parse(name) {
        jwt::is_needed(mesh, &filter.workload, filter.port)
    } else if let Some(filter) = PathFilterName::parse(name) {
        paths::is_needed(mesh, &filter.workload, filter.port)
    } else {
        return 1;
    };
    if is_needed { 0 } else { 2 }
}

/// Returns a placeholder for a subscribed resource that does not exist.
///
/// Envoy never becomes ready if a route config or extension is removed, and responds 500 to every
/// request once an extension is gone. Without endpoints it keeps waiting (measured on 1.40).
pub(crate) fn placeholder(kind: TypeUrl, name: &Arc<str>) -> Option<Arc<Resource>> {
    let name = name.clone();
    let placeholder = match kind {
        TypeUrl::Route => {
            let routes = RouteConfiguration {
                name: name.to_string(),
                ..Default::default()
            };
            TranslatedResource::leaf(name, &routes)
        }
        TypeUrl::Endpoints => assignment(name, Vec::new()),
        TypeUrl::Extension if JwtFilterName::parse(&name).is_some() => jwt::placeholder(name),
        // The port no longer exists, so its authorization filters deny everything.
        TypeUrl::Extension if RateLimitName::parse(&name).is_some() => rate_limit::unlimited(name),
        TypeUrl::Extension => {
            let is_http = AuthFilterName::parse(&name).is_some()
                || HeaderFilterName::parse(&name).is_some()
                || PathFilterName::parse(&name).is_some()
                || AuthzName::parse(&name)?.is_http;
            let deny_all = authorization::deny_all(is_http);
            TranslatedResource::leaf(name.clone(), &extension(&name, deny_all))
        }
        _ => return None,
    };
    Some(placeholder.resource)
}

/// Returns a workload's registered instance if its sidecar is an Envoy.
fn envoy_instance<'a>(mesh: &'a Mesh, workload: &Name) -> Option<&'a Instance> {
    mesh.instance(workload)
        .filter(|instance| instance.envoy.is_some())
}

/// Returns the address at which a workload's Envoy reaches the application.
fn application_address(instance: &Instance, port: u16) -> Option<SocketAddr> {
    let declared = instance.port(port)?;
    match declared.app_address.as_str() {
        // Use the pod's IP address, because many applications trust loopback clients.
        "" if instance.source.is_some() => {
            let pod_ip = instance.addresses.first()?.parse().ok()?;
            Some(SocketAddr::new(pod_ip, port))
        }
        "" => Some(SocketAddr::from(([127, 0, 0, 1], port))),
        text => text.parse().ok(),
    }
}

/// Returns the name of the cluster that carries opaque connections to a port.
fn opaque_cluster(port: &impl Display) -> String {
    format!("{port}{OPAQUE_SUFFIX}")
}

/// Returns the name of the cluster through which spans are exported to a port.
fn collector_cluster(port: &ServicePortRef) -> String {
    format!("{port}{COLLECTOR_SUFFIX}")
}

/// Returns the name of the cluster for a local application port.
fn application_cluster(workload: &Name, port: u16) -> String {
    let application = AppClusterName {
        workload: workload.clone(),
        port,
        is_plaintext: false,
    };
    application.to_string()
}

/// Returns the name of the cluster for a port's plaintext clients. By default, a host's Envoy
/// reaches its application on loopback, which only mTLS clients may use.
fn plaintext_cluster(mesh: &Mesh, instance: &Instance, port: u16) -> String {
    let has_default_address = instance
        .port(port)
        .is_some_and(|it| it.app_address.is_empty());
    let application = AppClusterName {
        workload: instance.name.clone(),
        port,
        is_plaintext: mesh.level() >= PLAINTEXT_BYPASS_LEVEL
            && instance.source.is_none()
            && has_default_address,
    };
    application.to_string()
}

#[cfg(test)]
pub(crate) mod tests;
