//! Renders objects for `maille get`: their stored JSON with a status, and table cells. No I/O.

mod auth_policies;
mod egress;
mod explain;
mod fault_policy;
mod faults;
mod gateway;
mod http_policy;
mod implicit;
mod jwt_policy;
mod peering;
mod rate_limit_policy;
mod related;
mod routes;
mod secret;
mod settings;
mod workload;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use super::objects::documents::{parse_kinds, qualify};
use controller_capabilities::{Audience, LimitedProxies, join_messages};
use controller_model::{
    AnyObject, Health, Kind, Mesh, MeshMode, Name, ObjectKey, ServiceEndpoint,
    gateway::Resolver,
    kinds::{
        AuthorizationPolicySpec, PortRef, ServiceSpec, TrafficPolicySpec,
        authorization_policy::TargetRef, policy_target::TargetKind,
    },
    mesh::{ObjectEntry, StoredObject},
    references::{self, conditions::Condition},
};
use controller_xds as xds;

pub(super) use explain::explain;
pub(super) use faults::object_faults;

/// Lists the objects that a request asks for, ordered by kind and name.
///
/// `listed` lists only stored objects, so that it exports exactly what was applied.
pub(super) fn list(
    mesh: &Mesh,
    proxies: &LimitedProxies,
    request: &api::GetRequest,
) -> Result<Vec<api::Object>, Status> {
    let kinds = parse_kinds(&request.kind)?;
    let audience = &Audience::new(mesh).with_proxies(proxies);
    let gateways = &mut Resolver::new(mesh);
    let mut listed = Vec::new();
    for &kind in &kinds {
        let namespace = qualify(kind, &request.namespace, "").namespace;
        let is_selected = |name: &Name| {
            (request.all_namespaces || name.namespace == namespace)
                && (request.name.is_empty() || name.name == request.name)
        };
        let key = ObjectKey::new(kind, Name::new(&namespace, &request.name));
        let is_single = !request.name.is_empty() && !request.all_namespaces;
        let related_keys;
        let stored = if is_single {
            Vec::from_iter(mesh.stored(&key).map(|stored| (&key.name, stored)))
        } else if let Some(resource) = &request.related_to
            && related::covers(kind)
        {
            related_keys = related::objects(mesh, &namespace, resource);
            let keys = related_keys.iter().filter(|key| key.kind() == kind);
            keys.filter_map(|key| Some((&key.name, mesh.stored(key)?)))
                .collect()
        } else {
            mesh.list_stored(kind)
        };
        let mut objects: Vec<api::Object> = stored
            .into_iter()
            .filter(|(name, _)| is_selected(name))
            .map(|(name, stored)| to_proto(gateways, audience, kind, name, stored))
            .collect();
        if kinds.len() == 1 {
            let implicit = implicit::list(mesh, kind, is_single.then_some(&key.name), is_selected);
            objects.extend(implicit.iter().map(|item| api::Object {
                implicit: true,
                ..to_proto(gateways, audience, kind, &item.name, item.as_stored())
            }));
            objects.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
        }
        listed.append(&mut objects);
    }
    Ok(listed)
}

/// The status and table cells of one object.
#[derive(Default)]
struct ObjectView {
    status: Value,
    cells: Vec<(&'static str, String)>,
    /// Cells that appear only in wide output.
    wide: Vec<(&'static str, String)>,
}

fn object_view(
    gateways: &mut Resolver<'_>,
    kind: Kind,
    name: &Name,
    stored: StoredObject<'_>,
) -> Option<ObjectView> {
    let mesh = gateways.mesh();
    let mut view = match kind {
        Kind::Service => mesh
            .services()
            .get(name)
            .map(|entry| service_view(mesh, name, entry)),
        Kind::HttpRoute | Kind::GrpcRoute | Kind::TlsRoute | Kind::TcpRoute => {
            let key = ObjectKey::new(kind, name.clone());
            Some(routes::route_view(gateways, &key, stored.changed_at))
        }
        Kind::Workload => Some(workload::workload_view(mesh, name)),
        Kind::AuthorizationPolicy => mesh
            .authorization_policies()
            .get(name)
            .map(|entry| authorization_policy_view(mesh, name, entry)),
        Kind::JwtPolicy => jwt_policy::jwt_policy_view(mesh, name),
        Kind::ExternalAuthPolicy => auth_policies::external_view(mesh, name),
        Kind::BasicAuthPolicy => auth_policies::basic_view(mesh, name),
        Kind::TrafficPolicy => mesh
            .traffic_policies()
            .get(name)
            .map(|entry| traffic_policy_view(mesh, name, entry)),
        Kind::FaultPolicy => fault_policy::fault_policy_view(mesh, name),
        Kind::RateLimitPolicy => rate_limit_policy::rate_limit_policy_view(mesh, name),
        Kind::HttpPolicy => http_policy::http_policy_view(mesh, name),
        Kind::ExternalService => egress::external_service_view(mesh, name),
        Kind::BackendTlsPolicy => egress::tls_policy_view(mesh, name),
        Kind::Gateway => gateway::gateway_view(gateways, name),
        Kind::ListenerSet => gateway::listener_set_view(gateways, name),
        Kind::GatewayClass => gateway::class_view(mesh, name),
        Kind::GatewayParameters => gateway::parameters_view(mesh, name),
        Kind::ReferenceGrant => gateway::grant_view(mesh, name),
        Kind::Secret => secret::secret_view(mesh, name),
        Kind::ConfigMap => secret::config_map_view(mesh, name),
        Kind::Namespace => gateway::namespace_view(mesh, name),
        Kind::Peering => peering::peering_view(mesh, name),
        Kind::ServiceExport => Some(peering::export_view(mesh, name)),
        Kind::ServiceImport => peering::import_view(mesh, name),
        Kind::MeshSettings => Some(settings::settings_view(mesh)),
    }?;
    let key = ObjectKey::new(kind, name.clone());
    if let Some(accepted) = view.status.pointer_mut("/conditions/0")
        && (accepted["type"] == "Accepted" && accepted["status"] == "True")
        && let Some(conflict) = mesh.conflicted_condition(&key)
    {
        *accepted = routes::condition_json(&conflict, stored.changed_at);
    }
    for condition in mesh.peering_conditions(&key) {
        let condition = routes::condition_json(&condition, stored.changed_at);
        add_condition(&mut view.status, &condition);
    }
    Some(view)
}

fn to_proto(
    gateways: &mut Resolver<'_>,
    audience: &Audience<'_>,
    kind: Kind,
    name: &Name,
    stored: StoredObject<'_>,
) -> api::Object {
    let mut view = object_view(gateways, kind, name, stored).unwrap_or_default();
    // Stored objects were validated before they were written.
    let parsed = AnyObject::from_json(kind, stored.json).ok();
    let effective = parsed
        .as_ref()
        .and_then(|any| audience.effective(any, true));
    let conditions = parsed.iter().flat_map(|any| audience.conditions(any));
    for condition in conditions.chain(effective) {
        let condition = routes::condition_json(&condition, stored.changed_at);
        add_condition(&mut view.status, &condition);
    }
    let mut text = match kind {
        Kind::Secret | Kind::ConfigMap => secret::public_json(parsed.as_ref()),
        _ => stored.json.to_string(),
    };
    if !view.status.is_null() {
        // Canonical JSON is one object, so its last byte is the closing brace.
        text.truncate(text.len() - 1);
        text = format!("{text},\"status\":{}}}", view.status);
    }
    let mut wide = view.wide;
    let warnings = parsed.map(|any| join_messages(&audience.warnings(&any)));
    wide.push(("warnings", warnings.unwrap_or_default()));
    let wide_columns = u32::try_from(wide.len()).unwrap_or(u32::MAX);
    let all = view.cells.into_iter().chain(wide);
    let (columns, cells) = all.map(|(column, cell)| (column.to_owned(), cell)).unzip();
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

/// Adds a condition to a status, or to each parent of a route's status.
fn add_condition(status: &mut Value, condition: &Value) {
    if let Some(parents) = status.get_mut("parents").and_then(Value::as_array_mut) {
        parents
            .iter_mut()
            .for_each(|parent| add_condition(parent, condition));
        return;
    }
    match &mut status["conditions"] {
        Value::Array(conditions) => conditions.push(condition.clone()),
        slot => *slot = json!([condition]),
    }
}

fn service_view(mesh: &Mesh, name: &Name, entry: &ObjectEntry<ServiceSpec>) -> ObjectView {
    let addresses = mesh.addresses_of(name);
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let ports = &entry.object.spec.ports;
    let mut endpoints = Vec::new();
    let mut healthy = 0;
    for port in ports {
        for endpoint in mesh.endpoints(name, port.port) {
            let json = endpoint_json(mesh, port.port, &endpoint);
            healthy += usize::from(json["health"] == health_name(Health::Healthy));
            endpoints.push(json);
        }
    }
    let port_texts: Vec<String> = ports
        .iter()
        .map(|port| match port.target() {
            PortRef::Number(target) if target == port.port => port.port.to_string(),
            PortRef::Number(target) => format!("{}→{target}", port.port),
            PortRef::Name(target) => format!("{}→{target}", port.port),
        })
        .collect();
    let mut view = ObjectView {
        cells: vec![
            ("virtual ip", addresses.first().cloned().unwrap_or_default()),
            ("ports", port_texts.join(",")),
            ("healthy", format!("{healthy}/{}", endpoints.len())),
        ],
        wide: Vec::new(),
        status: json!({ "virtualIPs": addresses, "endpoints": endpoints }),
    };
    for host in mesh.maintenance_in(name) {
        view.status["maintenance"][&host.name.name] = host.reason.as_str().into();
    }
    view
}

fn endpoint_json(mesh: &Mesh, port: u16, endpoint: &ServiceEndpoint) -> Value {
    let host = mesh.instance(&endpoint.name);
    let reported = host.and_then(|host| workload::reported_health(host, endpoint.port));
    json!({
        "port": port,
        "workload": endpoint.name.name,
        "addresses": endpoint.addresses,
        "targetPort": endpoint.port,
        "health": reported.unwrap_or(health_name(endpoint.health)),
        "mesh": mesh_mode_name(endpoint.mesh),
        "meshPort": endpoint.mesh_port,
        "mtls": xds::mtls_at(mesh, &endpoint.name, endpoint.port),
        "identity": mesh.current_identity(&endpoint.identity),
        "locality": endpoint.locality,
    })
}

const fn health_name(health: Health) -> &'static str {
    match health {
        Health::Unknown => "unknown",
        Health::Healthy => "healthy",
        Health::Unhealthy => "unhealthy",
    }
}

const fn mesh_mode_name(mode: MeshMode) -> &'static str {
    match mode {
        MeshMode::None => "none",
        MeshMode::Native => "native",
        MeshMode::Envoy => "envoy",
        MeshMode::Grpc => "grpc",
    }
}

fn authorization_policy_view(
    mesh: &Mesh,
    name: &Name,
    entry: &ObjectEntry<AuthorizationPolicySpec>,
) -> ObjectView {
    let spec = &entry.object.spec;
    let (target, workloads) = match &spec.target_ref {
        Some(target) if target.kind != TargetKind::Service => (target.to_string(), Vec::new()),
        Some(target) => {
            let service = Name::new(name.namespace.as_str(), target.name.as_str());
            let service = mesh.services().get(&service);
            let found =
                service.map(|entry| mesh.select(&name.namespace, &entry.object.spec.selector));
            let port = target.port.map(|port| format!(":{port}"));
            let text = format!("{}{}", target.name, port.unwrap_or_default());
            (text, found.unwrap_or_default())
        }
        None if spec.is_mesh_wide() => (
            format!("mesh-wide: {}", spec.selection()),
            mesh.workloads_under_mesh_wide(spec),
        ),
        None => (
            spec.selection().to_string(),
            mesh.covered_workloads(&name.namespace, spec.selection()),
        ),
    };
    let mut status = if spec.is_mesh_wide() {
        // It may select every pod of the mesh.
        let namespaces = BTreeSet::from_iter(workloads.iter().map(|item| &item.namespace));
        json!({ "namespaces": namespaces })
    } else {
        json!({ "workloads": Vec::from_iter(workloads.iter().map(|item| &item.name)) })
    };
    let target_ref = spec.target_ref.as_ref();
    if target_ref.is_some_and(|target| target.kind != TargetKind::Service) {
        let key = ObjectKey::new(Kind::AuthorizationPolicy, name.clone());
        let accepted = match references::check(mesh, mesh, &[key]).into_iter().next() {
            None => Condition::ok("Accepted"),
            Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
        };
        status = json!({ "conditions": [routes::condition_json(&accepted, entry.changed_at)] });
    }
    let fallback = if spec.fallback { " (fallback)" } else { "" };
    let audit = if spec.audit { " (audit)" } else { "" };
    ObjectView {
        cells: vec![
            ("target", target),
            ("action", format!("{}{fallback}{audit}", spec.action.name())),
            ("rules", spec.rules.len().to_string()),
            ("workloads", workloads.len().to_string()),
        ],
        wide: Vec::new(),
        status,
    }
}

fn target_text(target: &TargetRef) -> String {
    let name = target.kind.service("", &target.name).name;
    match target.port {
        Some(port) => format!("{name}:{port}"),
        None => name,
    }
}

fn traffic_policy_view(
    mesh: &Mesh,
    name: &Name,
    entry: &ObjectEntry<TrafficPolicySpec>,
) -> ObjectView {
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::TrafficPolicy, name.clone());
    let problem = references::check(mesh, mesh, &[key]).into_iter().next();
    let balancer = spec.balancer.as_ref();
    let default = controller_xds::default_algorithm(mesh);
    let balancer = balancer.map(|balancer| format!("{:?}", balancer.algorithm.unwrap_or(default)));
    let retries = spec.retries.as_ref();
    let retries = retries.map(|retries| retries.attempts.to_string());
    let timeout = spec.timeout.map(|timeout| timeout.to_string());
    ObjectView {
        cells: vec![
            ("service", target_text(&spec.target_ref)),
            ("balancer", balancer.unwrap_or_default()),
            ("retries", retries.unwrap_or_default()),
            ("timeout", timeout.unwrap_or_default()),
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
