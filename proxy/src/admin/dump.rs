//! Config dump: the snapshot as readable JSON. Maps are sorted, so that dumps can be diffed.

use crate::snapshot::{
    Balancing, Cluster, Endpoint, HashKey, Host, InboundPort, InboundResource, Listener, Pattern,
    ResourceMap, Roots, Rule, Snapshot,
};
use serde_json::{Map, Value, json};
use std::fmt::Debug;
use std::time::Duration;

/// Renders a snapshot.
pub(super) fn dump(snapshot: &Snapshot) -> Value {
    json!({
        "incarnation": snapshot.incarnation,
        "index": snapshot.index,
        "inbound": snapshot.inbound.as_deref().map(inbound),
        "listeners": by_name(&snapshot.listeners, listener),
        "routes": by_name(&snapshot.routes, |routes| json!(routes)),
        "clusters": by_name(&snapshot.clusters, cluster),
        "endpoints": by_name(&snapshot.endpoints, |items| {
            items.endpoints.iter().map(endpoint).collect()
        }),
        "hosts": by_name(&snapshot.hosts, host),
        "roots": by_name(&snapshot.roots, roots),
    })
}

fn by_name<T>(items: &ResourceMap<T>, show: impl Fn(&T) -> Value) -> Value {
    let entry =
        |(name, item): (&std::sync::Arc<str>, &std::sync::Arc<T>)| (name.to_string(), show(item));
    Value::Object(items.iter().map(entry).collect::<Map<_, _>>())
}

/// Renders an enum variant's name in lower case.
fn variant_name(value: impl Debug) -> Value {
    format!("{value:?}").to_lowercase().into()
}

fn seconds(duration: Duration) -> Value {
    format!("{}s", duration.as_secs_f64()).into()
}

fn inbound(inbound: &InboundResource) -> Value {
    let ports = inbound.ports.iter();
    let ports = ports.map(|(number, item)| (number.to_string(), port(item)));
    let upstreams = inbound.upstreams.iter();
    let upstreams = upstreams.map(|item| json!({ "listen": item.listen, "target": *item.target }));
    json!({
        "namespace": *inbound.namespace,
        "workload": *inbound.workload,
        "identity": *inbound.identity,
        "ports": ports.collect::<Map<_, _>>(),
        "default": port(&inbound.default),
        "upstreams": upstreams.collect::<Vec<_>>(),
    })
}

fn port(port: &InboundPort) -> Value {
    json!({
        "protocol": variant_name(port.protocol),
        "mtls": variant_name(port.mtls),
        "defaultDeny": port.default_deny,
        "auditedBy": port.audited_by.as_deref(),
        "rules": port.rules.iter().map(rule).collect::<Vec<_>>(),
    })
}

fn rule(rule: &Rule) -> Value {
    let patterns = |list: &[Pattern]| list.iter().map(pattern).collect::<Vec<_>>();
    json!({
        "action": variant_name(rule.action),
        "policy": *rule.policy,
        "identities": patterns(&rule.identities),
        "namespaces": rule.namespaces.iter().map(|text| &**text).collect::<Vec<_>>(),
        "methods": rule.methods.iter().map(|text| &**text).collect::<Vec<_>>(),
        "paths": patterns(&rule.paths),
    })
}

fn pattern(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Exact(text) => text.to_string(),
        Pattern::Prefix(text) => format!("{text}*"),
    }
}

fn listener(listener: &Listener) -> Value {
    json!({
        "namespace": *listener.namespace,
        "service": *listener.service,
        "port": listener.port,
        "protocol": variant_name(listener.protocol),
        "routes": listener.routes.as_deref(),
        "opaque": listener.opaque,
    })
}

fn cluster(cluster: &Cluster) -> Value {
    let (balancing, key) = match &cluster.balancing {
        Balancing::PeakEwma => ("peak ewma", None),
        Balancing::LeastRequest => ("least request", None),
        Balancing::RoundRobin => ("round robin", None),
        Balancing::RingHash(key) => ("ring hash", Some(key)),
        Balancing::Maglev(key) => ("maglev", Some(key)),
    };
    let key = key.map(|key| match key {
        HashKey::Client => "client address",
        HashKey::Header(name) => name.as_str(),
    });
    let outlier = cluster.outlier.as_ref().map(|item| {
        json!({
            "consecutive5xx": item.consecutive_5xx,
            "consecutiveGatewayFailure": item.consecutive_gateway_failure,
            "interval": seconds(item.interval),
            "baseEjectionTime": seconds(item.base_ejection_time),
            "maxEjectionTime": seconds(item.max_ejection_time),
            "maxEjectionPercent": item.max_ejection_percent,
        })
    });
    let limits = &cluster.limits;
    json!({
        "namespace": *cluster.namespace,
        "service": *cluster.service,
        "port": cluster.port,
        "connectTimeout": seconds(cluster.connect_timeout),
        "balancing": balancing,
        "hashKey": key,
        "outlier": outlier,
        "limits": {
            "maxConnections": limits.max_connections,
            "maxPendingRequests": limits.max_pending_requests,
            "maxRequests": limits.max_requests,
            "retryBudgetPercent": limits.retry_budget.percent,
            "minRetryConcurrency": limits.retry_budget.min_concurrency,
        },
    })
}

fn endpoint(item: &Endpoint) -> Value {
    json!({
        "address": item.address,
        "namespace": *item.namespace,
        "workload": *item.workload,
        "region": *item.locality.region,
        "zone": *item.locality.zone,
        "priority": item.priority,
        "health": variant_name(item.health),
        "weight": item.weight,
        "meshPort": item.mesh.as_ref().map(|mesh| mesh.port),
        "identity": item.mesh.as_ref().map(|mesh| &*mesh.identity),
    })
}

fn host(host: &Host) -> Value {
    json!({
        "namespace": *host.namespace,
        "service": *host.service,
        "addresses": host.addresses,
        "ttlSeconds": host.ttl_seconds,
    })
}

fn roots(roots: &Roots) -> Value {
    let fingerprint = |der: &Vec<u8>| {
        let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, der);
        hex::encode(hash)
    };
    roots.certificates.iter().map(fingerprint).collect()
}
