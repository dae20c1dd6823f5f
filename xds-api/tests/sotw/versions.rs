//! Rules A and B: types, versions, nonces, ACK and NACK.

use xds_api::resource::Version;
use xds_api::sotw::{AckResult, RequestError, Server};
use xds_api::type_url::TypeUrl;

use crate::mesh::FakeMesh;
use crate::script::{check, request};

#[test]
fn request_without_a_type_closes_the_stream() {
    let mut server = Server::state_of_the_world();
    let mut untyped = request(TypeUrl::Cluster, &[]);
    untyped.type_url.clear();
    let request = server.to_delta(untyped);
    assert_eq!(server.request(request), Err(RequestError::NoType));
}

#[test]
fn unknown_type_is_ignored() {
    let mut server = Server::state_of_the_world();
    let mut unknown = request(TypeUrl::Cluster, &["a"]);
    unknown.type_url = "type.googleapis.com/envoy.Nope".into();
    let request = server.to_delta(unknown);
    assert_eq!(server.request(request).unwrap().kind, None);
    assert!(server.next(&FakeMesh::default()).is_none());
}

#[test]
fn types_are_independent() {
    check(
        "A5",
        "mesh CDS a=1
         mesh LDS a=1
         > CDS a
         < CDS 1: a=1
         > LDS a
         < LDS 2: a=1
         > CDS a !nack:bad
         mesh LDS a=2
         mesh CDS a=2
         < CDS 3: a=2
         > LDS a !ack:2
         < LDS 4: a=2",
    );
}

#[test]
fn nonce_of_another_type_is_ignored() {
    check(
        "A5",
        "mesh CDS a=1
         mesh LDS a=1
         > CDS a
         < CDS 1: a=1
         > LDS a
         < LDS 2: a=1
         > CDS a !ack:2
         mesh CDS a=2
         > CDS a !ack:1
         < CDS 3: a=2",
    );
}

/// Returns the version of the response to a request for these names.
fn version(mesh: &FakeMesh, kind: TypeUrl, names: &[&str]) -> Version {
    let mut server = Server::state_of_the_world();
    let request = server.to_delta(request(kind, names));
    server.request(request).unwrap();
    server.next(mesh).unwrap().version.unwrap()
}

#[test]
fn version_depends_only_on_the_resources() {
    let mut mesh = FakeMesh::default();
    mesh.set(TypeUrl::Cluster, "a", "1");
    mesh.set(TypeUrl::Cluster, "b", "1");
    let combined = version(&mesh, TypeUrl::Cluster, &[]);
    assert_eq!(combined, version(&mesh, TypeUrl::Cluster, &["b", "a"]));
    assert_ne!(combined, version(&mesh, TypeUrl::Cluster, &["a"]));
    mesh.set(TypeUrl::Cluster, "a", "2");
    let changed = version(&mesh, TypeUrl::Cluster, &[]);
    assert_ne!(combined, changed);
    mesh.set(TypeUrl::Cluster, "a", "1");
    assert_eq!(combined, version(&mesh, TypeUrl::Cluster, &[]));
}

#[test]
fn partial_response_has_the_version_of_all_held_resources() {
    let mut mesh = FakeMesh::default();
    mesh.set(TypeUrl::Endpoints, "a", "1");
    mesh.set(TypeUrl::Endpoints, "b", "1");
    let mut server = Server::state_of_the_world();
    let first = server.to_delta(request(TypeUrl::Endpoints, &["a", "b"]));
    server.request(first).unwrap();
    let nonce = server.next(&mesh).unwrap().nonce.to_string();
    let mut ack = request(TypeUrl::Endpoints, &["a", "b"]);
    ack.response_nonce = nonce;
    let ack = server.to_delta(ack);
    server.request(ack).unwrap();
    mesh.set(TypeUrl::Endpoints, "b", "2");
    server.changed(TypeUrl::Endpoints, &"b".into());
    let response = server.next(&mesh).unwrap();
    assert_eq!(response.resources.len(), 1);
    let fresh = version(&mesh, TypeUrl::Endpoints, &["a", "b"]);
    assert_eq!(response.version, Some(fresh));
}

#[test]
fn error_detail_marks_a_nack_regardless_of_the_version() {
    let mut mesh = FakeMesh::default();
    mesh.set(TypeUrl::Cluster, "a", "1");
    let mut server = Server::state_of_the_world();
    let first = server.to_delta(request(TypeUrl::Cluster, &[]));
    server.request(first).unwrap();
    let mut reply = request(TypeUrl::Cluster, &[]);
    reply.response_nonce = server.next(&mesh).unwrap().nonce.to_string();
    reply.version_info = "an older one".into();
    let ack = server.to_delta(reply.clone());
    assert_eq!(
        server.request(ack).unwrap().verdict,
        Some(AckResult::Accepted)
    );
    mesh.set(TypeUrl::Cluster, "a", "2");
    server.changed(TypeUrl::Cluster, &"a".into());
    let response = server.next(&mesh).unwrap();
    reply.response_nonce = response.nonce.to_string();
    reply.version_info = response.version.unwrap().to_string();
    reply.error_detail = Some(xds_api::google::rpc::Status {
        message: "no".into(),
        ..Default::default()
    });
    let nack = server.to_delta(reply);
    let outcome = server.request(nack).unwrap();
    assert_eq!(outcome.verdict, Some(AckResult::Rejected("no".into())));
}

#[test]
fn nacked_resource_is_not_resent_until_it_changes() {
    check(
        "B5",
        "mesh CDS a=1
         > CDS
         < CDS 1: a=1
         > CDS !nack:bad
         mesh CDS a=1
         > CDS !ack:1
         mesh CDS a=2
         < CDS 2: a=2",
    );
}

#[test]
fn names_in_a_nack_still_apply() {
    check(
        "B7",
        "mesh EDS a=1 b=1
         > EDS a
         < EDS 1: a=1
         > EDS a b !nack:bad
         < EDS 2: b=1",
    );
}

#[test]
fn names_apply_even_with_a_stale_nonce() {
    check(
        "B8",
        "mesh EDS a=1 b=1 c=1
         > EDS a
         < EDS 1: a=1
         > EDS a !ack:1
         mesh EDS a=2
         < EDS 2: a=2
         > EDS a b !ack:1
         > EDS a b c !ack:1
         mesh EDS a=3
         > EDS a b c !ack:2
         < EDS 3: a=3 b=1 c=1",
    );
}

#[test]
fn nonce_of_an_earlier_stream_is_not_an_ack() {
    check(
        "B8",
        "mesh CDS a=1
         > CDS a !ack:7 !version:1
         < CDS 1: a=1
         > CDS a !ack:7
         mesh CDS a=2
         > CDS a !ack:1
         < CDS 2: a=2",
    );
}

#[test]
fn empty_nonce_only_subscribes_while_a_response_is_in_flight() {
    check(
        "B9",
        "mesh CDS a=1 b=1
         > CDS a
         < CDS 1: a=1
         > CDS a b
         > CDS a b !ack:1
         < CDS 2: a=1 b=1
         > CDS a b !ack:2",
    );
}

#[test]
fn ack_without_changes_gets_no_response() {
    check(
        "B11",
        "mesh CDS a=1
         mesh EDS a=1
         > CDS a
         < CDS 1: a=1
         > CDS a !ack
         > CDS a !ack:1
         > CDS a
         > EDS a
         < EDS 2: a=1
         > EDS a !ack
         > EDS a !ack:2
         mesh CDS a=1",
    );
}

#[test]
fn changes_are_coalesced_while_a_response_is_in_flight() {
    check(
        "B12",
        "mesh EDS a=1 b=1 c=1
         > EDS a
         < EDS 1: a=1
         > EDS a b !ack:0
         mesh EDS a=2
         mesh EDS a=3
         > EDS a c !ack:0
         > EDS a c !ack:1
         < EDS 2: a=3 c=1",
    );
}

#[test]
fn late_ack_delays_only_its_own_type() {
    check(
        "B13",
        "mesh CDS a=1
         mesh EDS a=1
         > CDS
         < CDS 1: a=1
         > EDS a
         < EDS 2: a=1
         > EDS a !ack
         mesh CDS a=2
         mesh EDS a=2
         < EDS 3: a=2",
    );
}
