//! The Kubernetes objects of a simulated cluster.

use serde_json::{Value, json};

use super::store::ObjectStore;
use super::topology::{SimulatedPod, SimulatedService, Topology, namespace};

pub(super) const GATEWAY_API: &str = "gateway.networking.k8s.io";
const MAILLE_API: &str = "maille.dev/v1alpha1";
const ZONES: u32 = 3;
/// One Service in this many has a `TrafficPolicy`.
const TRAFFIC_POLICY_DIVISOR: u32 = 5;

/// Stores everything except the pods.
pub(super) fn populate(store: &mut ObjectStore, topology: Topology) {
    for number in 0..topology.nodes() {
        store.insert("nodes", node(number));
    }
    for number in 0..topology.namespaces() {
        store.insert(
            "namespaces",
            json!({"metadata": {"name": namespace(number)}}),
        );
    }
    for target in (0..topology.services()).map(SimulatedService) {
        store.insert("services", service(target));
        if topology.has_policies {
            store.insert("httproutes", route(target));
            store.insert("authorizationpolicies", authorization_policy(target));
            if target.0.is_multiple_of(TRAFFIC_POLICY_DIVISOR) {
                store.insert("trafficpolicies", traffic_policy(target));
            }
        }
    }
}

fn custom_resource(api_version: &str, kind: &str, target: SimulatedService, spec: Value) -> Value {
    let metadata = json!({
        "name": target.name(), "namespace": target.namespace(), "uid": target.name(),
        "generation": 1, "creationTimestamp": "2026-01-01T00:00:00Z",
    });
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
}

fn route(target: SimulatedService) -> Value {
    let backends = json!([{"name": target.name(), "port": 80}]);
    let reports = json!({
        "matches": [{"path": {"type": "PathPrefix", "value": "/reports"}}],
        "timeouts": {"request": "30s"},
        "backendRefs": backends,
    });
    let spec = json!({
        "parentRefs": [{"group": "", "kind": "Service", "name": target.name()}],
        "rules": [reports, {"backendRefs": backends}],
    });
    custom_resource(&format!("{GATEWAY_API}/v1"), "HTTPRoute", target, spec)
}

fn authorization_policy(target: SimulatedService) -> Value {
    let spec = json!({
        "targetRef": {"name": target.name()},
        "rules": [{"from": [{"namespaces": [target.namespace(), "edge"]}]}],
    });
    custom_resource(MAILLE_API, "AuthorizationPolicy", target, spec)
}

fn traffic_policy(target: SimulatedService) -> Value {
    let spec = json!({"targetRef": {"name": target.name()}, "timeout": "5s"});
    custom_resource(MAILLE_API, "TrafficPolicy", target, spec)
}

fn node(number: u32) -> Value {
    let labels = json!({
        "topology.kubernetes.io/region": "earth",
        "topology.kubernetes.io/zone": format!("zone-{}", number % ZONES),
    });
    json!({"metadata": {"name": format!("node-{number}"), "labels": labels}})
}

fn service(service: SimulatedService) -> Value {
    let name = service.name();
    json!({
        "metadata": {"name": name, "namespace": service.namespace(), "uid": name},
        "spec": {
            "selector": {"app": name},
            "clusterIPs": [service.cluster_ip()],
            "ports": [{"name": "http", "port": 80, "targetPort": "http", "appProtocol": "http"}],
        },
    })
}

pub(super) fn pod(pod: SimulatedPod) -> Value {
    let (name, app) = (pod.name(), pod.service().name());
    let owner = json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true,
        "name": format!("{app}-7d4b9c6f58"), "uid": app,
    });
    json!({
        "metadata": {
            "name": name, "namespace": pod.service().namespace(), "uid": name,
            "labels": {"app": app, "version": "v1", "pod-template-hash": "7d4b9c6f58"},
            "annotations": {"maille.dev/injected": "native"},
            "ownerReferences": [owner],
        },
        "spec": {
            "nodeName": format!("node-{}", pod.node()), "serviceAccountName": app,
            "containers": [{"name": "app", "ports": [{"name": "http", "containerPort": 8080}]}],
        },
        "status": {
            "phase": "Running", "podIPs": [{"ip": pod.ip()}],
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    })
}
