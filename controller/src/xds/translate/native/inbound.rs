//! The inbound listener, `in/<namespace>/<workload>`: a workload's mTLS modes, authorization rules
//! and explicit upstreams.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::{self, Inbound, InboundPort, Protocol};
use xds_api::resource::Resource;

use super::super::TranslatedResource;
use super::super::any::metadata;
use super::super::authorization::WorkloadRules;
use super::super::declared::port_protocols;
use super::super::workload::{access_log, identity, mtls_mode, overrides, spec};
use crate::model::kinds::{AccessLog, MtlsMode, WorkloadSpec};
use crate::model::{self, Mesh, Name};

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
) -> Option<TranslatedResource> {
    let identity = identity(mesh, workload)?;
    let spec = spec(mesh, workload);
    let labels = mesh.merged_labels(workload);
    let rules = WorkloadRules::new(mesh, workload, &labels);
    let overrides = overrides(mesh, workload, &labels);
    let mtls = |port| match mtls_mode(mesh, &overrides, port) {
        MtlsMode::Permissive => v1::Mtls::Permissive as i32,
        MtlsMode::Strict => v1::Mtls::Strict as i32,
    };

    let mut protocols = port_protocols(mesh, workload, &labels);
    let named_ports = rules.named_ports().chain(
        overrides
            .iter()
            .flat_map(|entry| entry.ports.iter().copied()),
    );
    for port in named_ports.collect::<BTreeSet<u16>>() {
        protocols.entry(port).or_insert(Protocol::Detect);
    }
    let ports = protocols.into_iter().map(|(port, protocol)| InboundPort {
        port: u32::from(port),
        protocol: protocol as i32,
        mtls: mtls(Some(port)),
        rules: rules.for_port(port),
        default_deny: rules.denies_by_default(Some(port)),
        audited_by: rules.audited_by(Some(port)),
    });
    let inbound = Inbound {
        namespace: workload.namespace.clone(),
        workload: workload.name.clone(),
        identity,
        ports: ports.collect(),
        default_mtls: mtls(None),
        default_rules: rules.for_other_ports(),
        default_deny: rules.denies_by_default(None),
        default_audited_by: rules.audited_by(None),
        upstreams: spec
            .map(|spec| upstreams(workload, spec))
            .unwrap_or_default(),
        access_log: match access_log(mesh, workload, &labels) {
            AccessLog::None => v1::AccessLog::None,
            AccessLog::Apache => v1::AccessLog::Apache,
            AccessLog::Json => v1::AccessLog::Json,
        } as i32,
    };
    let listener = Listener {
        name: name.to_string(),
        metadata: metadata(&inbound),
        ..Default::default()
    };
    Some(TranslatedResource::new(
        Resource::new(name, &listener),
        Vec::new(),
    ))
}

fn upstreams(workload: &Name, spec: &WorkloadSpec) -> Vec<v1::Upstream> {
    let upstream = |declared: &model::kinds::workload::Upstream| v1::Upstream {
        listen: declared.listen.to_string(),
        namespace: declared
            .service
            .namespace
            .clone()
            .unwrap_or_else(|| workload.namespace.clone()),
        service: declared.service.name.clone(),
        port: u32::from(declared.service.port),
    };
    spec.upstreams.iter().map(upstream).collect()
}
