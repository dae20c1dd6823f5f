//! The state of a Gateway's Service and Deployment, as its status reports it. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use controller_model::Name;

/// Gateway API's limit on `status.addresses`.
const MAX_ADDRESSES: usize = 16;

/// The state of all provisioned Gateways. Cheap to clone.
pub(crate) type DeployedGateways = Arc<BTreeMap<Name, DeployedGateway>>;

/// The state of one Gateway's objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeployedGateway {
    /// The UID of the Gateway that owns them.
    pub(crate) uid: String,
    /// The entries of `status.addresses`.
    pub(crate) addresses: Vec<Value>,
    /// The reason and the message of `Programmed=False`, if the Gateway cannot serve as requested.
    pub(crate) problem: Option<(&'static str, String)>,
    /// Whether the Service is a load balancer with `externalTrafficPolicy: Cluster`.
    pub(crate) has_cluster_policy: bool,
}

impl DeployedGateway {
    /// Reads the state from the objects, which are null if they do not exist. `requested` are the
    /// Gateway's static addresses, or `None` if it needs no address. `failure` is the error of
    /// applying the objects.
    pub(super) fn read(
        uid: &str,
        service: &Value,
        deployment: &Value,
        requested: Option<&[IpAddr]>,
        failure: Option<String>,
    ) -> Self {
        let needs_address = requested.is_some();
        let requested = requested.unwrap_or_default();
        let assigned = assigned_addresses(service);
        let is_assigned = |address: &IpAddr| {
            let mut parsed = assigned
                .iter()
                .filter_map(|text| text.parse::<IpAddr>().ok());
            parsed.any(|other| other == *address)
        };
        let (usable, unusable): (Vec<IpAddr>, Vec<IpAddr>) =
            requested.iter().copied().partition(is_assigned);
        let addresses: Vec<String> = if !requested.is_empty() {
            usable.iter().map(ToString::to_string).collect()
        } else if assigned.is_empty() {
            strings(&service["spec"]["clusterIPs"]).collect()
        } else {
            assigned
        };
        let problem = if let Some(failure) = failure {
            Some(("NoResources", failure))
        } else if let Some(address) = unusable.first() {
            let message = format!(
                "no load balancer has assigned {address}; if that address is routed to the nodes, \
                 add it to the chart value gateways.externalIPRanges"
            );
            Some(("AddressNotUsable", message))
        } else if needs_address && addresses.is_empty() {
            let message = "the Gateway has no Service, because no listener is accepted";
            Some(("AddressNotAssigned", message.to_owned()))
        } else {
            unready_problem(deployment)
        };
        let addresses = addresses.iter().take(MAX_ADDRESSES);
        Self {
            uid: uid.to_owned(),
            addresses: addresses.map(|text| status_address(text)).collect(),
            problem,
            has_cluster_policy: has_cluster_policy(service),
        }
    }
}

/// Returns whether a Service is a load balancer with `externalTrafficPolicy: Cluster`.
pub(super) fn has_cluster_policy(service: &Value) -> bool {
    let spec = &service["spec"];
    spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Cluster"
}

/// Returns a Service's addresses outside the cluster: its load balancer's, and its external IPs.
fn assigned_addresses(service: &Value) -> Vec<String> {
    let ingress = service["status"]["loadBalancer"]["ingress"].as_array();
    let ingress = ingress.into_iter().flatten();
    let balancers = ingress.filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str()));
    let external = strings(&service["spec"]["externalIPs"]);
    balancers.map(str::to_owned).chain(external).collect()
}

fn strings(list: &Value) -> impl Iterator<Item = String> {
    let items = list.as_array().into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned)
}

fn status_address(text: &str) -> Value {
    let is_ip = text.parse::<IpAddr>().is_ok();
    let kind = if is_ip { "IPAddress" } else { "Hostname" };
    json!({"type": kind, "value": text})
}

/// Returns why a Deployment has no ready pod, or `None` if it has one.
fn unready_problem(deployment: &Value) -> Option<(&'static str, String)> {
    let status = &deployment["status"];
    if status["readyReplicas"].as_u64().unwrap_or(0) > 0 {
        return None;
    }
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let failure = conditions.find(|item| item["type"] == "ReplicaFailure");
    Some(match failure.and_then(|item| item["message"].as_str()) {
        Some(message) => ("NoResources", format!("cannot create a pod: {message}")),
        None => ("Pending", "no pod of the Gateway is ready".to_owned()),
    })
}
