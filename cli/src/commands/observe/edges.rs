//! `maille edges`: who calls whom, and whether with mTLS.

use cli_core::args::resource::ResourceKind;
use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint, or_dash, pluralize};
use cli_core::traffic::{self, EdgeRow, Security};
use serde::Serialize;
use xds_api::maille::v1::TrafficRequest;
use xds_api::maille::v1::traffic_request::Granularity;

use crate::args::traffic::Edges;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EdgesOutput<'a> {
    window_seconds: u32,
    edges: &'a [EdgeRow],
    /// What the result lacks.
    notes: &'a [String],
}

pub(in crate::commands) async fn run(args: &Edges, cluster: &Cluster, printer: Printer) -> Outcome {
    let namespace = traffic::scope_namespace(&args.scope);
    let target = args.target.clone().unwrap_or_default();
    let granularity = match target.kind {
        Some(ResourceKind::Pod | ResourceKind::Workload) => Granularity::Workload,
        Some(ResourceKind::Namespace) if target.name.is_none() => Granularity::Namespace,
        _ => Granularity::Owner,
    };
    let (selector, [from, to]) = (
        target.selector(namespace),
        traffic::selectors(&args.peers, namespace),
    );
    let is_complete = from.is_none() && to.is_none();
    let request = TrafficRequest {
        from,
        to,
        either: Some(selector.clone()),
        ..traffic::edges_request(args.window.time_window, granularity)
    };
    let response = traffic::fetch(cluster, &request, printer).await?;
    let mut edges = traffic::edges(&response.rows);
    let mut notes = traffic::notes(&response);
    let envoys = traffic::envoy_sidecars(cluster, &selector).await?;
    notes.extend(
        envoys.map(|it| {
            format!("plaintext clients of {it} are not shown: Envoy does not report them")
        }),
    );
    let verdict = strict_verdict(&edges, response.window_seconds);
    edges.retain(|edge| !args.plaintext || edge.security == Security::Plaintext);
    let output = EdgesOutput {
        window_seconds: response.window_seconds,
        edges: &edges,
        notes: &notes,
    };
    printer.result(&output, || table(&edges))?;
    if !printer.is_structured() {
        notes.iter().for_each(|note| eprint(note));
        if response.rows.is_empty() {
            eprint(&args.scope.empty_message());
        } else if is_complete && response.silent_controllers.is_empty() {
            eprint(&verdict);
        }
    }
    Ok(())
}

/// Says what strict mTLS would change. Traffic that is already rejected is named separately.
fn strict_verdict(edges: &[EdgeRow], window_seconds: u32) -> String {
    let is_admitted = |edge: &&EdgeRow| {
        let stats = &edge.figures.stats;
        stats.total() > stats.total_denied()
            || stats.connections_open > 0
            || edge.figures.open_requests() > 0
    };
    let plaintext = edges
        .iter()
        .filter(|edge| edge.security == Security::Plaintext);
    let (admitted, rejected): (Vec<_>, Vec<_>) = plaintext.partition(is_admitted);
    match admitted.len() {
        0 if !rejected.is_empty() => format!(
            "no plaintext was admitted in the last {window_seconds} s, but {} denied; `--plaintext` lists them",
            pluralize(rejected.len(), "plaintext edge was", "plaintext edges were")
        ),
        0 => format!(
            "strict mTLS would have rejected none of this traffic in the last {window_seconds} s"
        ),
        count => format!(
            "strict mTLS would reject {}; `--plaintext` lists them",
            pluralize(count, "plaintext edge", "plaintext edges")
        ),
    }
}

fn table(edges: &[EdgeRow]) -> Rows {
    let columns = [
        "client",
        "server",
        "security",
        "identity",
        "success",
        "rps",
        "denied",
        "tcp_conn",
        "in_flight",
        "streams",
        "errors",
    ];
    let mut rows = Rows::new(columns).wide([
        "p50",
        "p99",
        "tcp_bytes",
        "client_id",
        "server_id",
        "body_bytes",
        "statuses",
    ]);
    for edge in edges {
        let it = &edge.figures;
        let account = edge.client_identity.split_once("/ns/");
        rows.push([
            edge.client.to_string(),
            edge.server.to_string(),
            edge.security.label().to_owned(),
            or_dash(&account.map_or("", |(_, path)| path).replace("/sa/", "/")),
            it.success(),
            it.rate(),
            it.denied(),
            it.connections(it.stats.connections_open),
            it.in_flight(),
            it.streams(),
            it.error_summary(),
            it.latency(0.5),
            it.latency(0.99),
            it.byte_rate(it.bytes()),
            or_dash(&edge.client_identity),
            or_dash(&edge.server_identity),
            it.body_rate(),
            it.status_summary(),
        ]);
    }
    rows
}
