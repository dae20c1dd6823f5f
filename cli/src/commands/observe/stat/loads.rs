//! The clients' load reports (LRS) in the JSON output of `maille stat`, with one entry for each
//! client and Service port.

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use serde::Serialize;
use xds_api::maille::v1 as api;
use xds_api::node::ENVOY_AGENT;

/// The longest window for which controllers retain load reports.
const MAX_WINDOW_SECONDS: u32 = 300;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LoadsOutput {
    loads: Vec<LoadView>,
    reporters: Vec<ReporterView>,
    /// Controllers that did not respond.
    silent_controllers: Vec<String>,
    /// Controllers that dropped reports because they reached their limit.
    full_controllers: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LoadView {
    service: String,
    port: u32,
    /// The pod that was addressed directly. Empty if the request went through the service.
    pod: String,
    /// Empty for the aggregate of the clients that the caller cannot view.
    client: String,
    kind: String,
    issued: u64,
    succeeded: u64,
    failed: u64,
    dropped: u64,
    in_progress: u64,
    connections_opened: u64,
    connections_failed: u64,
    connections_open: u64,
    measured_seconds: f64,
    /// Each rate is `null` if its inputs were not reported.
    success_rate: Option<f64>,
    requests_per_second: Option<f64>,
    mean_answer_seconds: Option<f64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReporterView {
    client: String,
    kind: String,
    reports: bool,
    /// Time since the last report.
    age_seconds: Option<f64>,
}

/// Fetches the load reports that correspond to a query. They know only workloads and Services, so
/// they are empty if a selector has another kind. `silent_controllers` are those of the query.
pub(super) async fn fetch(
    cluster: &Cluster,
    query: &api::TrafficRequest,
    mut silent_controllers: Vec<String>,
) -> Outcome<LoadsOutput> {
    let [from, to] = [&query.from, &query.to].map(|it| it.clone().unwrap_or_default());
    let is_expressible =
        matches!(&*from.kind, "" | "Workload") && matches!(&*to.kind, "" | "Service");
    let request = api::LoadsRequest {
        window_seconds: query.window_seconds.min(MAX_WINDOW_SECONDS),
        service_namespace: to.namespace,
        service: to.name,
        client_namespace: from.namespace,
        client: from.name,
    };
    let call = async |mut client: Client| client.loads(request.clone()).await;
    let response = cluster
        .request("cannot read traffic statistics", call)
        .await?;
    silent_controllers.extend(response.silent_controllers);
    silent_controllers.sort();
    silent_controllers.dedup();
    let loads = response.loads.into_iter().filter(|_| is_expressible);
    Ok(LoadsOutput {
        loads: loads.map(load_view).collect(),
        reporters: response.reporters.into_iter().map(reporter_view).collect(),
        silent_controllers,
        full_controllers: response.full_controllers,
    })
}

fn load_view(load: api::Load) -> LoadView {
    // Envoy already counts most dropped requests as failures.
    let unsent = if load.kind == ENVOY_AGENT {
        0
    } else {
        load.dropped
    };
    let completed = load.succeeded as f64 + load.failed as f64 + unsent as f64;
    let counts = [
        load.issued,
        load.succeeded,
        load.failed,
        load.dropped,
        load.in_progress,
    ];
    let has_rate = counts != [0; 5] && load.measured_millis > 0;
    let measured_seconds = seconds(load.measured_millis);
    LoadView {
        success_rate: (completed > 0.0).then(|| load.succeeded as f64 / completed),
        requests_per_second: has_rate.then(|| load.issued as f64 / measured_seconds),
        mean_answer_seconds: (load.timed > 0).then(|| load.total_seconds / load.timed as f64),
        service: load.service,
        port: load.port,
        pod: load.pod,
        client: load.client,
        kind: load.kind,
        issued: load.issued,
        succeeded: load.succeeded,
        failed: load.failed,
        dropped: load.dropped,
        in_progress: load.in_progress,
        connections_opened: load.connections_opened,
        connections_failed: load.connections_failed,
        connections_open: load.connections_open,
        measured_seconds,
    }
}

fn reporter_view(reporter: api::Reporter) -> ReporterView {
    ReporterView {
        age_seconds: reporter.reports.then(|| seconds(reporter.age_millis)),
        client: reporter.client,
        kind: reporter.kind,
        reports: reporter.reports,
    }
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_requests_count_as_failures_once() {
        let check = |kind: &str, expected: f64| {
            let view = load_view(api::Load {
                kind: kind.to_owned(),
                issued: 8,
                succeeded: 6,
                failed: 2,
                dropped: 2,
                measured_millis: 4_000,
                ..api::Load::default()
            });
            let rates = (
                view.success_rate,
                view.requests_per_second,
                view.mean_answer_seconds,
            );
            assert_eq!(rates, (Some(expected), Some(2.0), None));
        };
        check(ENVOY_AGENT, 0.75);
        check("maille-proxy", 0.6);
    }
}
