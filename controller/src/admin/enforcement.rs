//! Reports the objects that connected proxies cannot enforce, and their faults, for `maille check`.

use std::collections::BTreeSet;

use tonic::Response;
use tonic::metadata::MetadataValue;
use xds_api::maille::v1 as api;
use xds_api::node::ENFORCEMENT_HEADER;
use xds_api::port_set::PortSet;

use super::hosts::Hosts;
use super::usage::RecentCalls;
use super::{Principal, finalization, view};
use controller_capabilities::{LimitedProxies, can_have_gaps, may_have_gaps, unaccepted_bundle};
use controller_core::identity::now;
use controller_k8s::ExcludedNamespaces;
use controller_model::kinds::mesh_settings::DefaultAuthorization;
use controller_model::{AnyObject, Instance, Kind, Mesh, MeshMode, Name, ObjectKey, State};
use controller_review::{Code, Severity, standing};
use controller_xds::{allow_policies, served_gateway};

/// The limit on the gaps, on the faults and on the bypasses in one response.
const MAX_LISTED: usize = 100;

/// Wraps a response whose warnings cover the enforcement gaps of a change.
pub(super) fn checked_response<T>(message: T) -> Response<T> {
    let mut response = Response::new(message);
    let value = MetadataValue::from_static("true");
    response.metadata_mut().insert(ENFORCEMENT_HEADER, value);
    response
}

/// Lists the gaps in the proxies, and the faults of the objects, of the visible namespaces. A
/// message names an object of another namespace only if `viewer` may view it.
pub(super) fn list(
    state: &State,
    streams: api::ProxiesResponse,
    excluded: &ExcludedNamespaces,
    calls: &RecentCalls,
    viewer: &Principal,
    is_visible: &dyn Fn(&str) -> bool,
) -> api::EnforcementGapsResponse {
    let mesh = state.mesh();
    let proxies = LimitedProxies::new(&streams.proxies);
    let visible = proxies.filter(|workload| is_visible(&workload.namespace));
    let is_staged = |workload: &Name| mesh.rollout().is_some_and(|it| it.includes(workload));
    let mut gaps = find_gaps(
        mesh,
        &visible.filter(|workload| !is_staged(workload)),
        viewer,
    );
    if let Some(rollout) = mesh.rollout() {
        gaps.extend(find_gaps(
            rollout.mesh(),
            &visible.filter(is_staged),
            viewer,
        ));
    }
    let hosts = Hosts::new(mesh, &streams.proxies, is_visible);
    // A host that redirects its egress may have told only a silent controller.
    if streams.silent_controllers.is_empty() {
        gaps.extend(hosts.egress_gap());
        gaps.extend(hosts.gateway_gaps());
    }
    gaps.sort_by_key(|gap| !gap.denies);
    gaps.truncate(MAX_LISTED);
    let excluded = excluded.without_proxies(mesh);
    let mut faults = view::object_faults(mesh, |key| {
        let namespace = &key.name.namespace;
        let is_foreign = excluded.contains(namespace) && calls.is_unused_route(mesh, key);
        key.kind().is_cluster_scoped() || (is_visible(namespace) && !is_foreign)
    });
    let (mut bypasses, others) = policy_findings(mesh, viewer, is_visible);
    bypasses.messages.splice(..0, hosts.bypass());
    bypasses.messages.truncate(MAX_LISTED);
    let mut changes = finalization::list(mesh, is_visible);
    hosts.add_changes(&mut changes);
    faults.extend(others.into_iter().chain(bundle_faults(state)));
    faults.sort_by_key(|fault| !fault.fails_traffic);
    faults.truncate(MAX_LISTED);
    api::EnforcementGapsResponse {
        gaps,
        faults,
        bypasses: Some(bypasses),
        finalization: Some(changes),
        open_hosts: Some(open_hosts(mesh, is_visible)),
        silent_controllers: streams.silent_controllers,
    }
}

/// Lists the hosts whose sidecar leads any meshed client to ports that their firewall may close.
fn open_hosts(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> api::OpenHosts {
    let is_open = |host: &&Instance| {
        let is_reachable = host.ip_addresses().any(|it| !it.is_loopback());
        // Envoy serves only the registered ports, and a gateway has no application.
        !host.is_pod()
            && host.mesh() == MeshMode::Native
            && is_reachable
            && is_visible(&host.name.namespace)
            && served_gateway(mesh, &host.name.namespace, &host.identity).is_none()
            && mesh.closed_on_mesh_port(host) != PortSet::all()
            && needs_mesh_port(mesh, host)
            && allow_policies(mesh, &host.name, None).is_empty()
    };
    let settings = mesh
        .settings()
        .and_then(|it| it.object.spec.default_authorization);
    let all = mesh.instances().values().map(|entry| &entry.instance);
    let open = all
        .filter(|_| settings != Some(DefaultAuthorization::Deny))
        .filter(is_open);
    api::OpenHosts {
        names: open
            .take(MAX_LISTED)
            .map(|it| it.name.to_string())
            .collect(),
    }
}

/// Returns whether some clients dial a host's mesh port, so that its firewall must allow that port.
fn needs_mesh_port(mesh: &Mesh, host: &Instance) -> bool {
    let closed = mesh.closed_on_mesh_port(host);
    let mut ports = host
        .ports
        .iter()
        .filter_map(|it| u16::try_from(it.port).ok());
    let is_exported = |service: &Name| mesh.exported_spec(service).is_some();
    ports.any(|port| !closed.contains(port)) || mesh.services_of(&host.name).iter().any(is_exported)
}

/// Lists the Peerings whose roots applications may trust for every identity.
fn bundle_faults(state: &State) -> impl Iterator<Item = api::ObjectFault> {
    state.mesh().peerings().keys().filter_map(move |name| {
        let key = ObjectKey::new(Kind::Peering, name.clone());
        let (_, message) = unaccepted_bundle(state, &state.mesh().parsed(&key)?, now())?;
        Some(api::ObjectFault {
            object: key.to_string(),
            fails_traffic: false,
            message,
        })
    })
}

/// Lists the findings that let requests past a policy, and all others as faults of their objects.
fn policy_findings(
    mesh: &Mesh,
    viewer: &Principal,
    is_visible: &dyn Fn(&str) -> bool,
) -> (api::PolicyBypasses, Vec<api::ObjectFault>) {
    let mut messages = BTreeSet::new();
    let mut faults = Vec::new();
    for finding in standing(mesh, is_visible, &|namespace| viewer.can_view(namespace)) {
        let fails = finding.severity == Severity::Failure;
        if fails && finding.code != Code::Closed {
            messages.insert(finding.text);
        } else {
            faults.push(api::ObjectFault {
                object: finding.object.to_string(),
                fails_traffic: fails,
                message: finding.text,
            });
        }
    }
    let messages = messages.into_iter().take(MAX_LISTED).collect();
    (api::PolicyBypasses { messages }, faults)
}

fn find_gaps(
    mesh: &Mesh,
    proxies: &LimitedProxies,
    viewer: &Principal,
) -> Vec<api::EnforcementGap> {
    if proxies.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (key, object) in candidates(mesh) {
        let name = if key.kind().is_cluster_scoped() || viewer.can_view(&key.name.namespace) {
            key.to_string()
        } else {
            format!("{} in another namespace", key.kind().name())
        };
        found.extend(
            proxies
                .gaps(mesh, &object)
                .iter()
                .map(|gap| api::EnforcementGap {
                    object: name.clone(),
                    denies: gap.denies(),
                    message: gap.message(),
                }),
        );
    }
    found
}

/// Returns the objects that some kind of client cannot enforce.
fn candidates(mesh: &Mesh) -> Vec<(ObjectKey, AnyObject)> {
    let kinds = Kind::ALL
        .into_iter()
        .filter(|kind| may_have_gaps(mesh, *kind));
    let keys = kinds.flat_map(|kind| {
        let names = mesh.list_stored(kind).into_iter();
        names.map(move |(name, _)| ObjectKey::new(kind, name.clone()))
    });
    let objects = keys.filter_map(|key| {
        let object = mesh.parsed(&key).filter(can_have_gaps)?;
        Some((key, object))
    });
    objects.collect()
}
