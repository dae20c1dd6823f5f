//! Compares the policies that each workload enforces on its ports.
//!
//! For example, a `JWTPolicy` targets the Service `api`, whose selector switches from blue to
//! green. Blue keeps running, and now serves any client that calls its address. That is reported,
//! unless blue has a copy of the policy or is closed to everyone.

use std::collections::BTreeSet;

use super::comparison::Comparison;
use super::coverage::{Coverage, loses_requests};
use crate::change::Change;
use controller_capabilities::servers::{Server, equivalence};
use controller_model::kinds::MtlsMode;
use controller_model::mesh::settings_name;
use controller_model::policies::hops::ServicePortName;
use controller_model::policies::policy_attachment::target_key;
use controller_model::policies::protective::POLICY_KINDS;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{Kind, Mesh, MeshMode, Name, ObjectKey};
use controller_xds::mtls_at;

/// Stands for the ports that no Service, policy or workload names.
const OTHER_PORTS: u16 = 0;
/// The steps that take as long as evaluating one policy for a port.
const POLICY_STEPS: usize = 20;

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let meshes @ [before, after] = comparison.change.meshes();
    compare_mtls(comparison);
    let mut replica_sets = BTreeSet::new();
    for workload in servers_to_compare(comparison.change) {
        if !before.has_server_policies(&workload.namespace) || !can_enforce(before, workload) {
            continue;
        }
        if after.instance(workload).is_none() && after.workload(workload).is_none() {
            compare_stopped_host(comparison, workload);
            continue;
        }

        // Replicas lose the same, unless EndpointSlices list them.
        let ports = protected_ports(before, workload);
        let traits = meshes.map(|mesh| {
            let listed = mesh.slice_ports(workload).len();
            (
                mesh.merged_labels(workload),
                mesh.declared_ports(workload),
                listed,
                can_enforce(mesh, workload),
            )
        });
        if replica_sets.insert((workload.namespace.clone(), traits, ports.clone())) {
            for port in ports {
                compare_port(comparison, workload, port);
            }
        }
        if comparison.is_exhausted() {
            return;
        }
    }
    compare_sidecars(comparison);
}

/// Returns the affected servers. What one policy takes from another is a displacement or a bypass.
fn servers_to_compare<'a>(change: &'a Change<'_>) -> impl Iterator<Item = &'a Name> {
    let affected = &change.affected;
    let moves_traffic = !affected.workloads.is_empty()
        || affected
            .objects
            .iter()
            .any(|key| !POLICY_KINDS.contains(&key.kind()));
    affected.servers.iter().filter(move |_| moves_traffic)
}

/// Returns whether a workload has a sidecar, or is a host whose sidecar may start again.
fn can_enforce(mesh: &Mesh, workload: &Name) -> bool {
    match mesh.instance(workload) {
        Some(instance) => instance.mesh() != MeshMode::None,
        None => mesh.workload(workload).is_some(),
    }
}

/// Records the policies that select a stopped host by its deleted `Workload`. The host may start
/// again, and join a Service by the labels that it reports itself.
fn compare_stopped_host(comparison: &mut Comparison<'_>, workload: &Name) {
    let [before, after] = comparison.change.meshes();
    if before.workload(workload).is_none() || !before.plaintext_addresses(workload).is_empty() {
        return;
    }
    for policy in before.specific_policies_of(workload).candidates {
        let Some(selection) = policy.selection().filter(|_| !policy.is_audit()) else {
            continue;
        };
        let remedy = match selection.selector {
            Some(selector) if selector.matches(&before.merged_labels(workload)) => {
                "the sidecar the labels of the policy's `selector`"
            }
            None if before.listed_ports(selection, workload)
                != after.listed_ports(selection, workload) =>
            {
                "the sidecar's ports the names in the policy's `ports`"
            }
            _ => continue,
        };
        let text = format!(
            "no longer protects workload {workload} if its sidecar starts again; give {remedy}, unless the host is gone"
        );
        comparison.record(&policy.key(), text);
    }
}

/// Returns the ports that a workload serves and on which it may have a policy.
fn protected_ports(mesh: &Mesh, workload: &Name) -> BTreeSet<u16> {
    let mappings = mesh.port_mappings(workload).into_iter();
    let mut ports = BTreeSet::from_iter(mappings.map(|(_, target)| target));
    if let Some(instance) = mesh.instance(workload) {
        ports.retain(|port| instance.health_of(*port).is_some());
        ports.extend(
            instance
                .ports
                .iter()
                .filter_map(|declared| u16::try_from(declared.port).ok()),
        );
    }
    // A sidecar also leads to the ports that it has not registered.
    for policy in mesh.server_policies_among(mesh.specific_policies_selecting(workload)) {
        ports.extend(mesh.listed_ports(policy.selection().unwrap_or_default(), workload));
    }
    ports.insert(OTHER_PORTS);
    ports
}

fn compare_port(comparison: &mut Comparison<'_>, workload: &Name, port: u16) {
    let meshes @ [before, after] = comparison.change.meshes();
    let [old, new] = meshes.map(|mesh| Server::new(mesh, workload, port));
    comparison.spend(old.policies().chain(new.policies()).count() * POLICY_STEPS);
    if !can_enforce(after, workload) {
        for policy in old.policies().filter(|policy| !policy.allows_everything()) {
            let text = format!(
                "no longer protects workload {workload} once it runs without a proxy; keep it in the mesh, or delete the policy"
            );
            comparison.record(&policy.key(), text);
        }
        return;
    }
    if equivalence::admits_nothing(after, &new) {
        return;
    }

    for policy in old.policies() {
        let remains = new.enforces(policy);
        let has_edited_route = policy.route_target().is_some_and(|target| {
            comparison
                .objects
                .contains(&target_key(policy.name, target))
        });
        if (remains && !has_edited_route) || !comparison.is_watched(&policy.key()) {
            continue;
        }
        // A fallback is meant to yield, and nothing admits more than an unconditional rule does.
        let has_yielded = after.selects_port(policy, workload, port)
            && new.policies().any(|other| other.replaces(policy));
        let only_rejects_more = policy.is_allow() && equivalence::stays_closed(after, &old, &new);
        if has_yielded || only_rejects_more || policy.allows_everything() {
            continue;
        }

        let peers = new.policies().filter(|other| other.kind() == policy.kind());
        let peers = Vec::from_iter(peers.map(|other| Coverage::new(after, other)));
        if loses_requests(comparison, &Coverage::new(before, policy), &peers) {
            comparison.record(
                &policy.key(),
                describe_loss(policy, workload, port, remains),
            );
        }
    }
}

/// `remains` is whether the policy still covers other requests to the port.
fn describe_loss(policy: &ServerPolicy<'_>, workload: &Name, port: u16, remains: bool) -> String {
    let server = match port {
        OTHER_PORTS => format!("workload {workload}"),
        port => format!("port {port} of workload {workload}"),
    };
    if remains {
        return format!(
            "no longer covers some requests to {server}; check the matches of its route"
        );
    }
    let remedy = match policy.selection() {
        Some(selection) if !selection.ports.is_empty() => {
            "check its labels and the names of its ports"
        }
        Some(selection) if selection.selector.is_some() => {
            "check the labels and the policy's `selector`"
        }
        _ => "stop the workload, or use the policy's `selector`",
    };
    format!("no longer protects {server}; {remedy}")
}

/// Records the policies whose Services get their first endpoint without a sidecar.
fn compare_sidecars(comparison: &mut Comparison<'_>) {
    let [before, after] = comparison.change.meshes();
    let mut services = BTreeSet::from_iter(comparison.changed(Kind::Service));
    for workload in &comparison.change.affected.workloads {
        services.extend(after.services_of(workload));
    }
    let is_open = |mesh: &Mesh, (service, port): &ServicePortName| {
        let mut endpoints = mesh.endpoints(service, *port).into_iter();
        endpoints.any(|endpoint| endpoint.mesh == MeshMode::None)
    };
    let nearby = services
        .iter()
        .flat_map(|service| after.specific_policies_at(service));
    let keys = BTreeSet::from_iter(nearby.map(|policy| policy.key()));
    for policy in after.server_policies_among(&keys) {
        if policy.is_audit() {
            continue;
        }
        let opened = after.services_under(&policy).into_iter().find(|port| {
            services.contains(&port.0) && is_open(after, port) && !is_open(before, port)
        });
        if let Some((service, _)) = opened {
            let text = format!(
                "is not enforced by the new workloads of Service {service}, which have no sidecar; add them to the mesh"
            );
            comparison.record(&policy.key(), text);
        }
    }
}

/// Records a workload whose new labels select another mTLS mode.
fn compare_mtls(comparison: &mut Comparison<'_>) {
    let (before, after) = (comparison.before, comparison.after);
    let Some(settings) = before.settings().filter(|it| after.settings() == Some(*it)) else {
        return;
    };
    let overrides = settings.object.spec.mtls.overrides.iter();
    let ports = overrides.flat_map(|it| &it.ports).copied();
    let ports: BTreeSet<u16> = ports.chain([OTHER_PORTS]).collect();
    let is_opened = |workload: &&Name| {
        ports.iter().any(|port| {
            mtls_at(before, workload, *port) == Some(MtlsMode::Strict)
                && before.mtls_policy(workload, Some(*port)).is_none()
                && mtls_at(after, workload, *port) == Some(MtlsMode::Permissive)
        })
    };
    if let Some(workload) = comparison.change.affected.workloads.iter().find(is_opened) {
        let text = format!(
            "no longer requires mTLS of the clients of workload {workload}; check its labels and `spec.mtls.overrides`"
        );
        comparison.record(&ObjectKey::new(Kind::MeshSettings, settings_name()), text);
    }
}
