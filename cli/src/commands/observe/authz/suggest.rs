//! `maille authz suggest`: prints the policies that admit the observed traffic.

use cli_core::args::resource::Resource;
use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{Format, Printer, eprint, print_data};
use cli_core::traffic;
use serde_json::json;
use xds_api::maille::v1::traffic_request::Dimension;
use xds_api::maille::v1::{TrafficRequest, TrafficResponse};
use xds_api::traffic::WINDOW_SECONDS;

use super::policies::suggest;
use super::workloads;
use crate::args::traffic::AuthzSuggest;

pub(super) async fn run(args: &AuthzSuggest, cluster: &Cluster, printer: Printer) -> Outcome {
    let namespace = traffic::scope_namespace(&args.scope);
    let selector = args.target.clone().unwrap_or_default().selector(namespace);
    let namespace = Resource::default().selector(&selector.namespace);
    let mut request = TrafficRequest {
        to: Some(selector),
        ..traffic::decisions_request(args.time_window)
    };
    request.push_group_by(Dimension::Operation);
    let mut response = traffic::fetch(cluster, &request, printer).await?;
    if let Some(controller) = response.silent_controllers.first() {
        let message = format!(
            "cannot suggest policies: {controller} did not respond, so some traffic is missing"
        );
        return Err(
            Failure::new(Exit::Unreachable, message).hint("try again when `maille check` passes")
        );
    }
    if std::mem::take(&mut response.has_hidden_paths) && !args.ports_only {
        let message = format!("cannot suggest policies: {}", traffic::HIDDEN_PATHS);
        let remedy = "pass --ports-only, or ask for that permission";
        return Err(Failure::new(Exit::Denied, message).hint(remedy));
    }
    let workloads = workloads::fetch(cluster, &namespace, &response.rows).await?;
    let mut suggestion = suggest(args, &response.rows, &workloads);
    suggestion
        .warnings
        .extend(coverage_gap(&response, args.time_window));
    for warning in traffic::notes(&response).iter().chain(&suggestion.warnings) {
        eprint(&format!("warning: {warning}"));
    }
    if suggestion.policies.is_empty() {
        eprint(&args.scope.empty_message());
    }
    if printer.is_structured() && printer.format() != Format::Yaml {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": suggestion.policies});
        return printer.text(&list, String::new);
    }
    let documents = suggestion.policies.iter().map(serde_saphyr::to_string);
    let documents: Result<Vec<String>, _> = documents.collect();
    print_data(
        &documents
            .context("cannot write the policies as YAML")?
            .join("---\n"),
    )
}

/// Describes the part of a long window for which there are no reports at all.
fn coverage_gap(response: &TrafficResponse, window_seconds: u32) -> Option<String> {
    if WINDOW_SECONDS.contains(&window_seconds) {
        return None;
    }
    let measured = response.rows.iter().map(|row| row.measured_millis).max()?;
    let (covered, wanted) = (measured / 60_000, u64::from(window_seconds / 60));
    // Old reports are merged into long periods, so the start of a window is not exact.
    (covered < wanted - wanted / 10).then(|| {
        format!(
            "the statistics cover only {covered} of the window's {wanted} minutes; a client that called only at other times is missing"
        )
    })
}
