//! Detection of policies that miss the workloads or the tokens that they are meant for.

use std::collections::BTreeSet;

use super::gaps::is_server;
use super::gateways::{name_of, serves};
use super::jwt;
use controller_model::kinds::rate_limit_policy::RateLimitKey;
use controller_model::{AnyObject, Kind, Mesh, MeshMode, Name, ObjectKey, Protocol, in_namespace};

/// Returns the workloads on whose inbound traffic a policy is to be enforced, or `None` if it is
/// another object, or a policy for a whole namespace or for gateways.
fn servers(mesh: &Mesh, object: &AnyObject) -> Option<BTreeSet<Name>> {
    let name = name_of(object);
    if let Some(selection) = object.selection().filter(|it| !it.is_everything()) {
        let selected = mesh.covered_workloads(&name.namespace, selection);
        return Some(selected.into_iter().collect());
    }
    let target = match object {
        AnyObject::AuthorizationPolicy(policy) => policy.spec.target_ref.as_ref()?,
        _ => object.server_target()?,
    };
    let services = mesh.enforcing_services(&name, target);
    let endpoints = services
        .iter()
        .flat_map(|(it, port)| mesh.endpoints(it, *port));
    (!services.is_empty()).then(|| endpoints.map(|endpoint| endpoint.name).collect())
}

/// Returns whether clients reach a workload without a proxy. They do not reach a stopped host.
pub fn runs_without_proxy(mesh: &Mesh, workload: &Name) -> bool {
    match mesh.instance(mesh.endpoint_workload(workload)) {
        Some(instance) => instance.mesh() == MeshMode::None,
        None => !mesh.plaintext_addresses(workload).is_empty(),
    }
}

/// Returns the field path and a warning if a policy's workloads lack a proxy to enforce it.
pub(super) fn unmeshed_servers(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let mut servers = servers(mesh, object)?;
    servers.retain(|name| runs_without_proxy(mesh, name));
    let (first, count) = (servers.first()?, servers.len());
    let text = format!(
        "{count} of its workloads, such as {first}, have no sidecar, so this policy has no effect on them; add them to the mesh"
    );
    Some(("spec".to_owned(), text))
}

/// Returns the field path and a warning if a selector includes the proxies of a Gateway.
pub(super) fn selected_gateway(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let selected = object
        .selection()?
        .selector
        .and_then(|_| servers(mesh, object))?;
    let mut gateways = in_namespace(mesh.gateways(), &object.metadata().namespace);
    let (gateway, _) =
        gateways.find(|(name, _)| selected.iter().any(|it| serves(mesh, it, name)))?;
    let text = format!(
        "it selects proxies of Gateway {gateway}, but a selector has no effect on their listeners; name the Gateway in `targetRef`"
    );
    Some(("spec.selector".to_owned(), text))
}

/// Returns the field path and a warning if a policy that denies opaque connections selects a
/// workload with a port for them.
pub(super) fn selected_opaque_port(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let denies = matches!(object.kind(), Kind::JwtPolicy | Kind::ExternalAuthPolicy);
    let selection = object.selection().filter(|_| denies)?;
    servers(mesh, object)?.iter().find_map(|workload| {
        let mut ports = opaque_ports(mesh, workload).into_iter();
let port = ports.find(|it| mesh.covers_port(selection, workload, u16::try_from(*it).ok()))?;
        let text = format!(
            "port {port} of {workload} carries no HTTP, so this policy denies all its connections; list only HTTP ports in `ports`"
        );
        Some((selection.path().to_owned(), text))
    })
}

/// Returns the field path and a warning if gateways encrypt the requests that a sidecar should
/// count.
pub(super) fn encrypted_requests(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let target = object
        .server_target()
        .filter(|_| object.kind() == Kind::RateLimitPolicy)?;
    let services = mesh.enforcing_services(&name_of(object), target);
    let mut services = services.iter();
    let (service, port) =
        services.find(|(it, port)| mesh.service_tls_policy(it, *port).is_some())?;
    let text = format!(
        "port {port} of {service} has a BackendTLSPolicy, and a sidecar cannot count requests inside TLS; target the Gateway's route instead"
    );
    Some(("spec.targetRef".to_owned(), text))
}

/// Returns the ports that a workload, its sidecar or one of its Services declares as opaque.
pub fn opaque_ports(mesh: &Mesh, workload: &Name) -> BTreeSet<u32> {
    let registered = mesh.instance(workload).into_iter().flat_map(|it| &it.ports);
    let registered = registered.filter(|it| matches!(it.protocol(), Protocol::Tcp | Protocol::Tls));
    let declared = mesh.workload(workload).into_iter().flat_map(|it| &it.ports);
    let declared = declared.filter(|port| port.app_protocol.is_some_and(|it| !it.is_http()));
    let services = mesh.services_selecting(&workload.namespace, &mesh.merged_labels(workload));
    let services = services.into_iter().filter_map(|name| mesh.service(name));
    let served = services
        .flat_map(|service| &service.ports)
        .filter(|port| port.app_protocol.is_some_and(|it| !it.is_http()))
        .filter_map(|port| mesh.target_port(workload, port));
    let others = declared.map(|it| it.port).chain(served).map(u32::from);
    registered.map(|it| it.port).chain(others).collect()
}

/// Returns the field path and a warning if a policy uses claims that no `JWTPolicy` verifies.
/// `knows_workloads` also compares the workloads of the two.
pub(super) fn unverified_claims(
    mesh: &Mesh,
    object: &AnyObject,
    knows_workloads: bool,
) -> Option<(String, String)> {
    let (path, consequence) = match object {
        AnyObject::RateLimitPolicy(policy) => {
            let mut limits = policy.spec.per_key.iter();
            let index = limits.position(|limit| limit.key == RateLimitKey::Claim)?;
            (format!("spec.perKey[{index}]"), "all share one bucket")
        }
        _ => (jwt::claims(object)?, "none has these claims"),
    };
    let name = name_of(object);
    let gateways = mesh.gateways_targeted_by(&ObjectKey::new(object.kind(), name.clone()));
    let is_at_gateway = !gateways.is_empty()
        && mesh.jwt_policies().keys().any(|policy| {
            let theirs =
                mesh.gateways_targeted_by(&ObjectKey::new(Kind::JwtPolicy, policy.clone()));
            !theirs.is_disjoint(&gateways)
        });
    let servers = servers(mesh, object).filter(|it| knows_workloads && !it.is_empty());
    let verifies_tokens = |server: &Name| {
        let mut policies = mesh.specific_policies_of(server).candidates.into_iter();
        policies.any(|policy| {
            policy.kind() == Kind::JwtPolicy
                && mesh
                    .parsed(&policy.key())
                    .is_some_and(|it| is_server(mesh, &it, server))
        })
    };
    let is_at_server = match &servers {
        Some(servers) => servers.iter().any(verifies_tokens),
        None => {
            gateways.is_empty()
                && mesh
                    .first_in_namespace(Kind::JwtPolicy, &name.namespace)
                    .is_some()
        }
    };
    (!is_at_gateway && !is_at_server).then(|| {
        let text = format!(
            "no JWTPolicy verifies the tokens of these requests, so {consequence}; add one for the same target"
        );
        (path, text)
    })
}

/// Returns the field path and a warning if a rule lists a Service's port, not the workload's.
pub(super) fn service_port(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let services = mesh.enforcing_services(&name_of(object), policy.spec.target_ref.as_ref()?);
    let mut ports = BTreeSet::new();
    for (service, port) in &services {
        ports.extend(
            mesh.endpoints(service, *port)
                .iter()
                .map(|it| (*port, it.port)),
        );
    }
    let is_served = |port: u16| ports.iter().any(|(_, target)| *target == port);
    let mut rules = policy.spec.rules.iter().enumerate();
    rules.find_map(|(index, rule)| {
        let is_listed = |port: &u16| rule.to.iter().any(|to| to.ports.contains(port));
        let (port, target) = ports
            .iter()
            .find(|(port, _)| is_listed(port) && !is_served(*port))?;
        let text = format!(
            "{port} is the Service's port, but rules match the workload's port; use {target}"
        );
        Some((format!("spec.rules[{index}].to"), text))
    })
}
