//! The status and table cells of Gateways and the kinds that configure them.

use serde_json::{Value, json};

use super::{ObjectView, routes::condition_json};
use controller_model::gateway::{ResolvedGateway, Resolver, class_conditions};
use controller_model::kinds::gateway::GATEWAY_GROUP;
use controller_model::references::conditions::Condition;
use controller_model::{Kind, Mesh, Name, ObjectKey};

pub(super) fn gateway_view(gateways: &mut Resolver<'_>, name: &Name) -> Option<ObjectView> {
    let (mesh, key) = (gateways.mesh(), ObjectKey::new(Kind::Gateway, name.clone()));
    let entry = mesh.gateways().get(name)?;
    let resolved = gateways.gateway(name);
    let conditions = resolved.as_ref().map(|it| it.conditions.as_slice());
    let mut view = owner_view(mesh, &key, resolved.as_deref(), conditions)?;
    let class = entry.object.spec.gateway_class_name.clone();
    view.cells.insert(0, ("class", class));
    if let Some(gateway) = resolved {
        view.status["attachedListenerSets"] = gateway.attached_listener_sets().into();
        view.status["serviceAccount"] = xds_api::gateway::service_account(&name.name).into();
    }
    Some(view)
}

pub(super) fn listener_set_view(gateways: &mut Resolver<'_>, name: &Name) -> Option<ObjectView> {
    let mesh = gateways.mesh();
    let key = ObjectKey::new(Kind::ListenerSet, name.clone());
    let parent = mesh.listener_sets().get(name)?.object.spec.gateway(name);
    let resolved = gateways.gateway_of(&key);
    let mut sets = resolved.iter().flat_map(|gateway| &gateway.listener_sets);
    let set = sets.find(|set| set.name == *name);
    let conditions = set.map(|set| set.conditions.as_slice());
    let mut view = owner_view(mesh, &key, resolved.as_deref(), conditions)?;
    view.cells.insert(0, ("gateway", parent.to_string()));
    Some(view)
}

/// Builds what the views of a Gateway and of a ListenerSet share.
fn owner_view(
    mesh: &Mesh,
    owner: &ObjectKey,
    gateway: Option<&ResolvedGateway>,
    conditions: Option<&[Condition]>,
) -> Option<ObjectView> {
    let changed_at = mesh.stored(owner)?.changed_at;
    let message = "there is no Gateway of a class that belongs to Maille".to_owned();
    let pending = [Condition::failed("Accepted", "Pending", message)];
    let conditions = conditions.unwrap_or(&pending);
    let listeners = gateway.map(|it| it.listeners_of(owner)).unwrap_or_default();
    let routes = mesh.routes_of_parent(owner);
    let statuses = listeners.iter().map(|listener| {
        let attached = routes.iter().filter(|it| listener.has_route(mesh, it));
        let kinds = listener.supported_kinds.iter();
        let kinds = kinds.map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind.name()}));
        json!({
            "name": listener.name,
            "supportedKinds": kinds.collect::<Vec<_>>(),
            "attachedRoutes": attached.count(),
            "conditions": conditions_json(&listener.conditions, changed_at),
        })
    });
    let status = json!({
        "conditions": conditions_json(conditions, changed_at),
        "listeners": statuses.collect::<Vec<_>>(),
    });
    let written = mesh.written_listeners(owner).iter();
    let ports = written.map(|listener| format!("{}/{}", listener.port, listener.protocol));
    let mut ports: Vec<String> = ports.collect();
    let served = listeners.iter().filter(|it| it.is_served).count();
    let served = format!("{served}/{}", ports.len());
    ports.dedup();
    let has_listener = |route: &ObjectKey| listeners.iter().any(|it| it.has_route(mesh, route));
    let attached = routes.iter().filter(|route| has_listener(route)).count();
    Some(ObjectView {
        cells: vec![
            ("ports", ports.join(",")),
            ("listeners", served),
            ("routes", attached.to_string()),
            ("status", summary(conditions)),
        ],
        wide: Vec::new(),
        status,
    })
}

fn conditions_json(conditions: &[Condition], changed_at: u64) -> Value {
    let conditions = conditions.iter();
    conditions
        .map(|it| condition_json(it, changed_at))
        .collect()
}

/// Returns the first reason that is not the normal one, or else `Accepted`.
fn summary(conditions: &[Condition]) -> String {
    let unusual = conditions.iter().find(|it| it.reason != it.kind);
    let unusual = unusual.filter(|it| it.reason != "ConfigurationChanged");
    unusual.map_or("Accepted", |it| it.reason).to_owned()
}

pub(super) fn class_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.gateway_classes().get(name)?;
    let conditions = class_conditions(mesh, &name.name);
    let status = conditions.as_deref().map(summary);
    let conditions = conditions_json(&conditions.unwrap_or_default(), entry.changed_at);
    Some(ObjectView {
        cells: vec![
            ("controller", entry.object.spec.controller_name.clone()),
            ("status", status.unwrap_or_default()),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": conditions }),
    })
}

pub(super) fn parameters_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let spec = &mesh.gateway_parameters().get(name)?.object.spec;
    let proxy_protocol = if spec.proxy_protocol { "yes" } else { "no" };
    Some(cells_only(vec![
        ("trusted hops", spec.trusted_hops.to_string()),
        ("proxy protocol", proxy_protocol.to_owned()),
        ("max connections", spec.max_connections().to_string()),
        ("replicas", spec.min_replicas().to_string()),
    ]))
}

pub(super) fn grant_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let spec = &mesh.reference_grants().get(name)?.object.spec;
    let from = spec.from.iter();
    let from = from.map(|from| format!("{} in {}", from.kind, from.namespace));
    let to = spec.to.iter();
    let to = to.map(|to| format!("{}/{}", to.kind, to.name.as_deref().unwrap_or("*")));
    Some(cells_only(vec![
        ("from", from.collect::<Vec<_>>().join(",")),
        ("to", to.collect::<Vec<_>>().join(",")),
    ]))
}

pub(super) fn namespace_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let labels = mesh.namespaces().get(name)?.object.metadata.labels.iter();
    let pairs: Vec<String> = labels.map(|(key, it)| format!("{key}={it}")).collect();
    Some(cells_only(vec![("labels", pairs.join(","))]))
}

fn cells_only(cells: Vec<(&'static str, String)>) -> ObjectView {
    ObjectView {
        cells,
        ..ObjectView::default()
    }
}
