//! Queries the controllers for traffic, and says what the result lacks.

use std::time::Duration;

use tokio::time::Instant;
use xds_api::maille::v1::{
    Mesh, TrafficRequest, TrafficResponse, TrafficSelector, WorkloadsRequest, WorkloadsResponse,
};

use crate::args::filter::PeerArgs;
use crate::args::namespace::NamespaceArgs;
use crate::cluster::{Client, Cluster};
use crate::failure::Outcome;
use crate::printer::{Printer, eprint, pluralize};

/// The reason why a response has no path templates.
pub const HIDDEN_PATHS: &str = "paths are hidden, because they need the permission to tap";
/// The interval between queries while reports are due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for reports: the default interval, with a margin.
const MAX_WAIT: Duration = Duration::from_secs(12);

/// Returns the namespace of the flags, which is empty for all namespaces.
pub fn scope_namespace(scope: &NamespaceArgs) -> &str {
    if scope.all_namespaces {
        ""
    } else {
        &scope.namespace
    }
}

/// Returns the selectors of `--from` and `--to`.
pub fn selectors(peers: &PeerArgs, namespace: &str) -> [Option<TrafficSelector>; 2] {
    [&peers.from, &peers.to].map(|peer| peer.as_ref().map(|peer| peer.selector(namespace)))
}

/// Runs a query for a table. If there is no traffic yet but sidecars could report some, waits for
/// one reporting interval. Programs get the result at once.
pub async fn fetch(
    cluster: &Cluster,
    request: &TrafficRequest,
    printer: Printer,
) -> Outcome<TrafficResponse> {
    let query = async || {
        let call = async |mut client: Client| client.traffic(request.clone()).await;
        cluster
            .request("cannot read traffic statistics", call)
            .await
    };
    let mut response = query().await?;
    if response.rows.is_empty()
        && !printer.is_structured()
        && has_sidecars(cluster, request).await?
    {
        eprint("no traffic reported yet; waiting for the proxies' next reports");
        let interval = Duration::from_secs(response.interval_seconds.into());
        let deadline = Instant::now() + MAX_WAIT.min(interval + POLL_INTERVAL);
        while response.rows.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            response = query().await?;
        }
    }
    Ok(response)
}

/// Returns whether any selector of a request selects a meshed workload.
async fn has_sidecars(cluster: &Cluster, request: &TrafficRequest) -> Outcome<bool> {
    for selector in [&request.from, &request.to, &request.either]
        .into_iter()
        .flatten()
    {
        let listed = workloads(cluster, selector).await?.workloads;
        if listed
            .iter()
            .flat_map(|it| &it.party)
            .any(|it| it.mesh() != Mesh::None)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists the selected workloads.
pub async fn workloads(
    cluster: &Cluster,
    selector: &TrafficSelector,
) -> Outcome<WorkloadsResponse> {
    let request = WorkloadsRequest {
        selector: Some(selector.clone()),
        ..WorkloadsRequest::default()
    };
    request_workloads(cluster, request).await
}

/// Lists the workloads that a request selects.
///
/// # Errors
/// No controller responded, or the user may not list them.
pub async fn request_workloads(
    cluster: &Cluster,
    request: WorkloadsRequest,
) -> Outcome<WorkloadsResponse> {
    let call = async |mut client: Client| client.workloads(request.clone()).await;
    cluster.request("cannot list the workloads", call).await
}

/// Counts the selected workloads that have an Envoy, as text. Returns `None` if there are none.
pub async fn envoy_sidecars(
    cluster: &Cluster,
    selector: &TrafficSelector,
) -> Outcome<Option<String>> {
    let workloads = workloads(cluster, selector).await?.workloads;
    let parties = workloads.iter().flat_map(|workload| &workload.party);
    let envoys = parties.filter(|party| party.mesh() == Mesh::Envoy).count();
    Ok((envoys > 0).then(|| pluralize(envoys, "Envoy sidecar", "Envoy sidecars")))
}

/// Returns a note for each controller whose part of the traffic is missing.
pub fn notes(response: &TrafficResponse) -> Vec<String> {
    let silent = response.silent_controllers.iter();
    let mut notes: Vec<String> = silent
        .map(|name| {
            format!("{name} did not respond: traffic that was reported to it may be missing")
        })
        .collect();
    if !response.restarted_controllers.is_empty() {
        let names = response.restarted_controllers.join(", ");
        notes.push(format!(
            "{names} started within the window: earlier traffic may be missing"
        ));
    }
    if response.has_hidden_paths {
        notes.push(HIDDEN_PATHS.to_owned());
    }
    notes
}
