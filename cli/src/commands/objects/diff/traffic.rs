//! The flows whose outcome a change affects.

use cli_core::explanation::{attribute, format_share, outcome_name};
use cli_core::printer::{Rows, or_dash, pluralize};
use cli_core::traffic::{PartyView, format_rate};
use serde::Serialize;
use xds_api::maille::v1::{self as api, Outcome};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ImpactView {
    window_seconds: u32,
    /// The number of evaluated flows.
    flows: u32,
    changes: Vec<ChangeView>,
    omitted: u32,
    pub(super) notes: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ChangeView {
    change: &'static str,
    client: PartyView,
    /// Whether the client no longer runs, as a finished Job.
    client_stopped: bool,
    /// A Service port, a gateway's route, or a host or workload with its port.
    destination: String,
    operation: String,
    rate: f64,
    share: f64,
    before: &'static str,
    after: &'static str,
    object: String,
    rule: String,
    text: String,
}

impl From<api::TrafficImpact> for ImpactView {
    fn from(impact: api::TrafficImpact) -> Self {
        Self {
            window_seconds: impact.window_seconds,
            flows: impact.flows,
            changes: impact.changes.into_iter().map(ChangeView::from).collect(),
            omitted: impact.omitted,
            notes: impact.notes,
        }
    }
}

impl From<api::FlowChange> for ChangeView {
    fn from(change: api::FlowChange) -> Self {
        let (before, after) = (change.before(), change.after());
        let flow = change.flow.unwrap_or_default();
        let destination = match (&flow.server, flow.route.is_empty()) {
            (Some(server), _) if flow.port > 0 => {
                format!("{}:{}", PartyView::of(Some(server)), flow.port)
            }
            (Some(server), _) => PartyView::of(Some(server)).to_string(),
            (None, true) => flow.service,
            (None, false) => flow.route,
        };
        Self {
            change: match after {
                Outcome::Allow => "allowed",
                Outcome::Deny => "denied",
                Outcome::Fail => "unroutable",
                Outcome::Respond => "redirected",
                Outcome::Unknown | Outcome::Mixed => "undecided",
            },
            client: PartyView::of(flow.client.as_ref()),
            client_stopped: change.is_client_stopped,
            destination,
            operation: flow.operation,
            rate: change.rate,
            share: change.share,
            before: outcome_name(before),
            after: outcome_name(after),
            object: change.object,
            rule: change.rule,
            text: change.text,
        }
    }
}

impl ImpactView {
    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn text(&self) -> String {
        let window = match self.window_seconds {
            0 => return String::new(),
            seconds if seconds % 60 == 0 => format!("{} min", seconds / 60),
            seconds => format!("{seconds} s"),
        };
        let flows = pluralize(self.flows, "related flow", "related flows");
        if self.changes.is_empty() {
            return format!("of {flows} in the last {window}, none changes its result\n");
        }
        let mut rows = Rows::new([
            "becomes",
            "client",
            "destination",
            "request",
            "rate",
            "share",
            "cause",
        ]);
        for change in &self.changes {
            rows.push([
                change.change.to_owned(),
                if change.client_stopped {
                    format!("{} (stopped)", change.client)
                } else {
                    change.client.to_string()
                },
                or_dash(&change.destination),
                or_dash(&change.operation),
                format_rate(change.rate),
                if change.after == "unknown" {
                    "-".to_owned()
                } else {
                    format_share(change.share)
                },
                attribute(&change.object, &change.rule, &change.text),
            ]);
        }
        let undecided = self
            .changes
            .iter()
            .filter(|it| it.after == "unknown")
            .count();
        let decided = self.changes.len() - undecided;
        let omitted = if self.omitted > 0 {
            format!("; {} slower ones are not listed", self.omitted)
        } else {
            String::new()
        };
        format!(
            "\n{}of {flows} in the last {window}: {decided} changed, {undecided} undecided{omitted}\n",
            rows.render(false)
        )
    }
}
