//! Egress for the native proxy: a workload's policy, and the clusters of external services.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use xds_api::envoy::config::core::v3::HealthStatus;
use xds_api::envoy::config::endpoint::v3::{LbEndpoint, LocalityLbEndpoints};
use xds_api::maille::v1::external_port::HostSource;
use xds_api::maille::v1::{self, egress};

use crate::names::{ListenerName, ServicePortRef};
use crate::translate::TranslatedResource;
use crate::translate::messages::metadata;
use crate::translate::upstream::external::{OriginatedTls, originated_tls, port_ref};
use crate::translate::upstream::{assignment, endpoint_at};
use crate::translate::workload::gateway::replicas;
use controller_model::gateway::Certificate;
use controller_model::kinds::backend_tls_policy::TrustedRoots;
use controller_model::kinds::external_service::EgressMode;
use controller_model::policies::egress::ExternalTarget;
use controller_model::{Mesh, MeshMode, Name};

/// Translates the policy of a namespace's workloads. Returns `None` if it changes nothing.
pub fn policy(mesh: &Mesh, namespace: &str) -> Option<v1::Egress> {
    let mode = match mesh.egress_mode(namespace) {
        EgressMode::Allow => egress::Mode::Allow,
        EgressMode::Audit => egress::Mode::Audit,
        EgressMode::Deny => egress::Mode::Deny,
    };
    let targets = mesh.external_targets(namespace);
    let is_used = mode != egress::Mode::Allow || !targets.is_empty();
    is_used.then(|| v1::Egress {
        mode: mode as i32,
        ports: targets.into_iter().map(external_port).collect(),
    })
}

pub(super) fn host_source(target: ExternalTarget<'_>) -> HostSource {
    match target.port.app_protocol {
        protocol if protocol.is_http() => HostSource::Authority,
        protocol if protocol.is_tls() => HostSource::Sni,
        _ => HostSource::Address,
    }
}

fn external_port(target: ExternalTarget<'_>) -> v1::ExternalPort {
    v1::ExternalPort {
        listener: ListenerName::Port(port_ref(target)).resource().to_string(),
        port: u32::from(target.port.port),
        host_source: host_source(target) as i32,
        hosts: target.spec.hosts.clone(),
        networks: target.spec.networks.clone(),
    }
}

/// Returns the servers of a cluster, or `None` if it is not external.
pub(super) fn cluster(mesh: &Mesh, port: &ServicePortRef) -> Option<v1::ExternalCluster> {
    let target = mesh.external_target(&port.service, port.port)?;
    let mut servers = servers(mesh, target);
    if target.gateway().is_some() {
        // The gateway resolves the hosts, and has the client certificate.
        servers.hosts.clear();
        servers.tls = None;
    }
    Some(servers)
}

/// Returns the servers of a port, for the proxy that connects to them.
pub(super) fn servers(mesh: &Mesh, target: ExternalTarget<'_>) -> v1::ExternalCluster {
    v1::ExternalCluster {
        hosts: target.spec.hosts.clone(),
        target_port: u32::from(target.port.target()),
        tls: originated_tls(mesh, target).map(tls_message),
        restricts_link_local: true,
    }
}

/// Returns the Gateway through which a cluster's traffic leaves.
pub(super) fn gateway(mesh: &Mesh, port: &ServicePortRef) -> Option<v1::EgressGateway> {
    let target = mesh.external_target(&port.service, port.port)?;
    let gateway = target.gateway()?;
    Some(v1::EgressGateway {
        namespace: gateway.namespace,
        name: gateway.name,
        hosts: target.spec.hosts.clone(),
    })
}

pub(super) fn tls_message(tls: OriginatedTls) -> v1::TlsOrigination {
    let pinned = match &tls.roots {
        Some(TrustedRoots::Pinned(roots)) => roots.as_slice(),
        Some(TrustedRoots::System) | None => &[],
    };
    v1::TlsOrigination {
        server_name: tls.server_name.unwrap_or_default(),
        system_roots: tls.roots == Some(TrustedRoots::System),
        roots: pinned.iter().map(|root| root.to_vec().into()).collect(),
        dns_names: tls.dns_names,
        uris: tls.uris,
        client_certificate: tls.client_certificate.as_ref().map(certificate_message),
        skip_verification: false,
    }
}

fn certificate_message(certificate: &Certificate) -> v1::OriginationCertificate {
    let secret = certificate.spec();
    let chain = secret.chain();
    v1::OriginationCertificate {
        secret: certificate.name.to_string(),
        chain: chain.iter().map(|der| der.to_vec().into()).collect(),
        key_id: secret.key_id.clone(),
    }
}

/// Translates the endpoints of an external port: the proxies of its gateway, or else one endpoint
/// that stands for all servers.
pub(super) fn endpoints(
    mesh: &Mesh,
    name: &Arc<str>,
    port: &ServicePortRef,
) -> Option<TranslatedResource> {
    let target = mesh.external_target(&port.service, port.port)?;
    let lb_endpoints = match target.gateway() {
        Some(gateway) => gateway_endpoints(mesh, &gateway, target.port.target()),
        None => {
            let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, target.port.target()));
            vec![LbEndpoint {
                health_status: HealthStatus::Healthy as i32,
                metadata: metadata(&v1::EndpointExtra::default()),
                ..endpoint_at(address, String::new())
            }]
        }
    };
    let group = LocalityLbEndpoints {
        lb_endpoints,
        ..Default::default()
    };
    Some(assignment(name.clone(), vec![group]))
}

/// Returns the proxies of an egress gateway. Clients dial their mesh ports, and only report `port`.
fn gateway_endpoints(mesh: &Mesh, gateway: &Name, port: u16) -> Vec<LbEndpoint> {
    let mut endpoints = Vec::new();
    if !mesh.gateways().contains_key(gateway) {
        return endpoints;
    }
    for proxy in replicas(mesh, gateway) {
        let Some(address) = proxy.ip_addresses().next() else {
            continue;
        };
        if proxy.mesh() != MeshMode::Native || mesh.maintenance().contains_key(&proxy.name) {
            continue;
        }
        let health = if proxy.is_healthy() && proxy.silence.is_none() {
            HealthStatus::Healthy
        } else {
            HealthStatus::Unhealthy
        };
        let extra = v1::EndpointExtra {
            namespace: proxy.name.namespace.clone(),
            workload: proxy.name.name.clone(),
            mesh: v1::Mesh::Native as i32,
            mesh_port: proxy.mesh_port,
            identity: proxy.identity.clone(),
            ..v1::EndpointExtra::default()
        };
        endpoints.push(LbEndpoint {
            health_status: health as i32,
            metadata: metadata(&extra),
            ..endpoint_at(SocketAddr::new(address, port), String::new())
        });
    }
    endpoints
}
