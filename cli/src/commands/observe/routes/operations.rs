//! The traffic of `maille routes`: the figures of each rule, and the requests that no rule covers,
//! by gRPC method or path template.

use cli_core::printer::{Rows, or_dash};
use cli_core::traffic::{Figures, PartyView, route_traffic};
use serde::Serialize;
use xds_api::maille::v1::traffic_request::{Dimension, Perspective};
use xds_api::maille::v1::{TrafficRequest, TrafficRow, TrafficSelector};

/// The columns of a rule's or an operation's traffic. The actual figures count each attempt.
pub(super) const COLUMNS: [&str; 9] = [
    "success",
    "rps",
    "actual_success",
    "actual_rps",
    "p50",
    "p99",
    "in_flight",
    "streams",
    "errors",
];

/// The requests to a Service with one method and path template.
#[derive(Serialize)]
pub(super) struct OperationView {
    pub(super) namespace: String,
    pub(super) service: String,
    /// Empty for clients that report no paths.
    pub(super) operation: String,
    pub(super) traffic: Figures,
}

/// Builds the request for the traffic that the selected namespace or Service is one end of.
pub(super) fn request(selector: TrafficSelector, window_seconds: u32) -> TrafficRequest {
    let dimensions = [
        Dimension::Service,
        Dimension::Route,
        Dimension::Operation,
        Dimension::Error,
    ];
    let is_service = !selector.kind.is_empty();
    TrafficRequest {
        window_seconds,
        perspective: Perspective::Client.into(),
        to: is_service.then(|| selector.clone()),
        either: (!is_service).then_some(selector),
        group_by: dimensions.map(i32::from).to_vec(),
        ..TrafficRequest::default()
    }
}

/// Lists the operations of the Services in `namespace`. With `has_rules`, only of the requests that
/// no rule matched.
pub(super) fn operations(
    rows: &[TrafficRow],
    namespace: &str,
    has_rules: bool,
) -> Vec<OperationView> {
    let grouped = route_traffic(rows, |flow| {
        let service = PartyView::service(&flow.service)?;
        let is_listed = namespace.is_empty() || service.namespace == namespace;
        (is_listed && (!has_rules || flow.route.is_empty()))
            .then(|| (service, flow.operation.clone()))
    });
    let views = grouped
        .into_iter()
        .map(|((service, operation), traffic)| OperationView {
            namespace: service.namespace,
            service: service.name,
            operation,
            traffic,
        });
    views.collect()
}

pub(super) fn table(operations: &[OperationView]) -> Rows {
    let mut rows = Rows::new(
        ["namespace", "service", "request"]
            .into_iter()
            .chain(COLUMNS),
    )
    .wide(["statuses"]);
    for it in operations {
        let names = [
            it.namespace.clone(),
            it.service.clone(),
            or_dash(&it.operation),
        ];
        rows.push(
            names
                .into_iter()
                .chain(cells(&it.traffic))
                .chain([it.traffic.status_summary()]),
        );
    }
    rows
}

pub(super) fn cells(it: &Figures) -> [String; COLUMNS.len()] {
    [
        it.success(),
        it.rate(),
        it.attempt_success(),
        it.attempt_rate(),
        it.latency(0.5),
        it.latency(0.99),
        it.in_flight(),
        it.streams(),
        it.error_summary(),
    ]
}
