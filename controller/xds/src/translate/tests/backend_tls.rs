//! The `BackendTLSPolicy` of a Service with an unmeshed endpoint, at feature levels 5 and 6.

use xds_api::maille::v1;

use super::*;
use crate::invalidation::{Invalidation, InvalidationKey, invalidate};
use crate::translate::finalization::backend_tls::backend_tls_changes;

const OBJECTS: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{name: main, port: 80, targetPort: 8443}]}
---
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {name: legacy, namespace: shop, labels: {app: web}}
spec: {addresses: [10.0.9.9], ports: [{port: 8443}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: web, namespace: shop}
spec:
  targetRefs: [{kind: Service, name: web}]
  validation: {hostname: web.test, wellKnownCACertificates: System}
";
const GATEWAY: &str = "---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec: {gatewayClassName: maille, listeners: [{name: http, protocol: HTTP, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}
";

fn mesh_with(objects: &str) -> Mesh {
    let mut log = TestLog::at_level(5);
    log.put(objects).into_result().unwrap();
    log.state.mesh().clone()
}

fn resource<M: Message + Default>(mesh: &Mesh, dialect: Dialect, kind: TypeUrl, name: &str) -> M {
    let found = translate(dialect, mesh, kind, &name.into(), None).unwrap();
    M::decode(found.resource.body().clone()).unwrap()
}

#[test]
fn no_client_sends_plaintext_requests_from_level_6() {
    for (level, is_applied) in [(5, false), (6, true)] {
        let mesh = mesh_with(OBJECTS).at_level(level);
        let cluster =
            |dialect, name: &str| resource::<Cluster>(&mesh, dialect, TypeUrl::Cluster, name);

        let metadata = cluster(Dialect::Native, "shop/web:80").metadata.unwrap();
        let packed = metadata.typed_filter_metadata["maille.v1"].value.clone();
        let destination = v1::Destination::decode(packed).unwrap();
        assert_eq!(destination.sidecars_originate_tls, is_applied);

        let is_tls = |name: &str| {
            let unmeshed = cluster(Dialect::Envoy, name).transport_socket_matches.pop();
            unmeshed.unwrap().transport_socket.unwrap().name == messages::TLS_SOCKET
        };
        assert_eq!(is_tls("shop/web:80"), is_applied);
        assert!(!is_tls(&format!("shop/web:80{}", envoy::OPAQUE_SUFFIX)));

        let assignment: ClusterLoadAssignment =
            resource(&mesh, Dialect::Grpc, TypeUrl::Endpoints, "shop/web:80");
        assert_eq!(assignment.endpoints.is_empty(), is_applied);
    }
}

#[test]
fn finalization_lists_a_policy_only_if_plaintext_may_have_worked() {
    let check = |objects: &str, is_listed: bool| {
        let mesh = mesh_with(objects);
        let changes = backend_tls_changes(&mesh, &|_| true);
        assert_eq!(!changes.is_empty(), is_listed, "{objects}");
        assert!(backend_tls_changes(&mesh, &|_| false).is_empty());
    };
    check(OBJECTS, true);
    check(&format!("{OBJECTS}{GATEWAY}"), false);
    for (old, new) in [
        ("name: web}]", "name: web, sectionName: main}]"),
        ("targetPort: 8443", "targetPort: 8443, appProtocol: https"),
        ("labels: {app: web}", "labels: {app: other}"),
    ] {
        check(&OBJECTS.replace(old, new), false);
    }
}

#[test]
fn requests_are_detected_on_a_port_that_is_declared_as_https() {
    let mesh =
        mesh_with(&OBJECTS.replace("targetPort: 8443", "targetPort: 8443, appProtocol: https"));
    for dialect in [Dialect::Native, Dialect::Envoy] {
        let name = "shop/web:80".into();
        let has_routes = [5, 6].map(|level| {
            translate(dialect, &mesh.at_level(level), TypeUrl::Route, &name, None).is_some()
        });
        assert_eq!(has_routes, [false, true], "{dialect:?}");
    }
}

#[test]
fn envoy_needs_the_system_roots_only_while_an_endpoint_is_unmeshed() {
    let needs_file = |mesh: &Mesh| {
        let cluster: Cluster = resource(mesh, Dialect::Envoy, TypeUrl::Cluster, "shop/web:80");
        let unmeshed = cluster.transport_socket_matches[1]
            .transport_socket
            .as_ref();
        assert_eq!(unmeshed.unwrap().name, messages::TLS_SOCKET);
        String::from_utf8_lossy(&cluster.encode_to_vec()).contains("ca-certificates.crt")
    };
    let mut log = TestLog::new();
    log.put(OBJECTS).into_result().unwrap();
    let before = log.state.mesh().clone();
    log.delete(Kind::Workload, "shop", "legacy")
        .into_result()
        .unwrap();
    assert!(needs_file(&before) && !needs_file(log.state.mesh()));

    let clusters = InvalidationKey::Service(Name::new("shop", "web"));
    let invalidation = invalidate(&before, log.state.mesh());
    assert!(matches!(invalidation, Invalidation::Keys(keys) if keys.contains(&clusters)));
}
