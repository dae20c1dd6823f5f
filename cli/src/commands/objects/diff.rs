//! `maille diff`: previews the effect of an apply on the traffic, and on request the xDS updates
//! that it would send to each client.

mod traffic;

use std::fmt::Write;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, eprint, pluralize};
use serde::Serialize;
use serde_json::Value;
use similar::TextDiff;
use xds_api::generated::maille::v1 as api;

use crate::args::objects::Diff;
use crate::convergence::warn_unreachable;
use crate::objects::{manifests, results};
use crate::util::proto_yaml;

use crate::commands::proxies::merge_previews;

/// Context lines in a unified diff.
const CONTEXT_LINES: usize = 3;
/// Maximum number of clients listed per resource. `-o json` lists all.
const MAX_LISTED: usize = 3;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiffReport {
    index: u64,
    clients: Vec<AffectedClient>,
    resources: Vec<ResourceDiff>,
    warnings: Vec<String>,
    silent_controllers: Vec<String>,
    silent_streams: u32,
    /// Number of affected clients in namespaces that the caller cannot view.
    hidden_clients: u32,
    traffic: traffic::ImpactView,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AffectedClient {
    node: String,
    kind: String,
    controller: String,
    /// Indexes into the report's resources.
    resources: Vec<u32>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceDiff {
    dialect: String,
    type_url: String,
    name: String,
    change: ResourceChange,
    /// Node IDs, in ascending order.
    clients: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<Value>,
    #[serde(skip)]
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum ResourceChange {
    Added,
    Changed,
    Removed,
    /// Unchanged, but the xDS protocol requires sending it again.
    SentAgain,
}

pub(in crate::commands) async fn run(args: &Diff, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::PreviewRequest {
        documents: manifests::read(&args.manifests.files, args.manifests.recursive)?,
        namespace: args.manifests.namespace.clone(),
        traffic_window_seconds: args.time_window,
    };
    let call = async |mut client: Client| client.preview(request.clone()).await;
    let response = manifests::send(
        cluster,
        "cannot preview the change",
        &request.documents,
        call,
    )
    .await?;
    let report = report(response);
    results::warn(&report.warnings);
    warn_unreachable(&report.silent_controllers);
    if report.silent_streams > 0 {
        eprint(&format!(
            "{} did not respond: the proxies are not reading updates; see `maille proxies`",
            pluralize(report.silent_streams, "xDS stream", "xDS streams")
        ));
    }
    if report.hidden_clients > 0 {
        eprint(&format!(
            "the change also affects {} in namespaces that you cannot view",
            pluralize(report.hidden_clients, "proxy", "proxies")
        ));
    }
    results::warn(&report.traffic.notes);
    printer.text(&report, || {
        let mut text = if args.xds {
            resource_diffs(&report)
        } else {
            String::new()
        };
        text += &summary(&report);
        // If no proxy is affected, the summary has said it all.
        if !report.clients.is_empty() || report.traffic.has_changes() {
            text += &report.traffic.text();
        }
        text
    })
}

fn report(response: api::PreviewResponse) -> DiffReport {
    let mut preview = response.preview.unwrap_or_default();
    preview.clients = merge_previews(preview.clients);
    let mut resources: Vec<ResourceDiff> = preview.resources.iter().map(resource).collect();
    for client in &preview.clients {
        for index in &client.resources {
            if let Some(resource) = resources.get_mut(*index as usize) {
                resource.clients.push(client.node.clone());
            }
        }
    }
    let client = |client: api::PreviewedClient| AffectedClient {
        node: client.node,
        kind: client.kind,
        controller: client.controller,
        resources: client.resources,
    };
    DiffReport {
        index: response.state.unwrap_or_default().index,
        clients: preview.clients.into_iter().map(client).collect(),
        resources,
        warnings: response.warnings,
        silent_controllers: preview.silent_controllers,
        silent_streams: preview.silent_streams,
        hidden_clients: preview.hidden_clients,
        traffic: response.traffic.unwrap_or_default().into(),
    }
}

fn resource(resource: &api::PreviewedResource) -> ResourceDiff {
    let (before, after) = (&resource.before_version, &resource.after_version);
    let change = match (before.is_empty(), after.is_empty()) {
        _ if before == after => ResourceChange::SentAgain,
        (true, _) => ResourceChange::Added,
        (_, true) => ResourceChange::Removed,
        _ => ResourceChange::Changed,
    };
    let include_body = change != ResourceChange::SentAgain && !resource.left_out;
    let decode = |version: &str, bytes: &[u8]| {
        let present = include_body && !version.is_empty();
        let decode = present.then(|| proto_yaml::to_value(&resource.type_url, bytes));
        decode.and_then(Result::ok)
    };
    ResourceDiff {
        dialect: resource.dialect.clone(),
        type_url: resource.type_url.clone(),
        name: resource.name.clone(),
        change,
        clients: Vec::new(),
        before: decode(before, &resource.before),
        after: decode(after, &resource.after),
        text: match (change, resource.left_out) {
            (ResourceChange::SentAgain, _) => String::new(),
            (_, true) => "  (diff omitted: the response is too large)\n".to_owned(),
            _ => unified_diff(resource),
        },
    }
}

/// Returns a unified diff of the resource's YAML before and after the change.
fn unified_diff(resource: &api::PreviewedResource) -> String {
    let text = |version: &str, bytes: &[u8]| match version {
        "" => String::new(),
        _ => proto_yaml::to_yaml(&resource.type_url, bytes),
    };
    let before = text(&resource.before_version, &resource.before);
    let after = text(&resource.after_version, &resource.after);
    let lines = TextDiff::from_lines(&before, &after);
    lines
        .unified_diff()
        .context_radius(CONTEXT_LINES)
        .to_string()
}

impl DiffReport {
    fn changed_resources(&self) -> impl Iterator<Item = &ResourceDiff> {
        let resources = self.resources.iter();
        resources.filter(|resource| resource.change != ResourceChange::SentAgain)
    }
}

fn resource_diffs(report: &DiffReport) -> String {
    let mut text = String::new();
    for resource in report.changed_resources() {
        let sign = match resource.change {
            ResourceChange::Added => "+",
            ResourceChange::Removed => "-",
            _ => "~",
        };
        let kind = type_name(&resource.type_url);
        let (dialect, name) = (&resource.dialect, &resource.name);
        let clients = names(&resource.clients);
        // Writing to a String cannot fail.
        let _infallible = writeln!(text, "{sign} {kind} {name} ({dialect}) to {clients}");
        text += &resource.text;
    }
    text
}

/// Counts the proxies and the resources that would be updated.
fn summary(report: &DiffReport) -> String {
    let count = report.changed_resources().count();
    let resent = report.resources.len() - count;
    let clients = report.clients.len();
    let proxies = pluralize(clients, "proxy", "proxies");
    let resources = pluralize(count, "resource", "resources");
    match (clients, resent) {
        (0, _) if report.hidden_clients > 0 => {
            "no proxy that you can view would receive an update\n".to_owned()
        }
        (0, _) => "no proxy would receive an update\n".to_owned(),
        (_, 0) => format!("{proxies} would receive {resources}\n"),
        _ => format!("{proxies} would receive {resources}, plus {resent} resent unchanged\n"),
    }
}

/// Returns `Cluster` for `type.googleapis.com/envoy.config.cluster.v3.Cluster`.
fn type_name(type_url: &str) -> &str {
    type_url.rsplit_once('.').map_or(type_url, |(_, name)| name)
}

fn names(clients: &[String]) -> String {
    let mut listed: Vec<&str> = clients
        .iter()
        .take(MAX_LISTED)
        .map(String::as_str)
        .collect();
    let more = format!("{} more", clients.len().saturating_sub(MAX_LISTED));
    if clients.len() > MAX_LISTED {
        listed.push(&more);
    }
    listed.join(", ")
}

#[cfg(test)]
mod tests {
    use prost::{Message, Name};
    use xds_api::generated::envoy::config::endpoint::v3::ClusterLoadAssignment;

    use super::*;

    #[test]
    fn report_lists_changed_resources_and_their_clients() {
        let assignment = |name: &str| {
            let cluster_name = name.to_owned();
            let message = ClusterLoadAssignment {
                cluster_name,
                ..Default::default()
            };
            message.encode_to_vec().into()
        };
        let resource = |name: &str, before: &str, after: &str| api::PreviewedResource {
            dialect: "envoy".to_owned(),
            type_url: ClusterLoadAssignment::type_url(),
            name: name.to_owned(),
            before_version: before.to_owned(),
            after_version: after.to_owned(),
            before: assignment(before),
            after: assignment(after),
            ..Default::default()
        };
        let client = |node: &str, resources: &[u32]| api::PreviewedClient {
            node: node.to_owned(),
            resources: resources.to_vec(),
            ..Default::default()
        };
        let response = api::PreviewResponse {
            preview: Some(api::Preview {
                clients: ["a/1", "a/2", "a/3", "a/4"]
                    .map(|node| client(node, &[0, 1, 2, 3]))
                    .into(),
                resources: vec![
                    resource("changed", "old", "new"),
                    resource("added", "", "new"),
                    resource("removed", "old", ""),
                    resource("again", "same", "same"),
                ],
                ..Default::default()
            }),
            ..Default::default()
        };
        let changed = report(response);
        insta::assert_snapshot!(resource_diffs(&changed) + &summary(&changed));
        let empty = summary(&report(api::PreviewResponse::default()));
        assert_eq!(empty, "no proxy would receive an update\n");
    }
}
