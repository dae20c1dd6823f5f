//! `maille stat`: traffic statistics from client load reports (LRS), by service or by client.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::node::ENVOY_AGENT;

use crate::args::stat::{Stat, StatKind};
use crate::cluster::{Client, Cluster};
use crate::failure::Outcome;
use crate::printer::{Format, Printer, Rows, eprint, truncated_list};

/// Maximum number of non-reporting proxies listed.
const MAX_LISTED: usize = 5;
/// The default reporting interval, with a margin. A proxy that takes longer is not waited for.
const REPORT_TIMEOUT: Duration = Duration::from_secs(12);
/// The interval between queries while a report is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Machine-readable output, with the counts of each client.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatOutput {
    window_seconds: u32,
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
    #[serde(flatten)]
    rates: Rates,
}

/// Rates derived from the counts. Each is `null` if its inputs were not reported.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Rates {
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

/// The aggregated counts of one table row.
#[derive(Default)]
struct LoadTotals {
    issued: u64,
    succeeded: u64,
    failed: u64,
    dropped: u64,
    /// Dropped requests that are not counted in `failed`.
    unsent: u64,
    in_progress: u64,
    timed: u64,
    seconds: f64,
    opened: u64,
    open_failed: u64,
    open: u64,
    /// Sum of the clients' request rates. `None` if no client reported a measurement interval.
    per_second: Option<f64>,
}

impl LoadTotals {
    fn add(&mut self, load: &api::Load) {
        self.issued += load.issued;
        self.succeeded += load.succeeded;
        self.failed += load.failed;
        self.dropped += load.dropped;
        // Envoy already counts most dropped requests as failures.
        if load.kind != ENVOY_AGENT {
            self.unsent += load.dropped;
        }
        self.in_progress += load.in_progress;
        self.timed += load.timed;
        self.seconds += load.total_seconds;
        self.opened += load.connections_opened;
        self.open_failed += load.connections_failed;
        self.open += load.connections_open;
        if load.measured_millis > 0 {
            let rate = load.issued as f64 * 1_000.0 / load.measured_millis as f64;
            *self.per_second.get_or_insert_default() += rate;
        }
    }

    fn has_requests(&self) -> bool {
        self.issued + self.succeeded + self.failed + self.dropped + self.in_progress > 0
    }

    fn has_connections(&self) -> bool {
        self.opened + self.open_failed + self.open > 0
    }

    /// Counts completed requests. One that was never sent is also a failure to its caller.
    fn completed(&self) -> u64 {
        self.succeeded + self.failed + self.unsent
    }

    /// Formats the success rate, rounded down so that 100.00% means no failures.
    fn success(&self) -> Option<String> {
        let basis_points = u128::from(self.succeeded) * 10_000;
        let basis_points = basis_points.checked_div(self.completed().into())?;
        Some(format!("{}.{:02}%", basis_points / 100, basis_points % 100))
    }

    fn rates(&self) -> Rates {
        let completed = self.completed();
        Rates {
            success_rate: (completed > 0).then(|| self.succeeded as f64 / completed as f64),
            requests_per_second: self.per_second.filter(|_| self.has_requests()),
            mean_answer_seconds: (self.timed > 0).then(|| self.seconds / self.timed as f64),
        }
    }
}

pub(super) async fn run(args: &Stat, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = request(args);
    let started = Instant::now();
    let mut response = fetch(cluster, &request).await?;
    if printer.is_structured() {
        return printer.result(&to_output(response), Rows::default);
    }
    if is_report_due(&response, Duration::ZERO) {
        eprint("no traffic reported yet; waiting for the proxies' next load reports");
    }
    while is_report_due(&response, started.elapsed()) {
        tokio::time::sleep(POLL_INTERVAL).await;
        response = fetch(cluster, &request).await?;
    }
    notes(&response).iter().for_each(|note| eprint(note));
    if response.loads.is_empty() {
        eprint(&args.scope.empty_message());
    }
    let by_peer = printer.format() == Format::Wide;
    printer.result(&(), || table(args.what.kind, by_peer, &response.loads))
}

async fn fetch(cluster: &Cluster, request: &api::LoadsRequest) -> Outcome<api::LoadsResponse> {
    let call = async |mut client: Client| client.loads(request.clone()).await;
    cluster
        .request("cannot read traffic statistics", call)
        .await
}

/// Returns whether an empty result may only be early: some proxy has not reported in the time
/// `waited` since the command started, and is expected to do so soon.
fn is_report_due(response: &api::LoadsResponse, waited: Duration) -> bool {
    let is_due = |reporter: &api::Reporter| {
        let age = Duration::from_millis(reporter.age_millis);
        reporter.reports && (waited..REPORT_TIMEOUT).contains(&age)
    };
    response.loads.is_empty() && response.reporters.iter().any(is_due)
}

/// Builds the request. A name is `<namespace>/<name>`, or is in the selected namespace.
fn request(args: &Stat) -> api::LoadsRequest {
    let default_namespace = if args.scope.all_namespaces {
        String::new()
    } else {
        args.scope.namespace.clone()
    };
    let parse_name = |text: &Option<String>| match text.as_deref() {
        None => (String::new(), String::new()),
        Some(text) => match text.split_once('/') {
            Some((namespace, name)) => (namespace.to_owned(), name.to_owned()),
            None => (default_namespace.clone(), text.to_owned()),
        },
    };
    let ((mut client_namespace, mut client), (mut service_namespace, mut service)) =
        (parse_name(&args.from), parse_name(&args.to));
    let name = args.what.name.clone();
    match args.what.kind {
        StatKind::Service => {
            (service_namespace, service) =
                subject(&default_namespace, name, (service_namespace, service));
        }
        StatKind::Workload => {
            (client_namespace, client) =
                subject(&default_namespace, name, (client_namespace, client));
        }
    }
    api::LoadsRequest {
        window_seconds: args.time_window,
        service_namespace,
        service,
        client_namespace,
        client,
    }
}

/// Returns the namespace and name of the rows' subject, which `--from` or `--to` may supply.
fn subject(
    default_namespace: &str,
    name: Option<String>,
    flag: (String, String),
) -> (String, String) {
    match name {
        Some(name) => (default_namespace.to_owned(), name),
        None if flag.1.is_empty() => (default_namespace.to_owned(), String::new()),
        None => flag,
    }
}

fn to_output(response: api::LoadsResponse) -> StatOutput {
    let load = |load: api::Load| {
        let mut totals = LoadTotals::default();
        totals.add(&load);
        LoadView {
            rates: totals.rates(),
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
            measured_seconds: seconds(load.measured_millis),
        }
    };
    let reporter = |one: api::Reporter| ReporterView {
        age_seconds: one.reports.then(|| seconds(one.age_millis)),
        client: one.client,
        kind: one.kind,
        reports: one.reports,
    };
    StatOutput {
        window_seconds: response.window_seconds,
        loads: response.loads.into_iter().map(load).collect(),
        reporters: response.reporters.into_iter().map(reporter).collect(),
        silent_controllers: response.silent_controllers,
        full_controllers: response.full_controllers,
    }
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1_000.0
}

/// Returns notes on which proxies reported, and on what is missing from the table.
fn notes(response: &api::LoadsResponse) -> Vec<String> {
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    let mut not_reporting = Vec::new();
    for reporter in &response.reporters {
        if reporter.reports {
            *kinds.entry(&reporter.kind).or_default() += 1;
        } else {
            not_reporting.push(format!("{} ({})", reporter.client, reporter.kind));
        }
    }
    let counts = kinds.iter().map(|(kind, count)| format!("{count} {kind}"));
    let counts: Vec<String> = counts.collect();
    let window = response.window_seconds;
    let mut notes = vec![if counts.is_empty() {
        format!("no proxy reported traffic in the last {window} s")
    } else {
        format!("the last {window} s, as reported by {}", counts.join(", "))
    }];
    if !not_reporting.is_empty() {
        let listed = truncated_list(&not_reporting, not_reporting.len(), MAX_LISTED);
        notes.push(format!("connected, but not reporting: {listed}"));
    }
    for controller in &response.silent_controllers {
        notes.push(format!(
            "{controller} did not respond: the traffic reported to it is missing"
        ));
    }
    for controller in &response.full_controllers {
        notes.push(format!(
            "{controller} reached its limit for traffic reports: some traffic is missing"
        ));
    }
    notes
}

/// Builds one row per service port (or pod port) or client. With `by_peer`, one row per pair.
fn table(end: StatKind, by_peer: bool, loads: &[api::Load]) -> Rows {
    let mut lines: BTreeMap<(String, String), LoadTotals> = BTreeMap::new();
    for load in loads {
        let mut service = format!("{}:{}", load.service, load.port);
        // A pod without a service is already named in `service`.
        if load.pod != load.service
            && let Some((_, pod)) = load.pod.split_once('/')
        {
            service.push_str(&format!(" ({pod})"));
        }
        let client = match load.client.as_str() {
            "" => "(other namespaces)".to_owned(),
            name => name.to_owned(),
        };
        let key = match (end, by_peer) {
            (StatKind::Service, false) => (service, String::new()),
            (StatKind::Service, true) => (service, client),
            (StatKind::Workload, false) => (client, String::new()),
            (StatKind::Workload, true) => (client, service),
        };
        lines.entry(key).or_default().add(load);
    }
    let (subject, other) = match end {
        StatKind::Service => ("service", "from"),
        StatKind::Workload => ("workload", "to"),
    };
    let columns = [subject, "success", "rps", "mean", "in progress", "tcp_conn"];
    let mut rows =
        Rows::new(columns).wide([other, "ok", "failed", "dropped", "tcp opened", "tcp failed"]);
    for ((name, other), totals) in &lines {
        rows.push(cells(name, other, totals));
    }
    rows
}

fn cells(name: &str, other: &str, totals: &LoadTotals) -> [String; 12] {
    let rates = totals.rates();
    let cell = |value: Option<f64>, show: &dyn Fn(f64) -> String| {
        value.map_or_else(|| "-".to_owned(), show)
    };
    let count = |is_known: bool, count: u64| {
        if is_known {
            count.to_string()
        } else {
            "-".to_owned()
        }
    };
    let request = |value| count(totals.has_requests(), value);
    let connection = |value| count(totals.has_connections(), value);
    [
        name.to_owned(),
        totals.success().unwrap_or_else(|| "-".to_owned()),
        cell(rates.requests_per_second, &|rate| format!("{rate:.1}")),
        cell(rates.mean_answer_seconds, &|time| {
            format!("{:.1}ms", time * 1_000.0)
        }),
        request(totals.in_progress),
        connection(totals.open),
        other.to_owned(),
        request(totals.succeeded),
        request(totals.failed),
        request(totals.dropped),
        connection(totals.opened),
        connection(totals.open_failed),
    ]
}

#[cfg(test)]
mod tests;
