//! What Istio's policies require of a pod. No IO.

use cli_core::kubernetes::objects::{ObjectExt, Service, entry};
use cli_core::kubernetes::service;
use cli_core::util::json::ValueExt;
use serde_json::{Value, json};

use super::requirement::{MeshedPod, Need, RequiredPorts, Requirement};

/// The default namespace of the policies that apply to the whole mesh.
const ROOT_NAMESPACE: &str = "istio-system";
const GATEWAY_NAME_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
const WAYPOINT_LABEL: &str = "istio.io/use-waypoint";
const WAYPOINT_NAMESPACE_LABEL: &str = "istio.io/use-waypoint-namespace";

#[derive(Debug, Default)]
pub(super) struct IstioPolicies {
    pub(super) authorization: Vec<Value>,
    pub(super) peer: Vec<Value>,
    pub(super) request: Vec<Value>,
    /// The mesh configuration of each revision.
    pub(super) mesh_configs: Vec<Value>,
    /// The Services, which a policy can target.
    pub(super) services: Vec<Service>,
}

impl IstioPolicies {
    pub(super) fn requirements(&self, pod: MeshedPod<'_>) -> Vec<Requirement> {
        let authorizing = self.authorization.iter().filter(|it| self.applies(it, pod));
        let mut found: Vec<_> = authorizing
            .filter_map(|it| authorization(it, pod))
            .collect();
        for policy in self.request.iter().filter(|it| self.applies(it, pod)) {
            if policy["spec"]["jwtRules"][0].is_object() {
                let kind = "RequestAuthentication";
                found.push(Requirement::of(
                    kind,
                    policy,
                    Need::Token,
                    RequiredPorts::Any,
                ));
            }
        }
        if !pod.is_gateway() {
            found.extend(self.mutual_tls(pod));
        }
        found
    }

    fn is_in_root_namespace(&self, policy: &Value) -> bool {
        let namespace = policy["metadata"]["namespace"].text();
        let root = |config: &Value| {
            config["rootNamespace"].as_str().unwrap_or(ROOT_NAMESPACE) == namespace
        };
        self.mesh_configs.iter().any(root)
            || (self.mesh_configs.is_empty() && namespace == ROOT_NAMESPACE)
    }

    /// Returns whether an AuthorizationPolicy or a RequestAuthentication applies to a pod.
    fn applies(&self, policy: &Value, pod: MeshedPod<'_>) -> bool {
        let spec = &policy["spec"];
        if has_target(policy) {
            let mut targets = spec["targetRefs"].items().chain(spec.get("targetRef"));
            return targets.any(|target| self.is_target(policy, target, pod));
        }
        // Maille creates a gateway's pods, so only a policy that singles them out concerns them.
        (is_in_namespace(policy, pod) || self.is_in_root_namespace(policy))
            && pod.is_selected_by(&spec["selector"])
            && (has_selector(policy) || !pod.is_gateway())
    }

    fn is_target(&self, policy: &Value, target: &Value, pod: MeshedPod<'_>) -> bool {
        let mut services = self
            .services
            .iter()
            .filter(|it| service::selects(it, pod.object));
        // A Service, a pod or a namespace can each choose a waypoint.
        let users = services
            .clone()
            .map(|it| &it.metadata)
            .chain([&pod.object.metadata]);
        let users = users.chain(pod.namespace.map(|it| &it.metadata));
        let mut waypoints = users.filter_map(|metadata| {
            let name = entry(&metadata.labels, WAYPOINT_LABEL).filter(|it| *it != "none")?;
            let namespace = entry(&metadata.labels, WAYPOINT_NAMESPACE_LABEL);
            Some((namespace.unwrap_or(pod.namespace_name()), name))
        });
        let (namespace, name) = (
            policy["metadata"]["namespace"].text(),
            target["name"].text(),
        );
        let is_local = is_in_namespace(policy, pod);
        match target["kind"].text() {
            "Service" => is_local && services.any(|it| it.name() == name),
            "Gateway" => {
                (is_local && pod.object.label(GATEWAY_NAME_LABEL) == Some(name))
                    || waypoints.any(|it| it == (namespace, name))
            }
            "GatewayClass" => self.is_in_root_namespace(policy) && waypoints.next().is_some(),
            _ => false,
        }
    }

    /// Resolves the PeerAuthentications. The narrowest one that sets a mode decides, and the oldest
    /// wins within each scope.
    fn mutual_tls(&self, pod: MeshedPod<'_>) -> Vec<Requirement> {
        let oldest = |matches: &dyn Fn(&Value) -> bool| {
            let candidates = self.peer.iter().filter(|it| matches(it));
            candidates.min_by_key(|it| it["metadata"]["creationTimestamp"].text())
        };
        let of_workload = oldest(&|it| {
            is_in_namespace(it, pod)
                && has_selector(it)
                && pod.is_selected_by(&it["spec"]["selector"])
        });
        let of_namespace = oldest(&|it| is_in_namespace(it, pod) && !has_selector(it));
        let of_mesh = oldest(&|it| self.is_in_root_namespace(it) && !has_selector(it));
        let require =
            |policy, ports| Requirement::of("PeerAuthentication", policy, Need::Identity, ports);

        let (mut found, mut overridden) = (Vec::new(), Vec::new());
        if let Some(policy) = of_workload {
            let ports = policy["spec"]["portLevelMtls"]
                .as_object()
                .into_iter()
                .flatten();
            let modes =
                ports.filter_map(|(port, it)| Some((port.parse::<u32>().ok()?, is_strict(it)?)));
            for (port, is_strict) in modes {
                overridden.push(port);
                found.extend(is_strict.then(|| require(policy, RequiredPorts::Listed(vec![port]))));
            }
        }
        let mut policies = [of_workload, of_namespace, of_mesh].into_iter().flatten();
        let deciding = policies.find_map(|it| Some((it, is_strict(&it["spec"]["mtls"])?)));
        if let Some((policy, true)) = deciding {
            found.push(require(policy, RequiredPorts::AllExcept(overridden)));
        }
        found
    }
}

/// Returns what an AuthorizationPolicy requires, unless it denies nothing.
fn authorization(policy: &Value, pod: MeshedPod<'_>) -> Option<Requirement> {
    let spec = &policy["spec"];
    let is_dry_run = policy["metadata"]["annotations"]["istio.io/dry-run"] == "true";
    let has_rules = spec["rules"].items().next().is_some();
    let allows_all = spec["rules"].items().any(|rule| *rule == json!({}));
    // A waypoint sees only the ports of Services.
    let all = || {
        if has_target(policy) {
            RequiredPorts::Any
        } else {
            RequiredPorts::AllExcept(Vec::new())
        }
    };
    let (need, ports) = match spec["action"].as_str().unwrap_or("ALLOW") {
        _ if is_dry_run => return None,
        "ALLOW" if !allows_all => (Need::AllowList, all()),
        "DENY" if has_rules => (
            Need::Denial,
            named_ports(spec, pod).map_or_else(all, RequiredPorts::Listed),
        ),
        "CUSTOM" if has_rules => (Need::Authorizer, RequiredPorts::Any),
        _ => return None,
    };
    Some(Requirement::of("AuthorizationPolicy", policy, need, ports))
}

/// Returns the ports of the rules, or `None` if one applies to all ports.
fn named_ports(spec: &Value, pod: MeshedPod<'_>) -> Option<Vec<u32>> {
    let mut ports = Vec::new();
    for rule in spec["rules"].items() {
        for to in rule["to"].as_array().filter(|it| !it.is_empty())? {
            let listed = to["operation"]["ports"]
                .as_array()
                .filter(|it| !it.is_empty())?;
            ports.extend(listed.iter().filter_map(|port| pod.port(port)));
        }
    }
    Some(ports)
}

/// Returns `None` if the mode is inherited.
fn is_strict(mtls: &Value) -> Option<bool> {
    let mode = mtls["mode"].as_str().filter(|mode| *mode != "UNSET")?;
    Some(mode == "STRICT")
}

fn is_in_namespace(object: &Value, pod: MeshedPod<'_>) -> bool {
    object["metadata"]["namespace"] == pod.namespace_name()
}

fn has_selector(policy: &Value) -> bool {
    let labels = policy["spec"]["selector"]["matchLabels"].as_object();
    labels.is_some_and(|labels| !labels.is_empty())
}

fn has_target(policy: &Value) -> bool {
    policy["spec"]["targetRef"].is_object() || policy["spec"]["targetRefs"][0].is_object()
}
