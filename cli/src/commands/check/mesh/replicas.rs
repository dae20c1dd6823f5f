//! Finds the replicas that pass their health checks but fail their traffic. Ejection and failover
//! hide those from their clients.

use std::collections::BTreeSet;

use cli_core::cluster::Cluster;
use cli_core::traffic::PartyView;
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::maille::v1::{TrafficRequest, TrafficRow, TrafficSelector};

use crate::commands::check::{CheckId, Finding};

const ID: CheckId = CheckId::ReplicasServe;
/// The shortest window, so that earlier successes do not hide an outage.
const WINDOW_SECONDS: u32 = 10;
/// Fewer failures say little about a replica.
const MIN_FAILURES: u64 = 5;

/// An application's errors are no fault of the mesh, so this is only a warning. Omits the traffic
/// of `failing_services`, which have their own finding.
pub(super) async fn finding(
    cluster: &Cluster,
    namespace: Option<&str>,
    failing_services: &[String],
) -> Finding {
    let query = async |perspective: Perspective| {
        let request = TrafficRequest {
            window_seconds: WINDOW_SECONDS,
            perspective: perspective.into(),
            servers: Granularity::Workload.into(),
            group_by: vec![Dimension::Service.into()],
            to: namespace.map(|namespace| TrafficSelector {
                namespace: namespace.to_owned(),
                ..TrafficSelector::default()
            }),
            ..TrafficRequest::default()
        };
        let response = cluster.call(async |mut client| client.traffic(request.clone()).await);
        response.await.map(tonic::Response::into_inner)
    };
    // Only clients know of ejections, and only servers count the attempts that were retried.
    let (clients, servers) =
        match tokio::try_join!(query(Perspective::Client), query(Perspective::Server)) {
            Ok(responses) => responses,
            Err(status) => return Finding::unknown(ID, status.message()),
        };
    let rows = clients.rows.iter().chain(&servers.rows);
    let rows = rows.filter(|row| !is_to_any(row, failing_services));
    let failing = BTreeSet::from_iter(rows.filter_map(failing_replica));
    let unreachable = clients.silent_controllers.join(", ");
    let gap = format!("{unreachable} did not report its traffic");
    Finding::from_offenders(
        ID,
        &Vec::from_iter(failing),
        "no replica is ejected, or fails most of its requests",
        "clients have ejected the replica, or most of its requests fail; read its log, and see the errors with `maille routes -n NAMESPACE`",
    )
    .or_warning()
    .unknown_if((!unreachable.is_empty()).then_some(gap.as_str()))
}

/// Returns whether a row's traffic is addressed or routed to one of these `<namespace>/<service>`.
fn is_to_any(row: &TrafficRow, services: &[String]) -> bool {
    let ports = row.flow.iter().flat_map(|it| [&it.service, &it.backend]);
    ports
        .filter_map(|port| port.rsplit_once(':'))
        .any(|(service, _)| services.iter().any(|other| other == service))
}

fn failing_replica(row: &TrafficRow) -> Option<String> {
    let (flow, stats) = row.flow.as_ref().zip(row.stats.as_ref())?;
    let (server, failed) = (PartyView::of(flow.server.as_ref()), stats.total_failed());
    let is_failing = stats.ejections > 0 || (failed >= MIN_FAILURES && failed > stats.total() / 2);
    let is_replica = !server.namespace.is_empty() && server.kind != PartyView::SERVICE;
    (is_failing && is_replica).then(|| server.to_string())
}
