//! `maille stat`: traffic statistics for each resource of a kind.

mod loads;

use cli_core::args::resource::ResourceKind;
use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Printer, Rows, eprint};
use cli_core::traffic::{self, PartyView, ResourceRow};
use serde::Serialize;
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::maille::v1::{Flow, Party, TrafficRequest, TrafficSelector, WorkloadSummary};

use crate::args::traffic::{Direction, Stat};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatOutput {
    window_seconds: u32,
    direction: &'static str,
    rows: Vec<ResourceRow>,
    /// Controllers that started within the window.
    restarted_controllers: Vec<String>,
    #[serde(flatten)]
    loads: loads::LoadsOutput,
}

/// What the rows of the table are.
#[derive(Debug)]
struct Subject {
    kind: ResourceKind,
    is_outbound: bool,
    selector: TrafficSelector,
    /// Whether a flag selects the other end. Resources without such traffic are then left out.
    has_peer: bool,
}

pub(in crate::commands) async fn run(args: &Stat, cluster: &Cluster, printer: Printer) -> Outcome {
    let (subject, request) = plan(args)?;
    let response = traffic::fetch(cluster, &request, printer).await?;
    let workloads = traffic::workloads(cluster, &subject.selector)
        .await?
        .workloads;
    let mut rows = traffic::resource_rows(
        &response.rows,
        |flow| subject.of_flow(flow),
        &workloads,
        |party, workload| subject.of_workload(party, workload),
    );
    rows.retain(|row| subject.includes(row));
    if printer.is_structured() {
        let output = StatOutput {
            window_seconds: response.window_seconds,
            direction: if subject.is_outbound {
                "outbound"
            } else {
                "inbound"
            },
            rows,
            restarted_controllers: response.restarted_controllers,
            loads: loads::fetch(cluster, &request, response.silent_controllers).await?,
        };
        return printer.result(&output, Rows::default);
    }
    traffic::notes(&response)
        .iter()
        .for_each(|note| eprint(note));
    if rows.is_empty() {
        eprint(&args.scope.empty_message());
    } else {
        let verb = if subject.is_outbound {
            "sent"
        } else {
            "received"
        };
        eprint(&format!(
            "traffic {verb} in the last {} s",
            response.window_seconds
        ));
    }
    printer.result(&(), || table(&rows))
}

fn plan(args: &Stat) -> Outcome<(Subject, TrafficRequest)> {
    let peers = &args.peers;
    // Any other name, such as an identity or an address, shows its pods.
    let kind = match args.what.kind {
        Some(
            kind @ (ResourceKind::Namespace
            | ResourceKind::Service
            | ResourceKind::Workload
            | ResourceKind::Owner(_)),
        ) => kind,
        _ => ResourceKind::Pod,
    };
    let is_outbound = match (args.direction, kind) {
        (Some(Direction::Outbound), ResourceKind::Service) => {
            return Err(
                Failure::new(Exit::Usage, "a Service has no outbound traffic")
                    .hint("use `maille stat deploy --from svc/NAME --direction outbound`"),
            );
        }
        (Some(direction), _) => direction == Direction::Outbound,
        (None, ResourceKind::Service) => false,
        (None, _) if args.what.kind == Some(ResourceKind::Gateway) => true,
        (None, kind) => kind == ResourceKind::Workload || peers.to.is_some(),
    };
    let namespace = traffic::scope_namespace(&args.scope);
    let [from, to] = traffic::selectors(peers, namespace);
    let (own, peer) = if is_outbound { (from, to) } else { (to, from) };
    let own = own.filter(|_| args.what.name.is_none());
    let subject = Subject {
        kind,
        is_outbound,
        selector: own.unwrap_or_else(|| args.what.selector(namespace)),
        has_peer: peer.is_some(),
    };
    let mut request = TrafficRequest {
        window_seconds: args.window.time_window,
        group_by: vec![Dimension::Error.into()],
        ..TrafficRequest::default()
    };
    let granularity = match kind {
        ResourceKind::Service => Granularity::None,
        ResourceKind::Namespace => Granularity::Namespace,
        ResourceKind::Owner(_) => Granularity::Owner,
        _ => Granularity::Workload,
    };
    let own = Some(subject.selector.clone());
    if is_outbound {
        (request.from, request.to, request.clients) = (own, peer, granularity.into());
    } else {
        (request.from, request.to, request.servers) = (peer, own, granularity.into());
    }
    // Only clients know the Service that they called, and the requests that reached no server.
    if is_outbound || kind == ResourceKind::Service {
        request.set_perspective(Perspective::Client);
    }
    if kind == ResourceKind::Service {
        request.push_group_by(Dimension::Service);
    }
    Ok((subject, request))
}

impl Subject {
    fn of_flow(&self, flow: &Flow) -> Vec<PartyView> {
        let end = if self.is_outbound {
            &flow.client
        } else {
            &flow.server
        };
        match self.kind {
            ResourceKind::Service => traffic::services_of_flow(flow),
            _ => vec![PartyView::of(end.as_ref())],
        }
    }

    fn of_workload(&self, party: &Party, workload: &WorkloadSummary) -> Vec<PartyView> {
        match self.kind {
            ResourceKind::Service => traffic::services_of_workload(party, workload),
            ResourceKind::Namespace => {
                vec![PartyView::new(PartyView::NAMESPACE, &party.namespace, "")]
            }
            ResourceKind::Owner(_) => vec![PartyView::owner_of(party)],
            _ => vec![PartyView::of(Some(party))],
        }
    }

    fn includes(&self, row: &ResourceRow) -> bool {
        let (resource, selector) = (&row.resource, &self.selector);
        let kind = match self.kind {
            ResourceKind::Pod => PartyView::WORKLOAD,
            kind => kind.name(),
        };
        let is_named = selector.kind == kind && !selector.name.is_empty();
        let is_outside = resource.namespace.is_empty() && resource.kind == selector.kind;
        (resource.kind == kind || is_outside)
            && (selector.namespace.is_empty() || selector.namespace == resource.namespace)
            && (!is_named || selector.name == resource.name)
            && !(self.has_peer && row.figures.measured.is_zero())
    }
}

fn table(resources: &[ResourceRow]) -> Rows {
    let columns = [
        "name",
        "meshed",
        "success",
        "rps",
        "p50",
        "p95",
        "p99",
        "denied",
        "tcp_conn",
        "tcp_bytes",
        "in_flight",
        "streams",
        "errors",
    ];
    let wide = [
        "ok",
        "failed",
        "retries",
        "tcp_opened",
        "tcp_failed",
        "client_bytes",
        "server_bytes",
        "body_bytes",
        "statuses",
    ];
    let mut rows = Rows::new(columns).wide(wide);
    for row in resources {
        let (it, stats, resource) = (&row.figures, &row.figures.stats, &row.resource);
        let name = [&*resource.namespace, &resource.name].join("/");
        rows.push([
            name.trim_matches('/').to_owned(),
            row.meshed(),
            it.success(),
            it.rate(),
            it.latency(0.5),
            it.latency(0.95),
            it.latency(0.99),
            it.denied(),
            it.connections(stats.connections_open),
            it.byte_rate(it.bytes()),
            it.in_flight(),
            it.streams(),
            it.error_summary(),
            it.requests(stats.succeeded()),
            it.requests(stats.failed),
            it.requests(stats.retries),
            it.connections(stats.connections),
            it.connections(stats.connections_failed),
            it.byte_rate(stats.client_bytes),
            it.byte_rate(stats.server_bytes),
            it.body_rate(),
            it.status_summary(),
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::Parser;

    use super::*;
    use crate::args::{Arguments, Command};

    /// Checks the request of a command line, written as `from > to`.
    fn check(flags: &str, is_outbound: bool, expected: &str) {
        let line = format!("maille stat -n shop {flags}");
        let Command::Stat(args) = Arguments::parse_from(line.split_whitespace()).command else {
            unreachable!("the command is `stat`");
        };
        let (subject, request) = plan(&args).unwrap();
        let text = |it: TrafficSelector| format!("{}/{}/{}", it.namespace, it.kind, it.name);
        let ends = [request.from, request.to].map(|end| end.map(text).unwrap_or_default());
        let actual = (subject.is_outbound, ends.join(" > "));
        assert_eq!(actual, (is_outbound, expected.to_owned()), "{flags}");
    }

    #[test]
    fn flags_select_the_other_end_or_narrow_the_subject() {
        check("", false, " > shop/Service/");
        check(
            "--from web --to bank/svc/db",
            false,
            "shop//web > bank/Service/db",
        );
        check("workload", true, "shop/Workload/ > ");
        check("workload --direction inbound", false, " > shop/Workload/");
        check(
            "deploy/api --from ns/bank",
            false,
            "bank// > shop/Deployment/api",
        );
        check(
            "deploy --to sts/db",
            true,
            "shop/Deployment/ > shop/StatefulSet/db",
        );
        check("ns", false, " > //");
    }
}
