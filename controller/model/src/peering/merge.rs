//! Merges the exports of one Service, as the Multi-Cluster Services API specifies (KEP-1645): the
//! import has the ports of all, and the oldest export decides every conflict.

use xds_api::maille::v1::{ExportedOtherPort, ExportedPort, ExportedService};

use crate::kinds::{OtherPort, ServicePort, SessionAffinity};
use crate::{Mesh, Name};

impl Mesh {
    /// Describes this mesh's export of a Service, without its endpoints.
    pub fn local_export(&self, service: &Name) -> Option<ExportedService> {
        let spec = self.exported_spec(service)?;
        let metadata = &self.service_exports().get(service)?.object.metadata;
        let port = |port: &ServicePort| ExportedPort {
            name: port.name.clone(),
            port: port.port.into(),
            app_protocol: variant_name(port.app_protocol),
            endpoints: Vec::new(),
        };
        let other_port = |port: &OtherPort| ExportedOtherPort {
            name: port.name.clone(),
            port: port.port.into(),
            protocol: port.protocol.clone(),
        };
        Some(ExportedService {
            namespace: service.namespace.clone(),
            name: service.name.clone(),
            ports: spec.ports.iter().map(port).collect(),
            has_client_affinity: spec.session_affinity == SessionAffinity::ClientIP,
            created: metadata.creation_timestamp.clone().unwrap_or_default(),
            is_headless: spec.cluster_ips.is_empty() && self.is_k8s_namespace(&service.namespace),
            affinity_timeout_seconds: spec.kubernetes_only.affinity_seconds,
            traffic_distribution: variant_name(spec.traffic_distribution),
            other_ports: spec
                .kubernetes_only
                .other_ports
                .iter()
                .map(other_port)
                .collect(),
        })
    }

    /// Describes all exports of a Service without their endpoints, oldest first. Exports on hosts
    /// have no age, and follow the others: this mesh's, and then those of the Peerings by name.
    pub fn export_descriptions(&self, service: &Name) -> Vec<ExportedService> {
        let remote = self.imports.get(service).into_iter().flatten();
        let remote = remote.map(|(_, export)| without_endpoints(export));
        let mut exports: Vec<_> = self
            .local_export(service)
            .into_iter()
            .chain(remote)
            .collect();
        exports.sort_by_key(|export| (export.created.is_empty(), export.created.clone()));
        exports
    }

    /// Describes the import of a Service, without its endpoints.
    pub fn merged_export(&self, service: &Name) -> Option<ExportedService> {
        self.export_descriptions(service)
            .into_iter()
            .reduce(add_ports)
    }
}

/// Adds the ports whose number and name are not taken.
fn add_ports(mut older: ExportedService, newer: ExportedService) -> ExportedService {
    for port in newer.ports {
        if !has_port_named(&older, &port.name) && older.ports.iter().all(|it| it.port != port.port)
        {
            older.ports.push(port);
        }
    }
    for port in newer.other_ports {
        let is_same =
            |it: &ExportedOtherPort| (it.port, &it.protocol) == (port.port, &port.protocol);
        if !has_port_named(&older, &port.name) && !older.other_ports.iter().any(is_same) {
            older.other_ports.push(port);
        }
    }
    older
}

fn has_port_named(export: &ExportedService, name: &str) -> bool {
    let others = export.other_ports.iter().map(|port| &port.name);
    let mut names = export.ports.iter().map(|port| &port.name).chain(others);
    !name.is_empty() && names.any(|it| it == name)
}

/// Returns the API's reason for the first difference between two exports, and its subject.
pub(super) fn conflict(
    local: &ExportedService,
    remote: &ExportedService,
) -> Option<(&'static str, &'static str)> {
    let [a, b] = [local, remote].map(|export| {
        let mut export = without_endpoints(export);
        export.ports.sort_by_key(|port| port.port);
        export
            .other_ports
            .sort_by_key(|it| (it.port, it.protocol.clone()));
        export
    });
    let differences = [
        (
            a.ports != b.ports || a.other_ports != b.other_ports,
            "PortConflict",
            "other ports or protocols",
        ),
        (
            a.is_headless != b.is_headless,
            "TypeConflict",
            "another type, headless or not",
        ),
        (
            a.has_client_affinity != b.has_client_affinity,
            "SessionAffinityConflict",
            "another `sessionAffinity`",
        ),
        (
            a.affinity_timeout_seconds != b.affinity_timeout_seconds,
            "SessionAffinityConfigConflict",
            "another `sessionAffinityConfig`",
        ),
        (
            a.traffic_distribution != b.traffic_distribution,
            "TrafficDistributionConflict",
            "another `trafficDistribution`",
        ),
    ];
    let found = differences.into_iter().find(|(differs, ..)| *differs);
    found.map(|(_, reason, subject)| (reason, subject))
}

fn without_endpoints(export: &ExportedService) -> ExportedService {
    let port = |port: &ExportedPort| ExportedPort {
        name: port.name.clone(),
        port: port.port,
        app_protocol: port.app_protocol.clone(),
        endpoints: Vec::new(),
    };
    ExportedService {
        namespace: export.namespace.clone(),
        name: export.name.clone(),
        ports: export.ports.iter().map(port).collect(),
        created: export.created.clone(),
        traffic_distribution: export.traffic_distribution.clone(),
        other_ports: export.other_ports.clone(),
        ..*export
    }
}

/// Returns an optional enum as a manifest has it, or an empty string.
fn variant_name(value: Option<impl serde::Serialize>) -> String {
    serde_json::json!(value)
        .as_str()
        .unwrap_or_default()
        .to_owned()
}
