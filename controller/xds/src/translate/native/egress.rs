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
use controller_model::Mesh;
use controller_model::gateway::Certificate;
use controller_model::kinds::backend_tls_policy::TrustedRoots;
use controller_model::kinds::external_service::EgressMode;
use controller_model::policies::egress::ExternalTarget;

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

fn external_port(target: ExternalTarget<'_>) -> v1::ExternalPort {
    let host_source = match target.port.app_protocol {
        protocol if protocol.is_http() => HostSource::Authority,
        protocol if protocol.is_tls() => HostSource::Sni,
        _ => HostSource::Address,
    };
    v1::ExternalPort {
        listener: ListenerName::Port(port_ref(target)).resource().to_string(),
        port: u32::from(target.port.port),
        host_source: host_source as i32,
        hosts: target.spec.hosts.clone(),
        networks: target.spec.networks.clone(),
    }
}

/// Returns the servers of a cluster, or `None` if it is not external.
pub(super) fn cluster(mesh: &Mesh, port: &ServicePortRef) -> Option<v1::ExternalCluster> {
    let target = mesh.external_target(&port.service, port.port)?;
    Some(v1::ExternalCluster {
        hosts: target.spec.hosts.clone(),
        target_port: u32::from(target.port.target()),
        tls: originated_tls(mesh, target).map(tls_message),
        restricts_link_local: true,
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

/// Translates the one endpoint that stands for all servers of an external port.
pub(super) fn endpoints(
    mesh: &Mesh,
    name: &Arc<str>,
    port: &ServicePortRef,
) -> Option<TranslatedResource> {
    let target = mesh.external_target(&port.service, port.port)?;
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, target.port.target()));
    let endpoint = LbEndpoint {
        health_status: HealthStatus::Healthy as i32,
        metadata: metadata(&v1::EndpointExtra::default()),
        ..endpoint_at(address, String::new())
    };
    let group = LocalityLbEndpoints {
        lb_endpoints: vec![endpoint],
        ..Default::default()
    };
    Some(assignment(name.clone(), vec![group]))
}
