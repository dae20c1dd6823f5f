//! Calls to external addresses, node ports and EndpointSlice endpoints stay in the mesh.

use serde_json::json;
use xds_api::maille::v1::Outbound;

use super::cached::{CachedMesh, numbered_pod, slice_endpoint};
use super::*;
use controller_model::{Health, State};

/// Returns the destination that a native sidecar finds at an address.
fn destination(mesh: &CachedMesh, addr: &str) -> Option<String> {
    let listener: Listener =
        mesh.get(Dialect::Native, TypeUrl::Listener, &format!("out/{addr}"))?;
    let metadata = listener.metadata.unwrap().typed_filter_metadata;
    let outbound = Outbound::decode(metadata["maille.v1"].value.clone()).unwrap();
    Some(format!("{}:{}", outbound.service, outbound.port))
}

#[track_caller]
fn check(mesh: &CachedMesh, addr: &str, expected: Option<&str>) {
    assert_eq!(destination(mesh, addr).as_deref(), expected);
    assert_eq!(
        mesh.is_envoy_listener(&format!("out/{addr}")),
        expected.is_some()
    );
}

fn on_node(number: u8) -> Instance {
    Instance {
        node_addresses: vec![format!("10.99.0.{number}")],
        ..numbered_pod(number)
    }
}

#[test]
fn an_external_address_leads_to_the_service_that_has_the_port() {
    let exposure = json!({"addresses": ["192.0.2.1"]});
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    check(&mesh, "192.0.2.1:80", None);
    mesh.put_service("shop/web", json!({"exposure": exposure}));
    mesh.put_service(
        "bank/db",
        json!({"exposure": exposure, "ports": [{"port": 81}]}),
    );
    check(&mesh, "192.0.2.1:80", Some("web:80"));
    check(&mesh, "192.0.2.1:81", Some("db:81"));
    check(&mesh, "192.0.2.1:82", None);
    mesh.put_service("shop/web", json!({}));
    check(&mesh, "192.0.2.1:80", None);
}

#[test]
fn an_external_address_does_not_take_over_a_cluster_ip_or_a_meshed_pod() {
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    mesh.put_pods([numbered_pod(1)]);
    let exposure = json!({"addresses": ["10.96.0.7", "10.0.0.1"]});
    mesh.put_service(
        "bank/db",
        json!({"exposure": exposure, "clusterIPs": ["10.96.0.8"]}),
    );
    assert_eq!(destination(&mesh, "10.96.0.7:80").unwrap(), "web:80");
    assert_eq!(destination(&mesh, "10.0.0.1:80").unwrap(), "web-1:80");
}

#[test]
fn a_node_port_leads_to_its_service_at_the_addresses_of_nodes() {
    let mut mesh = CachedMesh::new();
    mesh.put_pods([on_node(1)]);
    check(&mesh, "10.99.0.1:30080", None);
    mesh.put_service(
        "shop/web",
        json!({"exposure": {"nodePorts": {"30080": 80}}}),
    );
    check(&mesh, "10.99.0.1:30080", Some("web:80"));
    let claim = json!({"addresses": ["10.99.0.1"]});
    let claim = json!({"exposure": claim, "ports": [{"port": 30080}]});
    let mut claimed = CachedMesh::new();
    claimed.put_pods([on_node(1)]);
    claimed.put_service(
        "shop/web",
        json!({"exposure": {"nodePorts": {"30080": 80}}}),
    );
    claimed.put_service("bank/db", claim);
    assert_eq!(destination(&claimed, "10.99.0.1:30080").unwrap(), "web:80");
    check(&mesh, "10.99.0.1:80", None);
    check(&mesh, "10.99.0.2:30080", None);
    mesh.put_pods([on_node(2)]);
    check(&mesh, "10.99.0.2:30080", Some("web:80"));
    let bytes: Vec<u8> = mesh.log.state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap(), mesh.log.state);
    mesh.remove_pod("web-2");
    check(&mesh, "10.99.0.2:30080", None);
}

#[test]
fn envoys_get_a_bounded_number_of_node_port_listeners() {
    let mut mesh = CachedMesh::new();
    mesh.put_pods((1..=100).map(on_node).collect::<Vec<_>>());
    let node_ports = json!({"30080": 80, "30081": 80});
    mesh.put_service("shop/web", json!({"exposure": {"nodePorts": node_ports}}));
    check(&mesh, "10.99.0.100:30080", Some("web:80"));
    assert!(!mesh.is_envoy_listener("out/10.99.0.1:30081"));
    assert_eq!(destination(&mesh, "10.99.0.1:30081").unwrap(), "web:80");
}

#[test]
fn a_slice_endpoint_is_called_with_mtls_in_any_namespace() {
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    mesh.put_pods([slice_endpoint(1, 8080, Health::Healthy)]);
    let uses_mtls = |mesh: &CachedMesh| {
        let assignment: ClusterLoadAssignment = mesh
            .get(Dialect::Envoy, TypeUrl::Endpoints, "shop/web:80")
            .unwrap();
        assignment.endpoints[0].lb_endpoints[0].metadata.is_some()
    };
    assert!(!uses_mtls(&mesh));
    mesh.put_pods([Instance {
        name: Name::new("bank", "db-1"),
        ..numbered_pod(1)
    }]);
    assert!(uses_mtls(&mesh));
}

#[test]
fn envoys_have_a_listener_for_a_pod_in_the_slice_of_a_headless_service() {
    let mut mesh = CachedMesh::new();
    mesh.put_service(
        "shop/web",
        json!({"clusterIPs": [], "selector": {"app": "other"}}),
    );
    mesh.put_pods([numbered_pod(1)]);
    assert!(!mesh.is_envoy_listener("out/10.0.0.1:9090"));
    mesh.put_pods([slice_endpoint(1, 9090, Health::Healthy)]);
    check(&mesh, "10.0.0.1:9090", Some("web:80"));
}
