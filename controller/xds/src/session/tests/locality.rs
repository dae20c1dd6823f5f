//! Tests of locality priorities, including a client whose locality changes mid-stream.

use std::collections::BTreeSet;

use prost::Message;
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;

use super::*;
use controller_model::kinds::TrafficDistribution;

const WEB: &str = "shop/web:81";

/// Creates a stream for a client in `locality` that subscribes to the endpoints of a service, which
/// asks for the client's zone.
fn client_in(dialect: Dialect, locality: &str) -> Fixture {
    let mut fixture = Fixture::new();
    set_distribution(&mut fixture, Some(TrafficDistribution::PreferClose));
    fixture
        .log
        .run(move_client(locality))
        .into_result()
        .unwrap();
    fixture.cache.publish(&fixture.log.state).unwrap();
    let client = ClientIdentity {
        workload: Name::new("shop", "caller"),
        max_level: None,
        supports_access_log: true,
        identity: "spiffe://test.mesh/ns/shop/sa/default".into(),
        certificate: [0; 32],
        instance: InstanceClaim::Any,
        dialect,
    };
    let published = fixture.cache.published();
    fixture.session = Session::new(client, &fixture.cache, published);
    fixture.request(TypeUrl::Endpoints, &[WEB]);
    fixture
}

fn set_distribution(fixture: &mut Fixture, distribution: Option<TrafficDistribution>) {
    let mesh = fixture.log.state.mesh();
    let mut web = mesh.services()[&Name::new("shop", "web")].object.clone();
    web.spec.traffic_distribution = distribution;
    fixture.log.run(puts(&web.to_json())).into_result().unwrap();
}

fn move_client(locality: &str) -> Command {
    let locality = match locality {
        "" => String::new(),
        text => format!("locality: {text}"),
    };
    puts(&format!(
        "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: caller, namespace: shop}}\nspec: {{{locality}}}\n"
    ))
}

/// Returns the localities that the client would receive, nearest first.
fn localities_by_priority(fixture: &Fixture) -> Vec<String> {
    let view = ClientView::new(
        &fixture.cache,
        &fixture.session.published,
        &fixture.session.client,
    );
    let found = view.get(TypeUrl::Endpoints, &WEB.into()).unwrap();
    let assignment = ClusterLoadAssignment::decode(found.resource.body().clone()).unwrap();
    let mut groups: Vec<_> = assignment
        .endpoints
        .into_iter()
        .map(|group| {
            let locality = group.locality.unwrap_or_default();
            (
                group.priority,
                format!("{}/{}", locality.region, locality.zone),
            )
        })
        .collect();
    groups.sort();
    groups
        .into_iter()
        .map(|(priority, locality)| format!("{priority} {locality}"))
        .collect()
}

#[test]
fn client_receives_new_priorities_when_its_locality_changes() {
    let mut fixture = client_in(Dialect::Envoy, "eu/a");
    fixture.drain();
    assert_eq!(localities_by_priority(&fixture), ["0 eu/a", "1 eu/b"]);
    let expected = preview(&fixture, &move_client("eu/b"));
    assert_eq!(expected, ["EDS +shop/web:81"]);
    fixture.log.run(move_client("eu/b")).into_result().unwrap();
    fixture.publish();
    assert_eq!(sent_changes(&mut fixture), expected);
    assert_eq!(localities_by_priority(&fixture), ["0 eu/b", "1 eu/a"]);
    fixture.log.run(move_client("eu/c")).into_result().unwrap();
    fixture.publish();
    fixture.drain();
    assert_eq!(localities_by_priority(&fixture), ["0 eu/a", "0 eu/b"]);
}

#[test]
fn client_without_locality_gets_equal_priorities() {
    for dialect in [Dialect::Envoy, Dialect::Grpc] {
        let unlocated = client_in(dialect, "");
        let priorities = localities_by_priority(&unlocated).into_iter();
        let distinct: BTreeSet<char> = priorities.filter_map(|text| text.chars().next()).collect();
        assert_eq!(distinct, ['0'].into(), "{dialect:?}");
    }
    // gRPC receives only healthy endpoints, which are all in one locality.
    assert_eq!(
        localities_by_priority(&client_in(Dialect::Grpc, "eu/b")),
        ["0 eu/a"]
    );
}

#[test]
fn hashing_balancer_ignores_locality() {
    let mut fixture = client_in(Dialect::Envoy, "eu/a");
    fixture.drain();
    assert_eq!(localities_by_priority(&fixture), ["0 eu/a", "1 eu/b"]);
    fixture.log.run(puts("apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: hashed, namespace: shop}\nspec: {targetRef: {name: web, port: 81}, balancer: {type: maglev}}\n")).into_result().unwrap();
    fixture.publish();
    assert_eq!(localities_by_priority(&fixture), ["0 eu/a", "0 eu/b"]);
}

#[test]
fn clients_prefer_their_zone_only_with_traffic_distribution() {
    for dialect in [Dialect::Native, Dialect::Envoy] {
        let mut fixture = client_in(dialect, "eu/b");
        fixture.drain();
        assert_eq!(localities_by_priority(&fixture), ["0 eu/b", "1 eu/a"]);
        set_distribution(&mut fixture, None);
        fixture.publish();
        assert_eq!(localities_by_priority(&fixture), ["0 eu/a", "0 eu/b"]);
    }
}
