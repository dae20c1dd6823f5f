//! The status and table cells of a `Peering`, a `ServiceExport` and a `ServiceImport`.

use jiff::Timestamp;
use serde_json::{Value, json};
use xds_api::maille::v1::ExportedService;

use super::{ObjectView, routes::condition_json};
use controller_model::peering::import_name;
use controller_model::references::{self, conditions::Condition};
use controller_model::{Health, Kind, Mesh, Name, ObjectKey};

pub(super) fn peering_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.peerings().get(name)?;
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::Peering, name.clone());
    let accepted = match references::check(mesh, mesh, &[key]).into_iter().next() {
        None => Condition::ok("Accepted"),
        Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
    };
    let peered = mesh.peered_mesh(&name.name);
    let status = peered.and_then(|it| it.status());
    let link = match status {
        None => "connecting",
        Some(status) if status.is_connected => "connected",
        Some(_) => "down",
    };
    let is_one_way = peered.is_some_and(|it| it.is_connected() && !it.has_confirmed());
    let note = if is_one_way { ",unconfirmed" } else { "" };
    let since = status.and_then(|status| Timestamp::from_second(status.since).ok());
    let since = since.map(|since| since.to_string()).unwrap_or_default();
    let exported = mesh.exported_services().into_iter();
    let exports = exported
        .filter(|(it, _)| spec.exports(&it.namespace))
        .count();
    let imports = mesh.imports_of(&name.name).count();
    let network = if spec.gateways.is_empty() {
        "flat"
    } else {
        "gateway"
    };
    let addresses: Vec<&str> = spec.link_addresses().map(String::as_str).collect();
    Some(ObjectView {
        cells: vec![
            ("trust domain", spec.trust_domain.clone()),
            ("network", network.to_owned()),
            ("link", format!("{link}{note}")),
            ("since", since.clone()),
            ("exports", exports.to_string()),
            ("imports", imports.to_string()),
        ],
        wide: vec![("addresses", addresses.join(","))],
        status: json!({
            "link": link,
            "since": since,
            "exports": exports,
            "imports": imports,
            "conditions": [condition_json(&accepted, entry.changed_at)],
        }),
    })
}

pub(super) fn export_view(mesh: &Mesh, name: &Name) -> ObjectView {
    let mut domains = mesh.export_domains(&name.namespace);
    domains.retain(|_| mesh.exported_spec(name).is_some());
    ObjectView {
        cells: vec![("exported to", domains.join(","))],
        wide: Vec::new(),
        status: json!({ "exportedTo": domains }),
    }
}

pub(super) fn import_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let import = import_name(name);
    let ports: Vec<u16> = mesh
        .service(&import)?
        .ports
        .iter()
        .map(|it| it.port)
        .collect();
    let local = mesh.exported_spec(name).map(|_| {
        let endpoints = ports.iter().flat_map(|port| mesh.endpoints(name, *port));
        let health = endpoints.map(|endpoint| endpoint.health == Health::Healthy);
        (mesh.trust_domain(), health.collect())
    });
    let remote = mesh.remote_exports(name).into_iter();
    let remote = remote.map(|(peered, export)| (&*peered.spec.trust_domain, health(export)));
    let (mut cells, mut clusters) = (Vec::new(), Vec::<Value>::new());
    for (cluster, health) in local.into_iter().chain(remote) {
        let (healthy, all) = (health.iter().filter(|it| **it).count(), health.len());
        cells.push(format!("{cluster} {healthy}/{all}"));
        clusters.push(json!({"cluster": cluster, "healthy": healthy, "endpoints": all}));
    }
    let addresses = mesh.addresses_of(&import);
    let address = addresses.first().map(ToString::to_string);
    let port_texts: Vec<String> = ports.iter().map(u16::to_string).collect();
    Some(ObjectView {
        cells: vec![
            ("virtual ip", address.unwrap_or_default()),
            ("ports", port_texts.join(",")),
            ("healthy", cells.join(", ")),
        ],
        wide: Vec::new(),
        status: json!({ "virtualIPs": addresses, "ports": ports, "clusters": clusters }),
    })
}

/// Returns whether each endpoint is healthy.
fn health(export: &ExportedService) -> Vec<bool> {
    let endpoints = export.ports.iter().flat_map(|port| &port.endpoints);
    endpoints.map(|endpoint| endpoint.is_healthy).collect()
}
