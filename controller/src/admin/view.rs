//! Objects as `maille get` shows them: their stored text with a status, and cells for a table. Pure.

mod explain;
mod implicit;
mod routes;
mod settings;

use serde_json::{Value, json};
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use super::documents::{kinds, place};
use crate::capabilities::Audience;
use crate::model::{
    AnyObject, Endpoint, Health, Kind, Mesh, MeshMode, Name, ObjectKey,
    kinds::{
        AuthorizationPolicySpec, PortRef, ServiceSpec, TrafficPolicySpec,
        authorization_policy::TargetRef,
    },
    mesh::{Entry, Stored},
    references,
};
use crate::xds;

pub(super) use explain::explain;

/// Lists the objects that a request asks for, ordered by kind and name.
///
/// `all` lists only stored objects, so that it exports exactly what was applied.
pub(super) fn list(mesh: &Mesh, request: &api::GetRequest) -> Result<Vec<api::Object>, Status> {
    let kinds = kinds(&request.kind)?;
    let audience = &Audience::of(mesh);
    let mut all = Vec::new();
    for &kind in &kinds {
        let namespace = place(kind, &request.namespace, "").namespace;
        let wanted = |name: &Name| {
            (request.all_namespaces || name.namespace == namespace)
                && (request.name.is_empty() || name.name == request.name)
        };
        let stored = mesh.stored_of(kind).into_iter();
        let mut objects: Vec<api::Object> = stored
            .filter(|(name, _)| wanted(name))
            .map(|(name, stored)| object(mesh, audience, kind, name, stored))
            .collect();
        if kinds.len() == 1 {
            let implicit = implicit::list(mesh, kind, wanted);
            objects.extend(implicit.iter().map(|one| api::Object {
                implicit: true,
                ..object(mesh, audience, kind, &one.name, one.as_stored())
            }));
            objects.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        }
        all.append(&mut objects);
    }
    Ok(all)
}

/// What is shown of one object beside its text.
#[derive(Default)]
struct Shown {
    status: Value,
    cells: Vec<(&'static str, String)>,
    /// Only where all is to be shown.
    wide: Vec<(&'static str, String)>,
}

fn object(
    mesh: &Mesh,
    audience: &Audience<'_>,
    kind: Kind,
    name: &Name,
    stored: Stored<'_>,
) -> api::Object {
    let shown = match kind {
        Kind::Service => mesh
            .services()
            .get(name)
            .map(|entry| service(mesh, name, entry)),
        kind if kind.is_route() => {
            let key = ObjectKey::new(kind, name.clone());
            Some(routes::shown(mesh, &key, stored.changed_at))
        }
        Kind::Workload => Some(workload(mesh, name)),
        Kind::AuthorizationPolicy => mesh
            .authorization_policies()
            .get(name)
            .map(|entry| policy(mesh, name, entry)),
        Kind::TrafficPolicy => mesh
            .traffic_policies()
            .get(name)
            .map(|entry| traffic_policy(mesh, name, entry)),
        _ => Some(settings::shown(mesh)),
    };
    let mut shown = shown.unwrap_or_default();
    // What is stored was read before it was written.
    let written = AnyObject::from_json(kind, stored.json).ok();
    let condition = written.as_ref().and_then(|one| audience.condition(one));
    if let Some(condition) = condition {
        add(
            &mut shown.status,
            &routes::json(&condition, stored.changed_at),
        );
    }
    let mut text = stored.json.to_string();
    if !shown.status.is_null() {
        // Canonical text is one object, so its last byte is the brace that closes it.
        text.truncate(text.len() - 1);
        text = format!("{text},\"status\":{}}}", shown.status);
    }
    let mut wide = shown.wide;
    let warnings = written.map(|one| warnings(audience, &one));
    wide.push(("warnings", warnings.unwrap_or_default()));
    let wide_columns = u32::try_from(wide.len()).unwrap_or(u32::MAX);
    let (columns, cells) = shown
        .cells
        .into_iter()
        .chain(wide)
        .map(|(column, cell)| (column.to_owned(), cell))
        .unzip();
    api::Object {
        kind: kind.name().to_owned(),
        namespace: name.namespace.clone(),
        name: name.name.clone(),
        json: text,
        changed_at: stored.changed_at,
        author: stored.author.to_string(),
        columns,
        cells,
        wide_columns,
        implicit: false,
    }
}

/// Adds a condition to a status: to that of each parent, where it is a route's.
fn add(status: &mut Value, condition: &Value) {
    if let Some(parents) = status.get_mut("parents").and_then(Value::as_array_mut) {
        parents.iter_mut().for_each(|one| add(one, condition));
        return;
    }
    match &mut status["conditions"] {
        Value::Array(all) => all.push(condition.clone()),
        none => *none = json!([condition]),
    }
}

/// What clients that are there do otherwise than the object says.
fn warnings(audience: &Audience<'_>, object: &AnyObject) -> String {
    let found = audience.warnings(object).into_iter();
    let texts = found.map(|(path, text)| format!("{path}: {text}"));
    texts.collect::<Vec<_>>().join("; ")
}

fn service(mesh: &Mesh, name: &Name, entry: &Entry<ServiceSpec>) -> Shown {
    let addresses = mesh.addresses_of(name);
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let ports = &entry.object.spec.ports;
    let endpoints: Vec<(u16, Endpoint)> = ports
        .iter()
        .flat_map(|port| {
            mesh.endpoints(name, port.port)
                .into_iter()
                .map(|endpoint| (port.port, endpoint))
        })
        .collect();
    let healthy = endpoints
        .iter()
        .filter(|(_, endpoint)| endpoint.health == Health::Healthy)
        .count();
    let shown_ports: Vec<String> = ports
        .iter()
        .map(|port| match port.target() {
            PortRef::Number(target) if target == port.port => port.port.to_string(),
            PortRef::Number(target) => format!("{}→{target}", port.port),
            PortRef::Name(target) => format!("{}→{target}", port.port),
        })
        .collect();
    Shown {
        cells: vec![
            ("virtual ip", addresses.first().cloned().unwrap_or_default()),
            ("ports", shown_ports.join(",")),
            ("healthy", format!("{healthy}/{}", endpoints.len())),
        ],
        wide: Vec::new(),
        status: json!({
            "virtualIPs": addresses,
            "endpoints": endpoints.iter().map(|(port, endpoint)| endpoint_json(mesh, *port, endpoint)).collect::<Vec<_>>(),
        }),
    }
}

fn endpoint_json(mesh: &Mesh, port: u16, endpoint: &Endpoint) -> Value {
    json!({
        "port": port,
        "workload": endpoint.name.name,
        "addresses": endpoint.addresses,
        "targetPort": endpoint.port,
        "health": health(endpoint.health),
        "mesh": mesh_mode(endpoint.mesh),
        "meshPort": endpoint.mesh_port,
        "mtls": xds::mtls_at(mesh, &endpoint.name, endpoint.port),
        "identity": endpoint.identity,
        "locality": endpoint.locality,
    })
}

const fn health(health: Health) -> &'static str {
    match health {
        Health::Unknown => "unknown",
        Health::Healthy => "healthy",
        Health::Unhealthy => "unhealthy",
    }
}

const fn mesh_mode(mode: MeshMode) -> &'static str {
    match mode {
        MeshMode::None => "none",
        MeshMode::Native => "native",
        MeshMode::Envoy => "envoy",
        MeshMode::Grpc => "grpc",
    }
}

fn workload(mesh: &Mesh, name: &Name) -> Shown {
    let instance = mesh.instances().get(name).map(|entry| &entry.instance);
    let services: Vec<&str> = mesh
        .services_selecting(&name.namespace, &mesh.merged_labels(name))
        .into_iter()
        .map(|service| service.name.as_str())
        .collect();
    let addresses: Vec<String> = match instance {
        Some(instance) => instance.addresses.clone(),
        None => mesh
            .workloads()
            .get(name)
            .into_iter()
            .flat_map(|entry| &entry.object.spec.addresses)
            .map(ToString::to_string)
            .collect(),
    };
    let ports = instance.map(|instance| {
        let ports = instance.ports.iter();
        ports.map(|port| json!({"port": port.port, "name": port.name, "health": health(port.health())})).collect::<Vec<_>>()
    });
    let has_sidecar = instance.is_some_and(|instance| instance.mesh() != MeshMode::None);
    let identity = instance
        .map(|instance| instance.identity.clone())
        .unwrap_or_default();
    Shown {
        cells: vec![
            ("addresses", addresses.join(",")),
            ("sidecar", if has_sidecar { "yes" } else { "no" }.to_owned()),
            ("identity", identity.clone()),
            ("services", services.join(",")),
        ],
        wide: Vec::new(),
        status: json!({
            "registered": instance.is_some(),
            "addresses": addresses,
            "identity": identity,
            "ports": ports.unwrap_or_default(),
            "services": services,
        }),
    }
}

fn policy(mesh: &Mesh, name: &Name, entry: &Entry<AuthorizationPolicySpec>) -> Shown {
    let spec = &entry.object.spec;
    let (target, workloads) = match (&spec.selector, &spec.target_ref) {
        (Some(selector), _) => {
            let labels: Vec<String> = selector
                .match_labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            (
                labels.join(","),
                mesh.select(&name.namespace, &selector.match_labels),
            )
        }
        (None, Some(target)) => {
            let service = mesh
                .services()
                .get(&Name::new(name.namespace.as_str(), target.name.as_str()));
            let found =
                service.map(|entry| mesh.select(&name.namespace, &entry.object.spec.selector));
            (target_text(target), found.unwrap_or_default())
        }
        (None, None) => (
            "entire namespace".to_owned(),
            workloads_of(mesh, &name.namespace),
        ),
    };
    let workloads: Vec<String> = workloads
        .into_iter()
        .map(|workload| workload.name)
        .collect();
    Shown {
        cells: vec![
            ("target", target),
            (
                "action",
                match spec.audit {
                    true => format!("{:?} (audit)", spec.action),
                    false => format!("{:?}", spec.action),
                },
            ),
            ("rules", spec.rules.len().to_string()),
            ("workloads", workloads.len().to_string()),
        ],
        wide: Vec::new(),
        status: json!({ "workloads": workloads }),
    }
}

/// Every workload and instance of a namespace, in order.
fn workloads_of(mesh: &Mesh, namespace: &str) -> Vec<Name> {
    let start = Name::new(namespace, "");
    let workloads = mesh
        .workloads()
        .range(start.clone()..)
        .map(|(name, _)| name);
    let workloads = workloads.take_while(|name| name.namespace == namespace);
    let instances = mesh.instances().range(start..).map(|(name, _)| name);
    let instances = instances.take_while(|name| name.namespace == namespace);
    let all: std::collections::BTreeSet<&Name> = workloads.chain(instances).collect();
    all.into_iter().cloned().collect()
}

fn target_text(target: &TargetRef) -> String {
    match target.port {
        Some(port) => format!("{}:{port}", target.name),
        None => target.name.clone(),
    }
}

fn traffic_policy(mesh: &Mesh, name: &Name, entry: &Entry<TrafficPolicySpec>) -> Shown {
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::TrafficPolicy, name.clone());
    let problem = references::check(mesh, mesh, &[key]).into_iter().next();
    let balancer = spec
        .balancer
        .as_ref()
        .map(|balancer| format!("{:?}", balancer.algorithm));
    Shown {
        cells: vec![
            ("service", target_text(&spec.target_ref)),
            ("balancer", balancer.unwrap_or_default()),
            (
                "retries",
                spec.retries
                    .as_ref()
                    .map(|retries| retries.attempts.to_string())
                    .unwrap_or_default(),
            ),
            (
                "timeout",
                spec.timeout
                    .map(|timeout| timeout.to_string())
                    .unwrap_or_default(),
            ),
        ],
        wide: Vec::new(),
        status: json!({
            "conditions": [{
                "type": "Accepted",
                "status": if problem.is_none() { "True" } else { "False" },
                "reason": if problem.is_none() { "Accepted" } else { "TargetNotFound" },
                "message": problem.map(|problem| problem.message).unwrap_or_default(),
                "observedIndex": entry.changed_at,
            }],
        }),
    }
}

#[cfg(test)]
mod tests;
