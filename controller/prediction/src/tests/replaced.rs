//! The flows of clients that have been replaced, or have stopped.

use serde_json::json;
use xds_api::maille::v1::{self as api, party};

use super::as_user_of_shop;
use super::shop::{allow, cluster};
use crate::impact;
use controller_model::testing::observe::{pod, source, user_settings};
use controller_model::{Instance, MeshMode, Observe, Owner};

const JOB: &str = "spiffe://test.mesh/ns/shop/sa/job";

/// Returns a flow of the Deployment `shop/app`, which uses mTLS if it has an identity.
fn row(mesh: api::Mesh, identity: &str) -> api::TrafficRow {
    let party = api::Party {
        kind: party::Kind::Workload.into(),
        namespace: "shop".into(),
        owner_kind: "Deployment".into(),
        owner_name: "app".into(),
        identity: identity.into(),
        mesh: mesh.into(),
        ..api::Party::default()
    };
    let server = api::Party {
        mesh: api::Mesh::Native.into(),
        ..party.clone()
    };
    api::TrafficRow {
        flow: Some(api::Flow {
            client: Some(party),
            server: Some(server),
            service: "shop/web:80".into(),
            operation: "GET /".into(),
            mtls: !identity.is_empty(),
            ..api::Flow::default()
        }),
        stats: Some(api::TrafficStats::default()),
        ..api::TrafficRow::default()
    }
}

/// Makes mTLS strict, and admits only one identity. Returns the number of flows, and for each
/// denied one whether its client has stopped.
fn tighten(pods: &[MeshMode], admitted: &str, rows: Vec<api::TrafficRow>) -> (u32, Vec<bool>) {
    let mut cluster = cluster(&[]);
    let pods = pods.iter().zip(1..).map(|(mode, number)| {
        let name = format!("app-{number}");
        Instance {
            addresses: vec![format!("10.0.1.{number}")],
            labels: [].into(),
            mesh: *mode as i32,
            identity: JOB.into(),
            owner: Some(Box::new(Owner::new("Deployment", "app"))),
            ..pod(&name, source(&name, 1))
        }
    });
    cluster.observe(Observe {
        pods: pods.collect(),
        ..Observe::default()
    });
    let before = cluster.0.state.mesh().clone();
    cluster.0.run(user_settings("{mtls: {mode: Strict}}"));
    let (kind, name, spec) = allow(json!({"from": [{"identities": [admitted]}]}));
    cluster.put(kind, name, &spec);
    let traffic = api::TrafficResponse {
        rows,
        ..api::TrafficResponse::default()
    };
    let found = as_user_of_shop(|it| impact([&before, cluster.0.state.mesh()], it, &traffic));
    let changes = found.changes.iter().map(|it| it.is_client_stopped);
    (found.flows, changes.collect())
}

#[test]
fn a_replaced_pods_flow_is_that_of_its_successors() {
    let both = || vec![row(api::Mesh::None, ""), row(api::Mesh::Native, JOB)];
    assert_eq!(tighten(&[MeshMode::Native], JOB, both()), (1, vec![]));
    let in_rollout = [MeshMode::Native, MeshMode::None];
    assert_eq!(tighten(&in_rollout, JOB, both()), (2, vec![false]));
    let former = vec![row(api::Mesh::Native, &JOB.replace("job", "old"))];
    assert_eq!(tighten(&[MeshMode::Native], JOB, former), (1, vec![]));
}

#[test]
fn a_stopped_clients_flow_is_kept_and_marked() {
    let meshed = || vec![row(api::Mesh::Native, JOB)];
    assert_eq!(tighten(&[], JOB, meshed()), (1, vec![]));
    let other = JOB.replace("job", "other");
    assert_eq!(tighten(&[], &other, meshed()), (1, vec![true]));
    let plaintext = vec![row(api::Mesh::None, "")];
    assert_eq!(tighten(&[], JOB, plaintext), (1, vec![true]));
}
