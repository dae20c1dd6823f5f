//! The workloads that an enforcement gap affects.

use std::collections::BTreeSet;

use crate::auth::routes::routed_authorizer;
use crate::gateways::name_of;
use controller_model::kinds::authorization_policy::AuthorizationRule;
use controller_model::kinds::external_service::EgressMode;
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use controller_model::kinds::policy_target::{PolicyTarget, TargetKind};
use controller_model::policies::egress::ExternalTarget;
use controller_model::{AnyObject, Kind, Mesh, Name, ObjectKey, Protocol, in_namespace};

/// Returns whether a workload enforces a policy on its inbound traffic.
pub(crate) fn is_server(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    if let AnyObject::AuthorizationPolicy(policy) = object
        && policy.spec.is_mesh_wide()
    {
        return mesh.is_under_mesh_wide(&policy.spec, workload);
    }
    if object.metadata().namespace != workload.namespace {
        return false;
    }
    if !extended_ports(mesh, object, workload).is_empty() {
        return true;
    }
    let is_targeted = |target: &PolicyTarget| {
        !mesh
            .enforcing_ports(&name_of(object), target, workload)
            .is_empty()
    };
    if let Some(selection) = object.selection() {
        return mesh.covers_workload(selection, workload);
    }
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return object.server_target().is_some_and(is_targeted);
    };
    let target = policy.spec.target_ref.as_ref();
    target.is_none_or(|it| it.kind == TargetKind::Service && is_targeted(it))
}

/// Returns whether a workload enforces an `ExternalAuthPolicy`, and another with a different check.
pub(super) fn has_different_checks(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    let AnyObject::ExternalAuthPolicy(policy) = object else {
        return false;
    };
    let mut others = in_namespace(mesh.external_auth_policies(), &workload.namespace);
    is_server(mesh, object, workload)
        && others.any(|(_, other)| {
            let any = || AnyObject::ExternalAuthPolicy(other.object.clone().into());
            !other.object.spec.has_same_check(&policy.spec)
                && (object.selection().is_some() || any().selection().is_some())
                && !has_separate_ports(mesh, [object, &any()], workload)
                && is_server(mesh, &any(), workload)
        })
}

/// Returns whether a workload enforces a policy, and Envoy cannot follow its authorizer's routes.
pub(super) fn has_unfollowed_routes(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    let AnyObject::ExternalAuthPolicy(policy) = object else {
        return false;
    };
    let mut authorizers = policy.spec.backend_ref.iter();
    authorizers.any(|it| routed_authorizer(mesh, &name_of(object), it).is_none())
        && is_server(mesh, object, workload)
}

/// Returns whether two policies cover only some ports of a workload, and none in common.
fn has_separate_ports(mesh: &Mesh, objects: [&AnyObject; 2], workload: &Name) -> bool {
    let [first, second] = objects.map(|it| covered_ports(mesh, it, it.server_target(), workload));
    first.zip(second).is_some_and(|(a, b)| a.is_disjoint(&b))
}

/// Returns the ports of a server that a policy covers, or `None` if it may cover all.
fn covered_ports(
    mesh: &Mesh,
    object: &AnyObject,
    target: Option<&PolicyTarget>,
    workload: &Name,
) -> Option<BTreeSet<u16>> {
    let own = match target {
        Some(target) => mesh.enforcing_ports(&name_of(object), target, workload),
        None => mesh.listed_ports(
            object.selection().filter(|it| !it.ports.is_empty())?,
            workload,
        ),
    };
    Some(&own | &extended_ports(mesh, object, workload))
}

/// Returns the ports of a workload to which routes extend a policy.
fn extended_ports(mesh: &Mesh, object: &AnyObject, workload: &Name) -> BTreeSet<u16> {
    let extended = mesh.specific_policies_of(workload).extended;
    extended.of(object.kind(), &name_of(object))
}

/// Returns whether a workload enforces a policy, and a `TCPRoute` leads to one of its Services.
pub(super) fn is_behind_tcp_route(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    if mesh.tcp_routes().is_empty() || !is_server(mesh, object, workload) {
        return false;
    }
    let services = mesh.services_selecting(&workload.namespace, &mesh.merged_labels(workload));
    mesh.tcp_routes().keys().any(|name| {
        let backends = mesh.backends_of(&ObjectKey::new(Kind::TcpRoute, name.clone()));
        let mut backends = backends.iter().map(|(_, _, backend)| backend.service(name));
        backends.any(|it| services.contains(&&it))
    })
}

/// Returns whether a rule with networks covers a port of the workload that a Service declares as
/// something other than HTTP.
pub(super) fn checks_networks_on_opaque_port(
    mesh: &Mesh,
    object: &AnyObject,
    workload: &Name,
) -> bool {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return false;
    };
    if policy.spec.audit || !is_server(mesh, object, workload) {
        return false;
    }
    let covers = |rule: &AuthorizationRule, port: u16| {
        let (mut from, mut to) = (rule.from.iter(), rule.to.iter());
        from.any(|it| !it.networks.is_empty() || !it.not_networks.is_empty())
            && (rule.to.is_empty() || to.any(|it| it.includes_port(Some(port))))
    };
    let target = policy.spec.target_ref.as_ref();
    let targeted = covered_ports(mesh, object, target, workload);
    let services = mesh.services_selecting(&workload.namespace, &mesh.merged_labels(workload));
    let services = services.into_iter().filter_map(|name| mesh.service(name));
    services
        .flat_map(|service| &service.ports)
        .filter(|port| port.app_protocol.is_some_and(|it| !it.is_http()))
        .filter_map(|port| mesh.target_port(workload, port))
        .filter(|port| targeted.as_ref().is_none_or(|ports| ports.contains(port)))
        .any(|port| policy.spec.rules.iter().any(|rule| covers(rule, port)))
}

/// Returns the listed destinations of a workload whose other egress is denied: those of an
/// `ExternalService`, or all for `MeshSettings`.
pub(super) fn denied_targets<'a>(
    mesh: &'a Mesh,
    object: &AnyObject,
    workload: &Name,
) -> impl Iterator<Item = ExternalTarget<'a>> {
    let is_denied = mesh.egress_mode(&workload.namespace) == EgressMode::Deny;
    let (name, is_settings) = (name_of(object), object.kind() == Kind::MeshSettings);
    let targets = mesh.external_targets(&workload.namespace).into_iter();
    targets.filter(move |target| is_denied && (is_settings || *target.name == name))
}

/// Returns whether an `ExternalService` applies to a workload.
pub(super) fn is_external_client(_: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    [&workload.namespace, SETTINGS_NAMESPACE].contains(&object.metadata().namespace.as_str())
}

/// Returns the destinations of a workload to which a `BackendTLSPolicy` applies.
pub(super) fn tls_targets<'a>(
    mesh: &'a Mesh,
    object: &'a AnyObject,
    workload: &Name,
) -> impl Iterator<Item = ExternalTarget<'a>> {
    let targets = mesh.external_targets(&workload.namespace).into_iter();
    targets.filter(move |target| {
        let (policy, ours) = (mesh.tls_policy(*target), object.metadata());
        policy.is_some_and(|it| {
            it.metadata.namespace == ours.namespace && it.metadata.name == ours.name
        })
    })
}

pub(super) fn has_wildcard(target: ExternalTarget<'_>) -> bool {
    target.spec.exact_hosts().count() < target.spec.hosts.len()
}

/// Returns whether a workload enforces a policy, and has a port on which it may speak HTTP/1.
pub(super) fn is_http1_server(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    let mut ports = mesh.instance(workload).into_iter().flat_map(|it| &it.ports);
    ports.any(|it| matches!(it.protocol(), Protocol::Detect | Protocol::Http1))
        && is_server(mesh, object, workload)
}
