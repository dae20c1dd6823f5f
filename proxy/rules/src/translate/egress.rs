//! Translates the egress policy and the clusters of external services.

use super::inbound::strings;
use super::strict::{FieldContext, ValidationError, invalid, port};
use crate::snapshot::{
    EgressGateway, EgressMode, EgressPolicy, ExternalCluster, ExternalPort, HostPatterns,
    HostSource, OriginationCertificate, TlsOrigination,
};
use ipnet::IpNet;
use std::sync::Arc;
use xds_api::maille::v1::{self, egress, external_port};

/// Validates the egress policy of an inbound listener.
pub fn policy(proto: &v1::Egress) -> Result<Arc<EgressPolicy>, ValidationError> {
    let mode = match egress::Mode::try_from(proto.mode) {
        Ok(egress::Mode::Allow) => EgressMode::Allow,
        Ok(egress::Mode::Audit) => EgressMode::Audit,
        Ok(egress::Mode::Deny) => EgressMode::Deny,
        _ => return invalid("mode", format!("unknown value {}", proto.mode)),
    };
    let ports = proto.ports.iter().enumerate();
    let ports = ports.map(|(index, proto)| entry(proto).within_item("ports", index));
    Ok(Arc::new(EgressPolicy {
        mode,
        ports: ports.collect::<Result<_, _>>()?,
    }))
}

fn entry(proto: &v1::ExternalPort) -> Result<ExternalPort, ValidationError> {
    if !proto.listener.starts_with("out/") {
        return invalid("listener", "must start with `out/`");
    }
    let networks = proto.networks.iter().map(|text| {
        let parsed = text.parse::<IpNet>();
        parsed.or_else(|_| invalid("networks", format!("{text:?} is not a valid CIDR")))
    });
    Ok(ExternalPort {
        listener: proto.listener.as_str().into(),
        port: port("port", proto.port)?,
        host_source: host_source(proto.host_source)?,
        hosts: hosts(&proto.hosts)?,
        networks: networks.collect::<Result<_, _>>()?,
    })
}

pub(super) fn host_source(source: i32) -> Result<HostSource, ValidationError> {
    match external_port::HostSource::try_from(source) {
        Ok(external_port::HostSource::Authority) => Ok(HostSource::Authority),
        Ok(external_port::HostSource::Sni) => Ok(HostSource::Sni),
        Ok(external_port::HostSource::Address) => Ok(HostSource::Address),
        _ => invalid("host_source", format!("unknown value {source}")),
    }
}

pub(super) fn gateway(proto: &v1::EgressGateway) -> Result<Arc<EgressGateway>, ValidationError> {
    Ok(Arc::new(EgressGateway {
        namespace: proto.namespace.as_str().into(),
        name: proto.name.as_str().into(),
        hosts: hosts(&proto.hosts)?,
    }))
}

pub(super) fn cluster(
    proto: &v1::ExternalCluster,
) -> Result<Arc<ExternalCluster>, ValidationError> {
    Ok(Arc::new(ExternalCluster {
        hosts: hosts(&proto.hosts)?,
        target_port: port("target_port", proto.target_port)?,
        tls: proto.tls.as_ref().map(tls_origination),
    }))
}

pub(super) fn tls_origination(proto: &v1::TlsOrigination) -> TlsOrigination {
    TlsOrigination {
        server_name: (!proto.server_name.is_empty()).then(|| proto.server_name.as_str().into()),
        system_roots: proto.system_roots,
        roots: proto.roots.iter().map(|root| root.to_vec()).collect(),
        dns_names: strings(&proto.dns_names),
        uris: strings(&proto.uris),
        client_certificate: proto.client_certificate.as_ref().map(client_certificate),
        skip_verification: proto.skip_verification,
    }
}

fn client_certificate(proto: &v1::OriginationCertificate) -> OriginationCertificate {
    OriginationCertificate {
        secret: proto.secret.as_str().into(),
        chain: proto.chain.iter().map(|der| der.to_vec()).collect(),
        key_id: proto.key_id.as_str().into(),
    }
}

fn hosts(patterns: &[String]) -> Result<HostPatterns, ValidationError> {
    for pattern in patterns {
        if pattern.strip_prefix("*.").unwrap_or(pattern).contains('*') {
            return invalid("hosts", format!("{pattern:?} has a misplaced `*`"));
        }
    }
    let patterns = patterns.iter().map(|pattern| pattern.as_str().into());
    Ok(HostPatterns(patterns.collect()))
}
