//! The inbound listener, `in/<namespace>/<workload>`: a workload's mTLS modes, authorization rules
//! and explicit upstreams.

use std::sync::Arc;

use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::{self, Inbound, InboundPort, Protocol};

use crate::translate::authz::jwt::verification;
use crate::translate::authz::rules::{WorkloadRules, draining_rules};
use crate::translate::messages::metadata;
use crate::translate::rate_limits::WorkloadLimits;
use crate::translate::workload::declared::exported_ports;
use crate::translate::workload::declared::port_protocols;
use crate::translate::workload::{
    access_log, identity, linkerd_domain, logged_header, logged_parameters, metrics, mtls_mode,
    overrides,
};
use crate::translate::{TranslatedResource, WorkloadTracing};
use controller_model::kinds::{AccessLog, MtlsMode, MtlsPort, WorkloadSpec};
use controller_model::references::upstream_service;
use controller_model::upgrade::{PLAINTEXT_BYPASS_LEVEL, TRAFFIC_DEFAULTS_LEVEL};
use controller_model::{Mesh, Name};

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    workload: &Name,
) -> Option<TranslatedResource> {
    let identity = identity(mesh, workload)?;
    let spec = mesh.workload(workload);
    let instance = mesh.instance(workload);
    let labels = mesh.merged_labels(workload);
    let rules = WorkloadRules::new(mesh, workload, &labels);
    let overrides = overrides(mesh, workload, &labels);
    let mtls = |port| match mtls_mode(mesh, workload, &overrides, port) {
        MtlsMode::Permissive => v1::Mtls::Permissive as i32,
        MtlsMode::Strict => v1::Mtls::Strict as i32,
    };

    let mut protocols = port_protocols(mesh, workload, &labels);
    let overridden = overrides.iter().flat_map(|entry| &entry.ports);
    for port in rules.named_ports().chain(overridden.copied()) {
        protocols.entry(port).or_insert(Protocol::Detect);
    }
    let limits = WorkloadLimits::new(mesh, workload);
    let exported = exported_ports(mesh, workload, &labels);
    let mut draining = draining_rules(mesh, workload);
    for port in limits
        .ports()
        .chain(exported.iter().chain(draining.keys()).copied())
    {
        protocols.entry(port).or_insert(Protocol::Detect);
    }
    let jwt = |port: Option<u16>| {
        let policy = rules.jwt.for_port(port)?;
        Some(verification(mesh, policy.name, policy.spec))
    };
    let ports = protocols.into_iter().map(|(port, protocol)| InboundPort {
        port: u32::from(port),
        protocol: protocol as i32,
        mtls: mtls(Some(port)),
        auth_checks: rules.auth.checks(mesh, port),
        rules: rules.for_port(port),
        draining_rules: draining.remove(&port).unwrap_or_default(),
        default_deny: rules.denies_by_default(Some(port)),
        audited_by: rules.audited_by(Some(port)),
        exported_to: if exported.contains(&port) {
            mesh.export_domains(&workload.namespace)
        } else {
            Vec::new()
        },
        jwt: jwt(Some(port)),
    });
    let log_format = access_log(mesh, workload, &labels);
    let logged_parameters = match log_format {
        AccessLog::None => None,
        _ => logged_parameters(mesh),
    };
    let log = mesh.settings().map(|it| &it.object.spec.access_log);
    let log = log.filter(|_| log_format == AccessLog::Json);
    let mut inbound = Inbound {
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
        access_log: match log_format {
            AccessLog::None => v1::AccessLog::None,
            AccessLog::Apache => v1::AccessLog::Apache,
            AccessLog::Json => v1::AccessLog::Json,
        } as i32,
        hides_query_values: logged_parameters.is_some(),
        logged_parameters: logged_parameters.unwrap_or_default().to_vec(),
        tracing: WorkloadTracing::new(mesh, workload).map(tracing_message),
        rate_limits: limits.into_policies(),
        default_jwt: jwt(None),
        default_auth_checks: rules.auth.checks(mesh, None),
        egress: super::egress::policy(mesh, &workload.namespace),
        linkerd_identity_domain: linkerd_domain(mesh, workload)
            .unwrap_or_default()
            .to_owned(),
        rejects_versionless_requests: mesh.level() >= TRAFFIC_DEFAULTS_LEVEL,
        accepts_on_application_ports: mesh.mtls_port() >= MtlsPort::PreferMesh,
        closed_on_mesh_port: instance
            .map(|instance| mesh.closed_on_mesh_port(instance).to_string())
            .unwrap_or_default(),
        loopback_requires_mtls: mesh.level() >= PLAINTEXT_BYPASS_LEVEL,
        preload: super::preload::lists(mesh, workload),
        metrics: metrics::settings(mesh, workload, &labels),
        logged_fields: log.map(|it| it.fields.clone()).unwrap_or_default(),
        logged_headers: log
            .iter()
            .flat_map(|it| &it.headers)
            .map(|it| logged_header(it))
            .collect(),
        logs_outbound: log.is_some_and(|it| it.outbound),
    };
    if instance.is_some_and(|pod| mesh.is_between_modes(pod)) {
        inbound = without_policies(inbound);
    }
    let listener = Listener {
        name: name.to_string(),
        metadata: metadata(&inbound),
        ..Default::default()
    };
    Some(TranslatedResource::leaf(name, &listener))
}

/// Lets all clients in, as they would be without the redirection.
fn without_policies(inbound: Inbound) -> Inbound {
    let permissive = v1::Mtls::Permissive as i32;
    let ports = inbound.ports.into_iter().map(|port| InboundPort {
        port: port.port,
        protocol: port.protocol,
        mtls: permissive,
        exported_to: port.exported_to,
        ..InboundPort::default()
    });
    Inbound {
        ports: ports.collect(),
        default_mtls: permissive,
        default_rules: Vec::new(),
        default_deny: false,
        default_audited_by: String::new(),
        default_jwt: None,
        default_auth_checks: Vec::new(),
        rate_limits: Vec::new(),
        ..inbound
    }
}

fn tracing_message(tracing: WorkloadTracing) -> v1::Tracing {
    v1::Tracing {
        collector_namespace: tracing.collector.service.namespace,
        collector_service: tracing.collector.service.name,
        collector_port: u32::from(tracing.collector.port),
        sampled_per_million: tracing.sampled_per_million,
        resource: tracing.resource,
        http_path: tracing.http_path.unwrap_or_default(),
        authority: tracing.authority.unwrap_or_default(),
        headers_id: tracing.headers_id.unwrap_or_default(),
    }
}

fn upstreams(workload: &Name, spec: &WorkloadSpec) -> Vec<v1::Upstream> {
    let upstreams = spec.upstreams.iter().map(|upstream| {
        let service = upstream_service(workload, upstream);
        v1::Upstream {
            listen: upstream.listen.to_string(),
            namespace: service.namespace,
            service: service.name,
            port: u32::from(upstream.service.port),
        }
    });
    upstreams.collect()
}
