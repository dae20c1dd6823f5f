//! Tests of the config dump's value forms that the snapshot of `/config` does not contain.
#![allow(clippy::unwrap_used)]

use super::*;
use serde_json::json;
use std::time::Duration;

#[test]
fn a_cluster_shows_its_hash_key_and_outlier_detection() {
    let cluster = json!(Cluster {
        external: None,
        backend_tls: None,
        sidecars_originate_tls: false,
        is_http2: false,
        slow_start: None,
        affinity_timeout: None,
        name: "shop/api:80".into(),
        namespace: "shop".into(),
        service: "api".into(),
        port: 80,
        connect_timeout: Duration::from_millis(1_500),
        last_connect_timeout: Duration::from_secs(10),
        balancing: Balancing::RingHash(HashKey::Header(http::header::COOKIE)),
        outlier: Some(OutlierConfig {
            consecutive_5xx: 5,
            consecutive_gateway_failure: 3,
            interval: Duration::from_millis(250),
            base_ejection_time: Duration::from_secs(30),
            max_ejection_time: Duration::from_secs(300),
            max_ejection_percent: 10,
        }),
        limits: ClusterLimits::default(),
        closes_connections: false,
        egress_gateway: None,
        opaque_needs_healthy: false,
    });
    assert_eq!(cluster["connectTimeout"], "1.5s");
    assert_eq!(cluster["balancing"], "ring hash");
    assert_eq!(cluster["hashKey"], "cookie");
    let outlier = json!({
        "consecutive5xx": 5,
        "consecutiveGatewayFailure": 3,
        "interval": "0.25s",
        "baseEjectionTime": "30s",
        "maxEjectionTime": "300s",
        "maxEjectionPercent": 10,
    });
    assert_eq!(cluster["outlier"], outlier);
}

#[test]
fn a_plaintext_endpoint_has_null_mesh_fields() {
    let endpoint = json!(Endpoint {
        rank: 0,
        address: "10.0.0.1:80".parse().unwrap(),
        namespace: "shop".into(),
        workload: "api-1".into(),
        locality: Locality::default(),
        priority: 0,
        health: EndpointHealth::Unhealthy,
        weight: 1,
        mesh: None,
        protocol: Protocol::Detect,
    });
    assert_eq!(endpoint.get("meshPort"), Some(&json!(null)));
    assert_eq!(endpoint.get("identity"), Some(&json!(null)));
}

#[test]
fn a_rule_shows_its_patterns_as_text() {
    let rule = Rule {
        action: RuleAction::WouldDeny,
        policy: "shop/audit".into(),
        identities: vec![Pattern::new("spiffe://mesh.test/*")],
        namespaces: vec!["shop".into()],
        methods: vec!["GET".into()],
        paths: vec![Pattern::new("/admin")],
        conditions: Default::default(),
    };
    let expected = json!({
        "action": "woulddeny",
        "policy": "shop/audit",
        "identities": ["spiffe://mesh.test/*"],
        "namespaces": ["shop"],
        "methods": ["GET"],
        "paths": ["/admin"],
    });
    assert_eq!(json!(rule), expected);
}

#[test]
fn roots_are_a_list_of_fingerprints() {
    let roots = Roots {
        names: crate::snapshot::DomainNames::default(),
        peered: Default::default(),
        trust_domain: "mesh.test".into(),
        certificates: vec![b"abc".to_vec()],
        revoked: Arc::default(),
    };
    let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(json!(roots), json!([sha256]));
}
