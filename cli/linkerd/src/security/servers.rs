//! Servers. Each becomes one Allow policy for its port, with the rules of all its authorizations.

use std::collections::BTreeSet;

use cli_core::util::candidate_index::CandidateIndex;
use cli_core::util::json::ValueExt;
use serde::Deserialize;
use serde_json::{Value, json};

use super::authorizations::{self, Grants};
use super::call_set::{Attribute, CallSet, to_rules, without_subsets};
use super::context::PolicyContext;
use super::routes::{self, ServerRoute};
use super::schema::{may_precede, parse_spec};
use super::selector::SourceSelector;
use super::{clients, rate_limits};
use crate::input::{ADMIN_PORT, admin_port};
use crate::output::object_name;
use crate::source::{POLICY_GROUP, SourceObject};
use crate::workload::{SourceWorkload, WorkloadIndex, port_number, tcp_ports};

/// The names of the ports of Linkerd's proxy.
const PROXY_PORTS: [&str; 2] = ["linkerd-admin", "linkerd-proxy"];
/// The API server removes `accessPolicy` from these versions.
const OLD_VERSIONS: [&str; 3] = ["/v1alpha1", "/v1beta1", "/v1beta2"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LinkerdServerSpec {
    pod_selector: Option<SourceSelector>,
    external_workload_selector: Option<SourceSelector>,
    port: Value,
    proxy_protocol: Option<String>,
    access_policy: Option<String>,
}

/// The ports that a Server selects. For an invalid Server, all that it may select.
struct ServerScope<'a> {
    object: &'a SourceObject,
    selector: SourceSelector,
    /// A label that only pods in Linkerd have, and that `selector` therefore lacks.
    lost_label: Option<String>,
    port: Value,
}

struct ServerAccess {
    admitted: Vec<CallSet>,
    /// With `accessPolicy: audit`, the calls that have an authorization.
    authorized: Option<Vec<CallSet>>,
}

impl<'a> ServerScope<'a> {
    fn new(object: &'a SourceObject, control_plane: &str) -> Self {
        let spec = object.spec();
        let selector = spec
            .get("podSelector")
            .unwrap_or(&spec["externalWorkloadSelector"]);
        let mut selector = SourceSelector::deserialize(selector).unwrap_or_default();
        Self {
            object,
            lost_label: selector.remove_injected(object.namespace(), control_plane),
            selector,
            port: port_number(&spec["port"]).map_or_else(|| spec["port"].clone(), Value::from),
        }
    }

    fn to_spec(&self) -> Value {
        let mut spec = self.selector.to_spec();
        if !self.port.is_null() {
            spec["ports"] = json!([self.port]);
        }
        spec
    }

    fn is_external(&self) -> bool {
        self.object.spec().get("podSelector").is_none()
    }

    fn ports_of(&self, workload: &SourceWorkload<'_>) -> BTreeSet<u16> {
        if self.selector.matches(workload.labels()) {
            tcp_ports(workload.pod, &self.port)
        } else {
            BTreeSet::new()
        }
    }
}

/// Returns the name of the AuthorizationPolicy that replaces a Server.
pub fn server_policy_name(server: &str) -> String {
    object_name(&format!("linkerd-server-{server}"))
}

pub(super) fn translate(context: &mut PolicyContext<'_>) {
    let (input, grants) = (context.input, authorizations::read(context));
    let mut routes = routes::read(context);
    let mut limits = rate_limits::read(context);
    let mut servers = Vec::new();
    for object in input.of_kind(POLICY_GROUP, "Server") {
        if context.skip_if_temporary(object) || context.skip_if_part_of_linkerd(object) {
            continue;
        }
        let scope = ServerScope::new(object, &input.settings.id.namespace);
        if PROXY_PORTS.contains(&scope.port.text()) || is_admin_port(context, &scope) {
            let message = "this port leaves with Linkerd's proxy, and no policy covers the metrics \
                port of Maille's; restrict that with a NetworkPolicy";
            context.migration.differ(&object.id, "port", message);
            continue;
        }
        let routes = routes.remove(&object.id).unwrap_or_default();
        let limits = limits.remove(&object.id).unwrap_or_default();
        match read_access(context, &scope, &routes, &grants) {
            Ok(access) if rate_limits::translate(context, object, &limits, &scope.to_spec()) => {
                servers.push((scope, access))
            }
            Ok(_) => refuse(context, &scope, "its rate limit is refused; correct that"),
            Err(error) => refuse(context, &scope, &error),
        }
    }

    // A webhook can add ports that a pod's template lacks.
    let pods = Vec::from_iter(input.of_kind("", "Pod").map(|object| SourceWorkload {
        object,
        pod: &object.manifest,
        pointer: String::new(),
        namespace: None,
    }));
    let pods = WorkloadIndex::new(&pods);
    let mut by_selector = CandidateIndex::default();
    for server @ (scope, _) in &servers {
        let labels = scope.selector.required_labels();
        by_selector.insert(scope.object.namespace(), labels, server);
    }
    for (scope, access) in &servers {
        let is_guarded = needs_guard(context, scope, access, &by_selector, &pods);
        if let Err(error) = emit(context, scope, access, is_guarded) {
            refuse(context, scope, &error);
        }
    }
}

/// Returns whether a Server's port is the proxy's admin port in every pod that it selects. Where an
/// annotation moves that port, the application may listen on its number.
fn is_admin_port(context: &PolicyContext<'_>, scope: &ServerScope<'_>) -> bool {
    let name = scope.object.namespace();
    let is_admin =
        |annotation| scope.port == admin_port(annotation, &context.input.settings.values);
    let namespace = context.input.namespace(name);
    let inherited = namespace.and_then(|namespace| namespace.annotation(ADMIN_PORT));

    let workloads = context.selected_workloads(name, &scope.selector);
    let mut annotations = workloads
        .iter()
        .map(|workload| workload.annotation(ADMIN_PORT));
    is_admin(inherited) && annotations.all(is_admin)
}

/// The denying policy has the name of the translation, which later replaces it.
fn refuse(context: &mut PolicyContext<'_>, scope: &ServerScope<'_>, error: &str) {
    let id = &scope.object.id;
    context.migration.refuse(
        id,
        "spec",
        format!("every port that it may select is denied: {error}"),
    );
    context.deny_all(id, &server_policy_name(&id.name), &scope.to_spec());
}

fn validate(scope: &ServerScope<'_>) -> Result<LinkerdServerSpec, String> {
    let spec: LinkerdServerSpec = parse_spec(scope.object)?;
    scope.selector.validate()?;
    let version = scope.object.manifest["apiVersion"].text();
    if let Some(label) = &scope.lost_label {
        Err(format!(
            "only Linkerd sets the label `{label}`; select the pods by their own labels"
        ))
    } else if spec.pod_selector.is_some() == spec.external_workload_selector.is_some() {
        Err("set either `podSelector` or `externalWorkloadSelector`".to_owned())
    } else if spec.port != scope.port {
        Err("Linkerd reads a quoted port as a name; remove the quotes".to_owned())
    } else if spec.access_policy.as_ref().is_some_and(|it| it != "deny")
        && OLD_VERSIONS.iter().any(|it| version.ends_with(it))
    {
        Err(format!("{version} has no `accessPolicy`; use v1beta3"))
    } else {
        Ok(spec)
    }
}

fn read_access(
    context: &mut PolicyContext<'_>,
    scope: &ServerScope<'_>,
    routes: &[ServerRoute<'_>],
    grants: &Grants<'_>,
) -> Result<ServerAccess, String> {
    let (spec, id) = (validate(scope)?, &scope.object.id);
    let protocol = spec.proxy_protocol.as_deref().unwrap_or("unknown");
    let matches = routes::effective_matches(context, protocol, routes)?;
    let mut unrouted = CallSet::default();
    if matches.is_some() {
        context.migration.differ(
            id,
            "routes",
            "a request that matches no route gets 403 instead of 404",
        );
    } else if protocol == "gRPC" {
        unrouted = unrouted.with(Attribute::Method, &["POST"]);
    }
    let policy = spec.access_policy.as_deref().unwrap_or("deny");
    let authorized = grants.get(id).cloned().unwrap_or_default();
    let all = [
        authorized.clone(),
        clients::of_named_policy(context, policy)?,
    ]
    .concat();
    let mut calls_of = |clients: &[CallSet]| match &matches {
        Some(matches) => routes::admitted_calls(context, matches, clients, grants),
        None => Ok(without_subsets(
            clients
                .iter()
                .filter_map(|it| it.intersect(&unrouted))
                .collect(),
        )),
    };
    let access = ServerAccess {
        admitted: calls_of(&all)?,
        authorized: (policy == "audit")
            .then(|| calls_of(&authorized))
            .transpose()?,
    };
    // With gRPC, the condition on the method already denies opaque connections.
    if matches.is_none() && matches!(protocol, "HTTP/1" | "HTTP/2") && !all.is_empty() {
        let message = "its authorized clients can also use protocols other than HTTP, unless the \
            Service's port has an HTTP `appProtocol`";
        context.migration.differ(id, "proxyProtocol", message);
    }
    if matches.is_none() && !unrouted.is_within(&all) && is_probed(context, scope) {
        let message = "the kubelet's probes work, but other clients now need an authorization for \
            their paths";
        context.migration.differ(id, "probes", message);
    }
    Ok(access)
}

fn is_probed(context: &PolicyContext<'_>, scope: &ServerScope<'_>) -> bool {
    context
        .selected_workloads(scope.object.namespace(), &scope.selector)
        .iter()
        .any(|workload| {
            let probes = workload.containers().flat_map(|it| {
                ["livenessProbe", "readinessProbe", "startupProbe"].map(|probe| &it[probe])
            });
            let mut ports = probes.filter_map(|it| workload.port(&it["httpGet"]["port"]));
            ports.any(|it| scope.ports_of(workload).contains(&it))
        })
}

/// Returns whether another Server's policy could admit more on a port that Linkerd gives to this
/// one, in any present or future pod.
///
/// Two names conflict only if a present pod gives both to one port, or else most Servers would need
/// a guard. `maille check` reports a later pod that does.
fn needs_guard(
    context: &mut PolicyContext<'_>,
    scope: &ServerScope<'_>,
    access: &ServerAccess,
    servers: &CandidateIndex<&(ServerScope<'_>, ServerAccess)>,
    pods: &WorkloadIndex<'_>,
) -> bool {
    let id = &scope.object.id;
    let labels = scope.selector.required_labels();
    let workloads = context.selected_workloads(&id.namespace, &scope.selector);
    let pods = pods.candidates(&id.namespace, labels.iter().copied());
    let mut is_needed = false;
    for (other, theirs) in servers.intersecting(&id.namespace, labels) {
        if other.is_external()
            || !may_precede(scope.object, other.object)
            || !scope.selector.intersects(&other.selector)
            || theirs
                .admitted
                .iter()
                .all(|it| it.is_within(&access.admitted))
        {
            continue;
        }
        let is_shared =
            |it: &SourceWorkload<'_>| !scope.ports_of(it).is_disjoint(&other.ports_of(it));
        if scope.port == other.port
            || scope.port.is_string() != other.port.is_string()
            || workloads.iter().copied().any(is_shared)
            || pods.iter().copied().any(is_shared)
        {
            is_needed = true;
            let message = format!(
                "the Server `{}` can select the same port of a pod, so a Deny policy rejects all \
                 that this one does not admit; make their selectors disjoint to avoid it",
                other.object.name()
            );
            context.migration.differ(id, "podSelector", message);
        }
    }
    is_needed
}

fn emit(
    context: &mut PolicyContext<'_>,
    scope: &ServerScope<'_>,
    access: &ServerAccess,
    is_guarded: bool,
) -> Result<(), String> {
    let id = &scope.object.id;
    let mut policies = Vec::new();
    let mut deny_others = |name: String, calls: &[CallSet], is_audit: bool| {
        let (others, mut spec) = (CallSet::default().minus(calls)?, scope.to_spec());
        spec["action"] = json!("Deny");
        spec["rules"] = json!(to_rules(&others));
        if is_audit {
            spec["audit"] = json!(true);
        }
        policies.extend((!others.is_empty()).then_some((name, spec)));
        Ok::<(), String>(())
    };
    if let Some(authorized) = &access.authorized {
        deny_others(format!("linkerd-audit-{}", id.name), authorized, true)?;
    }
    if scope.is_external() {
        let message = "Maille's selectors match pods too, so this only denies other calls, on \
            both; add an Allow policy if a default policy denies its clients";
        context
            .migration
            .differ(id, "externalWorkloadSelector", message);
        deny_others(server_policy_name(&id.name), &access.admitted, false)?;
    } else {
        if is_guarded {
            deny_others(
                format!("linkerd-guard-{}", id.name),
                &access.admitted,
                false,
            )?;
        }
        let mut spec = scope.to_spec();
        spec["rules"] = json!(to_rules(&access.admitted));
        policies.push((server_policy_name(&id.name), spec));
    }
    // The policy with the Server's name is last, so that a refusal can still take that name.
    let is_valid = policies
        .into_iter()
        .all(|(name, spec)| context.emit_authorization(id, &name, spec));
    is_valid
        .then_some(())
        .ok_or_else(|| "its policy is invalid".to_owned())
}
