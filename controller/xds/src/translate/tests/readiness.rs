//! Which endpoints of a Kubernetes Service the clients receive.

use serde_json::json;
use xds_api::envoy::config::core::v3::HealthStatus;
use xds_api::envoy::config::core::v3::address::Address;
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;

use super::cached::{CachedMesh, numbered_pod, slice_endpoint};
use super::*;
use controller_model::{Health, MeshMode};

fn unready(number: u8) -> Instance {
    Instance {
        other_ports: Some(Health::Unhealthy as i32),
        ..numbered_pod(number)
    }
}

fn draining(number: u8) -> Instance {
    Instance {
        draining: true,
        ..unready(number)
    }
}

/// Checks that all clients receive exactly the endpoints with these numbers, as healthy.
#[track_caller]
fn check(mesh: &CachedMesh, expected: &[u8]) {
    let expected: Vec<_> = expected
        .iter()
        .map(|item| format!("10.0.0.{item}"))
        .collect();
    for dialect in Dialect::ALL {
        let assignment: ClusterLoadAssignment = mesh
            .get(dialect, TypeUrl::Endpoints, "shop/web:80")
            .unwrap();
        let mut found = Vec::new();
        for item in assignment
            .endpoints
            .into_iter()
            .flat_map(|group| group.lb_endpoints)
        {
            assert_eq!(item.health_status(), HealthStatus::Healthy, "{dialect:?}");
            let HostIdentifier::Endpoint(host) = item.host_identifier.unwrap();
            let Address::SocketAddress(socket) = host.address.unwrap().address.unwrap();
            found.push(socket.address);
        }
        found.sort();
        assert_eq!(found, expected, "{dialect:?}");
    }
}

#[test]
fn ready_endpoints_come_first_then_draining_ones_then_none() {
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    mesh.put_pods([numbered_pod(1), draining(2), unready(3)]);
    check(&mesh, &[1]);
    mesh.put_pods([unready(1)]);
    check(&mesh, &[2]);
    mesh.put_pods([unready(2)]);
    check(&mesh, &[]);
    mesh.put_pods([draining(2)]);
    mesh.put_service("shop/web", json!({"publishNotReadyAddresses": true}));
    check(&mesh, &[1, 2, 3]);
}

#[test]
fn a_local_service_falls_back_to_draining_endpoints_on_the_same_node() {
    let on_node = |node: &str, pod| Instance {
        node: node.to_owned(),
        ..pod
    };
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({"internalTrafficPolicy": "Local"}));
    mesh.put_pods([on_node("one", draining(1)), on_node("two", numbered_pod(2))]);
    check(&mesh, &[1]);
}

#[test]
fn a_service_with_a_selector_also_has_the_endpoints_of_its_slices() {
    let unmeshed = Instance {
        mesh: MeshMode::None as i32,
        mesh_port: 0,
        ..numbered_pod(1)
    };
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({"publishNotReadyAddresses": true}));
    mesh.put_pods([unmeshed]);
    check(&mesh, &[1]);
    mesh.put_pods([
        slice_endpoint(1, 8080, Health::Healthy),
        slice_endpoint(2, 9090, Health::Healthy),
        slice_endpoint(3, 9090, Health::Unhealthy),
    ]);
    check(&mesh, &[1, 2]);
    let web = Name::new("shop", "web");
    let ports = |mesh: &Mesh| -> Vec<u16> {
        mesh.endpoints(&web, 80)
            .iter()
            .map(|item| item.port)
            .collect()
    };
    assert_eq!(ports(mesh.log.state.mesh()), [8080, 8080, 9090, 9090]);
    mesh.remove_pod("listed-2");
    check(&mesh, &[1]);
}
