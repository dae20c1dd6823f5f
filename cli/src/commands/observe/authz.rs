//! `maille authz`: allowed, denied and audited traffic, by policy and client.

mod operations;
mod evidence;
mod workloads;
mod policies;
mod suggest;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint, or_dash};
use cli_core::traffic::{self, DecisionRow, format_rate};
use serde::Serialize;
use xds_api::maille::v1::TrafficRequest;

use crate::args::traffic::{Authz, AuthzAction};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AuthzOutput<'a> {
    window_seconds: u32,
    decisions: &'a [DecisionRow],
    /// What the result lacks.
    notes: &'a [String],
}

pub(in crate::commands) async fn run(args: &Authz, cluster: &Cluster, printer: Printer) -> Outcome {
    if let Some(AuthzAction::Suggest(args)) = &args.action {
        return suggest::run(args, cluster, printer).await;
    }
    let namespace = traffic::scope_namespace(&args.scope);
    let target = args.target.clone().unwrap_or_default().selector(namespace);
    let request = TrafficRequest {
        from: args.from.as_ref().map(|from| from.selector(namespace)),
        to: Some(target.clone()),
        ..traffic::decisions_request(args.window.time_window)
    };
    let response = traffic::fetch(cluster, &request, printer).await?;
    let (decisions, mut notes) = (
        traffic::decisions(&response.rows),
        traffic::notes(&response),
    );
    let envoys = traffic::envoy_sidecars(cluster, &target).await?;
    notes.extend(envoys.map(|it| format!("the decisions of {it} are not shown: Envoy does not report them; `maille edges` has the denials that native proxies got, and `maille why` the policy")));
    if !printer.is_structured() {
        notes.iter().for_each(|note| eprint(note));
        if decisions.is_empty() {
            eprint(&args.scope.empty_message());
        }
    }
    let output = AuthzOutput {
        window_seconds: response.window_seconds,
        decisions: &decisions,
        notes: &notes,
    };
    printer.result(&output, || table(&decisions))
}

fn table(decisions: &[DecisionRow]) -> Rows {
    let columns = [
        "server", "port", "client", "decision", "policy", "count", "rate", "open",
    ];
    let mut rows = Rows::new(columns).wide(["requests", "connections", "client_id"]);
    for row in decisions {
        let stats = &row.figures.stats;
        let rate = row.figures.per_second(stats.total()).map(format_rate);
        rows.push([
            row.server.to_string(),
            row.port.to_string(),
            row.client.to_string(),
            row.decision.label().to_owned(),
            row.policy.clone(),
            stats.total().to_string(),
            or_dash(&rate.unwrap_or_default()),
            stats
                .connections_open
                .saturating_add(row.figures.open_requests())
                .to_string(),
            stats.requests.to_string(),
            stats.connections.to_string(),
            or_dash(&row.client_identity),
        ]);
    }
    rows
}
