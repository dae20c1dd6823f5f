//! Reduces a flow to the fields that a request groups by.

use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::traffic_request::{Dimension, Granularity};
use xds_api::maille::v1::{Flow, Party, TrafficRequest};

use crate::traffic::view::FlowView;

pub(super) fn row_key(request: &TrafficRequest, view: &FlowView<'_>) -> Flow {
    let mut client = coarsen(view.client, request.clients());
    let mut server = coarsen(view.server, request.servers());
    let mut row = Flow::default();
    for dimension in request.group_by() {
        match dimension {
            Dimension::Security => {
                row.mtls = view.flow.mtls;
                client = view.with_identity(client, view.client);
                server = view.with_identity(server, view.server);
                (client.mesh, server.mesh) = (view.client.mesh, view.server.mesh);
            }
            Dimension::Service => {
                (row.service, row.backend) = (view.service.into(), view.backend.into());
            }
            Dimension::Route => row.route = view.route.into(),
            Dimension::Operation => {
                (row.operation, row.protocol) = (view.flow.operation.clone(), view.flow.protocol);
            }
            Dimension::Authorization => {
                (row.policy, row.audit) = (view.policy.into(), view.audit.into());
                row.port = view.flow.port;
            }
            Dimension::Error => row.error = view.flow.error.clone(),
            Dimension::Unspecified => {}
        }
    }
    Flow {
        client: Some(client),
        server: Some(server),
        ..row
    }
}

/// Returns the group of a party, without its identity and sidecar.
fn coarsen(party: &Party, granularity: Granularity) -> Party {
    let of_kind = |kind: Kind| Party {
        kind: kind.into(),
        namespace: party.namespace.clone(),
        ..Party::default()
    };
    let named = |name: &str| Party {
        name: name.to_owned(),
        owner_kind: party.owner_kind.clone(),
        owner_name: party.owner_name.clone(),
        address: party.address.clone(),
        ..of_kind(party.kind())
    };
    match granularity {
        Granularity::None => Party::default(),
        Granularity::Namespace if party.namespace.is_empty() => of_kind(party.kind()),
        Granularity::Namespace => of_kind(Kind::Namespace),
        Granularity::Owner if !party.owner_name.is_empty() => named(""),
        Granularity::Owner | Granularity::Workload => named(&party.name),
    }
}
