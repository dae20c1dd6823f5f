//! The status and the table cells of a `Workload`, with the health of its host or pod.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{ObjectView, add_condition, health_name, routes};
use controller_model::references::{self, conditions::Condition};
use controller_model::{Health, Instance, InstancePort, Mesh, MeshMode, Name};

pub(super) fn workload_view(mesh: &Mesh, name: &Name) -> ObjectView {
    let instance = mesh.instance(name);
    let services: Vec<&str> = mesh
        .services_selecting(&name.namespace, &mesh.merged_labels(name))
        .into_iter()
        .map(|service| service.name.as_str())
        .collect();
    let addresses: Vec<String> = match instance {
        Some(instance) => instance.addresses.clone(),
        None => mesh
            .plaintext_addresses(name)
            .iter()
            .map(ToString::to_string)
            .collect(),
    };
    let ports = instance.iter().flat_map(|instance| &instance.ports);
    let has_sidecar = instance.is_some_and(|instance| instance.mesh() != MeshMode::None);
    let identity = instance
        .map(|instance| mesh.current_identity(&instance.identity).into_owned())
        .unwrap_or_default();
    let maintenance = mesh.maintenance().get(name);
    let health = match (maintenance, instance) {
        (Some(_), _) => "maintenance",
        (None, Some(instance)) => overall_health(instance),
        (None, None) => "",
    };

    let reason = maintenance.map(|maintenance| maintenance.reason.clone());
    let mut view = ObjectView {
        cells: vec![
            ("addresses", addresses.join(",")),
            ("sidecar", if has_sidecar { "yes" } else { "no" }.to_owned()),
            ("identity", identity.clone()),
            ("services", services.join(",")),
            ("health", health.to_owned()),
        ],
        wide: vec![(
            "reason",
            reason.or_else(|| failure(instance?)).unwrap_or_default(),
        )],
        status: json!({
            "registered": instance.is_some(),
            "addresses": addresses,
            "identity": identity,
            "health": health,
            "ports": Vec::from_iter(ports.map(port_json)),
            "services": services,
        }),
    };
    if let Some(maintenance) = maintenance {
        let since = Timestamp::from_second(maintenance.since).unwrap_or_default();
        view.status["maintenance"] = json!({
            "reason": maintenance.reason,
            "author": maintenance.author,
            "since": since.to_string(),
        });
    }
    if let Some(silence) = instance.and_then(|instance| instance.silence.as_ref()) {
        let left = silence.left.iter().map(|service| service.name.as_str());
        view.status["leftServices"] = left.collect();
    }
    let dangling = references::dangling_upstreams(mesh, name);
    if let Some(entry) = mesh.workloads().get(name).filter(|_| !dangling.is_empty()) {
        let condition = Condition::failed("ResolvedRefs", "BackendNotFound", dangling.join("; "));
        let condition = routes::condition_json(&condition, entry.changed_at);
        add_condition(&mut view.status, &condition);
    }
    view
}

/// Returns the health of a host's port as it has reported it, for an endpoint's status.
pub(super) fn reported_health(instance: &Instance, port: u16) -> Option<&'static str> {
    let port = instance.port(port)?;
    match instance.silence {
        Some(_) => Some("silent"),
        None => port.was_never_healthy.then(|| health_name(port.health())),
    }
}

/// Returns the health of the worst port.
fn overall_health(instance: &Instance) -> &'static str {
    let listed = instance.ports.iter().map(|port| port.health);
    let mut ports = listed.chain(instance.other_ports);
    if instance.silence.is_some() {
        "silent"
    } else if instance.is_healthy() {
        health_name(Health::Healthy)
    } else if ports.any(|health| health == Health::Unhealthy as i32) {
        health_name(Health::Unhealthy)
    } else {
        health_name(Health::Unknown)
    }
}

/// Describes the first unhealthy port.
fn failure(instance: &Instance) -> Option<String> {
    let mut unhealthy = instance
        .ports
        .iter()
        .filter(|it| it.health() == Health::Unhealthy);
    let port = unhealthy.find(|port| !port.last_failure.is_empty())?;
    Some(format!("port {}: {}", port.port, port.last_failure))
}

fn port_json(port: &InstancePort) -> Value {
    let mut value = json!({
        "port": port.port,
        "name": port.name,
        "health": health_name(port.health()),
    });
    if !port.last_failure.is_empty() {
        value["lastFailure"] = port.last_failure.as_str().into();
    }
    value
}
