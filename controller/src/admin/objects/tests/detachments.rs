//! Tests of the warnings about lost protection, and about shared Services.

use super::*;

const GATEWAY: &str = "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: edge}, spec: {gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}}\n---\n";

#[tokio::test]
async fn a_warning_names_only_a_policy_that_the_caller_may_view() {
    let mut fixture = Fixture::new();
    let route = route("r", "web", "web", 80)
        .replace("kind: Service, name: web", "name: edge, namespace: edge");
    let policy = "{apiVersion: maille.dev/v1alpha1, kind: RateLimitPolicy, metadata: {name: p}, spec: {targetRef: {kind: HTTPRoute, name: r}, total: {requests: 1}}}";
    let objects = [GATEWAY, &service("web"), &route, policy].concat();
    fixture.apply(&objects).await.unwrap();
    let narrowed = GATEWAY.replace("All", "Same");
    let named = "RateLimitPolicy default/p loses its target";
    let response = fixture.request(&narrowed, "", 0, true).await.unwrap();
    assert!(response.warnings[0].starts_with(named), "{response:?}");
    fixture.principal = Principal::editor_of("edge");
    let response = fixture.apply(&narrowed).await.unwrap();
    let [warning] = &response.warnings[..] else {
        panic!("{response:?}");
    };
    assert!(!warning.contains("default"), "{warning}");
}

#[tokio::test]
async fn a_peering_lists_the_exports_that_it_begins_to_share() {
    let fixture = Fixture::new();
    let export =
        "{apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, metadata: {name: web}}";
    fixture.apply(&(service("web") + export)).await.unwrap();
    let mut root = rcgen::CertificateParams::default();
    root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root = root
        .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap();
    let root = xds_api::runtime::pem::certificate(root.der());
    for (namespace, is_listed) in [("bank", false), ("default", true), ("default", false)] {
        let peering = serde_json::json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "Peering", "metadata": {"name": "east"},
            "spec": {"trustDomain": "east.test", "roots": root, "controllers": ["192.0.2.1:4700"], "exportNamespaces": [namespace]},
        });
        let warnings = fixture.apply(&peering.to_string()).await.unwrap().warnings;
        assert_eq!(
            warnings.concat().contains("default/web"),
            is_listed,
            "{warnings:?}"
        );
    }
}

impl Fixture {}
