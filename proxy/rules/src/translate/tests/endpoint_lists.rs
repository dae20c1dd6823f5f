//! Tests of endpoint translation.

use super::*;
use crate::snapshot::MeshProtocol;

fn assignment(
    extra: &v1::EndpointExtra,
    change: impl FnOnce(&mut ClusterLoadAssignment),
) -> ClusterLoadAssignment {
    let mut message = endpoints(PORT, &[]);
    message.endpoints[0].lb_endpoints = vec![endpoint("[fd00::9]:8080", extra)];
    change(&mut message);
    message
}

#[test]
fn translates_every_field() {
    let message = assignment(&native(), |entry| {
        let endpoint = &mut entry.endpoints[0].lb_endpoints[0];
        endpoint.health_status = base::HealthStatus::Unhealthy.into();
        endpoint.load_balancing_weight = Some(UInt32Value { value: 3 });
    });
    let ResourceValue::Endpoints(found) = read(PORT, &message).unwrap() else {
        panic!("no endpoints");
    };
    let entry = &found.endpoints[0];
    assert_eq!(entry.address.to_string(), "[fd00::9]:8080");
    assert_eq!((entry.health, entry.weight), (EndpointHealth::Unhealthy, 3));
    assert_eq!(
        (&*entry.locality.region, &*entry.locality.zone),
        ("eu", "a")
    );
    let mesh = entry.mesh.as_ref().unwrap();
    assert_eq!(
        (mesh.port, &*mesh.identity),
        (4743, "spiffe://mesh.test/ns/shop/sa/api")
    );
    let plain = v1::EndpointExtra::default();
    let ResourceValue::Endpoints(found) = read(PORT, &assignment(&plain, |_| {})).unwrap() else {
        panic!("no endpoints");
    };
    assert!(found.endpoints[0].mesh.is_none());
}

#[test]
fn envoy_uses_the_mesh_port_and_grpc_the_application_port() {
    for (mesh, form, port) in [
        (v1::Mesh::Native, MeshProtocol::Native, 4743),
        (v1::Mesh::Envoy, MeshProtocol::Plain, 4743),
        (v1::Mesh::Grpc, MeshProtocol::Plain, 8080),
    ] {
        let mut extra = native();
        extra.mesh = mesh.into();
        let ResourceValue::Endpoints(found) = read(PORT, &assignment(&extra, |_| {})).unwrap()
        else {
            panic!("no endpoints");
        };
        let found = found.endpoints[0].mesh.as_ref().unwrap();
        assert_eq!((found.protocol, found.port), (form, port), "{mesh:?}");
    }
}

#[test]
fn invalid_values_are_rejected() {
    let check = |change: fn(&mut v1::EndpointExtra), expected: &str| {
        let mut extra = native();
        change(&mut extra);
        let expected = format!("endpoints[0].lb_endpoints[0].{expected}");
        assert_rejected(PORT, &assignment(&extra, |_| {}), &expected);
    };
    check(|entry| entry.mesh = 9, "mesh: unknown value 9");
    check(
        |entry| entry.mesh_port = 0,
        "mesh_port: 0 is not a valid port",
    );
    check(|entry| entry.identity.clear(), "identity: is empty");
    let unknown = assignment(&native(), |entry| {
        entry.endpoints[0].lb_endpoints[0].health_status = 0;
    });
    assert_rejected(
        PORT,
        &unknown,
        "endpoints[0].lb_endpoints[0].health_status: 0 is not HEALTHY, UNHEALTHY or DRAINING",
    );
    let zero_weight = assignment(&native(), |entry| {
        entry.endpoints[0].lb_endpoints[0].load_balancing_weight = Some(UInt32Value { value: 0 });
    });
    assert_rejected(
        PORT,
        &zero_weight,
        "endpoints[0].lb_endpoints[0].load_balancing_weight: must be greater than zero",
    );
}
