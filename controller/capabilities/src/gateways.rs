//! Detection of the objects that only gateways use, and of those that no gateway serves.

pub(super) mod overlaps;

use controller_model::policies::policy_attachment::target_key;
use controller_model::{AnyObject, Kind, Mesh, Name};

/// Returns whether no sidecar or proxyless gRPC app receives an object. A gateway is always a
/// native proxy, which supports every feature.
pub(super) fn is_only_for_gateways(mesh: &Mesh, object: &AnyObject) -> bool {
    if let Some(route) = object.route() {
        let mut parents = route.parents().iter();
        return parents.all(|parent| parent.kind.has_listeners());
    }
    let target = match object {
        AnyObject::AuthorizationPolicy(policy) => policy.spec.target_ref.as_ref(),
        AnyObject::BackendTlsPolicy(policy) => {
            return !policy.spec.target_refs.iter().any(|it| it.is_external());
        }
        _ => object.attached_target(),
    };
    target.is_some_and(|target| {
        let key = target_key(&name_of(object), target);
        key.kind() == Kind::Gateway
            || (!mesh.parents_of(&key).is_empty() && !mesh.has_service_parent(&key))
    })
}

/// Returns the field path and a warning for a Gateway that Maille does not serve, or for a route's
/// parent that is no Gateway of Maille's.
pub(super) fn unserved(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    if let AnyObject::Gateway(gateway) = object {
        let class = &gateway.spec.gateway_class_name;
        return (!mesh.is_our_class(class)).then(|| {
            let text = format!(
                "has no effect: the class `{class}` does not belong to Maille; use `maille`, or apply its GatewayClass"
            );
            ("spec.gatewayClassName".to_owned(), text)
        });
    }
    let mut parents = object.route()?.parents().iter().enumerate();
    parents.find_map(|(index, parent)| {
        let owner = parent.gateway(&name_of(object))?;
        let entry = mesh.gateway_of(&owner);
        let entry = entry.and_then(|name| mesh.gateways().get(&name));
        let is_ours = entry.is_some_and(|it| mesh.is_our_class(&it.object.spec.gateway_class_name));
        (!is_ours).then(|| {
            let text = format!("has no effect: {owner} does not exist, or is not Maille's");
            (format!("spec.parentRefs[{index}]"), text)
        })
    })
}

/// Returns whether a workload is a proxy of a Gateway.
pub(super) fn serves(mesh: &Mesh, workload: &Name, gateway: &Name) -> bool {
    let account = || format!("/sa/{}", xds_api::gateway::service_account(&gateway.name));
    let instance = mesh.instance(workload);
    gateway.namespace == workload.namespace
        && instance.is_some_and(|instance| instance.identity.ends_with(&account()))
}

pub(super) fn name_of(object: &AnyObject) -> Name {
    let metadata = object.metadata();
    Name::new(&*metadata.namespace, &*metadata.name)
}
