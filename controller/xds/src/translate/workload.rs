//! A workload's effective settings: identity, locality, port protocols, mTLS modes and access log.

pub(super) mod declared;
pub(super) mod gateway;
pub(super) mod metrics;
pub(super) mod protection;
pub(super) mod trace;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use xds_api::maille::v1::{LoggedHeader, Protocol};

use super::upstream::protocol::protocol;
use controller_model::kinds::fields::metadata::selects;
use controller_model::kinds::mesh_settings::MtlsOverride;
use controller_model::kinds::mesh_settings::access_log::{header_field, is_credential};
use controller_model::kinds::{AccessLog, MtlsMode, WorkloadSpec};
use controller_model::{self as model, Instance, Mesh, MeshMode, Name};

/// The feature level from which access logs hide the values of queries.
const LOGGED_PARAMETERS_LEVEL: u32 = 6;

/// The service account of a workload that specifies none.
const DEFAULT_SERVICE_ACCOUNT: &str = "default";

/// Returns a workload's SPIFFE ID: the one that its sidecar registered with, else its spec's.
pub fn identity(mesh: &Mesh, workload: &Name) -> Option<String> {
    if let Some(instance) = mesh.instance(workload) {
        return Some(instance.identity.clone());
    }
    let account = mesh.workload(workload)?.service_account.as_deref();
    Some(format!(
        "spiffe://{}/ns/{}/sa/{}",
        mesh.original_domain(),
        workload.namespace,
        account.unwrap_or(DEFAULT_SERVICE_ACCOUNT)
    ))
}

/// Returns a workload's `<region>/<zone>` from its spec, else from its sidecar. May be empty.
pub(crate) fn locality<'a>(mesh: &'a Mesh, workload: &Name) -> &'a str {
    let configured = mesh
        .workload(workload)
        .map_or("", |spec| spec.locality.as_str());
    if configured.is_empty() {
        mesh.instance(workload)
            .map_or("", |instance| instance.locality.as_str())
    } else {
        configured
    }
}

/// Returns the protocol of every known port. The workload's spec overrides its sidecar.
pub(crate) fn protocols(
    instance: Option<&Instance>,
    spec: Option<&WorkloadSpec>,
) -> BTreeMap<u16, Protocol> {
    let registered = instance.iter().flat_map(|instance| &instance.ports);
    let registered = registered.filter_map(|port| {
        let number = u16::try_from(port.port).ok()?;
        Some((number, registered_protocol(port.protocol())))
    });
    let mut protocols: BTreeMap<u16, Protocol> = registered.collect();
    for port in spec.iter().flat_map(|spec| &spec.ports) {
        let configured = protocol(port.app_protocol);
        let entry = protocols.entry(port.port).or_insert(configured);
        if configured != Protocol::Detect {
            *entry = configured;
        }
    }
    protocols
}

fn registered_protocol(protocol: model::Protocol) -> Protocol {
    match protocol {
        model::Protocol::Detect => Protocol::Detect,
        model::Protocol::Http1 => Protocol::Http1,
        model::Protocol::Http2 => Protocol::Http2,
        model::Protocol::Grpc => Protocol::Grpc,
        model::Protocol::Tcp => Protocol::Tcp,
        model::Protocol::Tls => Protocol::Tls,
    }
}

/// Returns the mTLS overrides that select a workload.
pub(crate) fn overrides<'a>(
    mesh: &'a Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> Vec<&'a MtlsOverride> {
    let settings = mesh.settings().into_iter();
    let all = settings.flat_map(|entry| &entry.object.spec.mtls.overrides);
    let mut found = Vec::from_iter(all.filter(|candidate| {
        (candidate.all_namespaces || candidate.namespace == workload.namespace)
            && (candidate.match_labels.is_empty() || selects(&candidate.match_labels, labels))
    }));
    // The first wins a tie.
    found.sort_by_key(|candidate| candidate.all_namespaces);
    found
}

/// Returns the mTLS mode. A policy that requires mTLS beats port overrides, which beat workload
/// overrides, which beat namespace overrides. Ties go to the first.
pub(crate) fn mtls_mode(
    mesh: &Mesh,
    workload: &Name,
    overrides: &[&MtlsOverride],
    port: Option<u16>,
) -> MtlsMode {
    if mesh.mtls_policy(workload, port).is_some() {
        return MtlsMode::Strict;
    }
    let applies = |candidate: &&MtlsOverride| {
        candidate.ports.is_empty() || port.is_some_and(|port| candidate.ports.contains(&port))
    };
    let specificity = |candidate: &MtlsOverride| {
        (
            !candidate.ports.is_empty(),
            !candidate.match_labels.is_empty(),
        )
    };
    let applicable = overrides.iter().copied().filter(applies);
    let best = applicable.min_by_key(|candidate| Reverse(specificity(candidate)));
    let mesh_default = || {
        mesh.settings()
            .and_then(|entry| entry.object.spec.mtls.mode)
            .unwrap_or_default()
    };
    best.map_or_else(mesh_default, |candidate| candidate.mode)
}

/// Returns the mTLS mode of a workload's port, or `None` if the workload has no sidecar.
pub fn mtls_at(mesh: &Mesh, workload: &Name, port: u16) -> Option<MtlsMode> {
    let sidecar = mesh.instance(workload)?.mesh();
    matches!(sidecar, MeshMode::Native | MeshMode::Envoy)
        .then(|| configured_mtls(mesh, workload, port))
}

/// Returns the mTLS mode that a sidecar of a workload would have on a port.
pub fn configured_mtls(mesh: &Mesh, workload: &Name, port: u16) -> MtlsMode {
    let overrides = overrides(mesh, workload, &mesh.merged_labels(workload));
    mtls_mode(mesh, workload, &overrides, Some(port))
}

/// Returns the domain of the identities in `l5d-client-id`, if the workload's proxy sets it.
pub(crate) fn linkerd_domain<'a>(mesh: &'a Mesh, workload: &Name) -> Option<&'a str> {
    mesh.instance(workload)?.linkerd_domain.as_deref()
}

/// Returns the query parameters whose values an access log shows, or `None` at a feature level
/// that has no such list.
pub(crate) fn logged_parameters(mesh: &Mesh) -> Option<&[String]> {
    if mesh.level() < LOGGED_PARAMETERS_LEVEL {
        return None;
    }
    let settings = mesh.settings();
    Some(settings.map_or(&[], |it| it.object.spec.tap.query_parameters.as_slice()))
}

/// Returns how an access log shows a request header.
pub(crate) fn logged_header(name: &str) -> LoggedHeader {
    LoggedHeader {
        name: name.to_ascii_lowercase(),
        field: header_field(name),
        is_hidden: is_credential(name),
    }
}

/// Returns the inbound access log format from the workload's spec, else its pod, else the mesh
/// settings.
pub(crate) fn access_log(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> AccessLog {
    let configured = mesh.workload(workload).and_then(|spec| spec.access_log);
    let from_pod = || {
        let instance = mesh.instance(workload)?;
        instance.access_log.map(|_| instance.access_log())
    };
    let mesh_default = || {
        let settings = &mesh.settings()?.object.spec.access_log;
        let applicable = settings.overrides.iter().filter(|candidate| {
            candidate.namespace == workload.namespace
                && (candidate.match_labels.is_empty() || selects(&candidate.match_labels, labels))
        });
        // An override with labels beats one without. Ties go to the first.
        let best = applicable.min_by_key(|candidate| candidate.match_labels.is_empty());
        Some(best.map_or(settings.format, |candidate| candidate.format))
    };
    let format = configured.or_else(from_pod).or_else(mesh_default);
    format.unwrap_or(AccessLog::None)
}
