//! `maille proxies --config NODE`: a client's xDS resources and their ACK status, from CSDS.

use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Printer, Rows, eprint, or_dash};
use serde::Serialize;
use serde_json::Value;
use tonic::{Response, Status};
use xds_api::envoy::admin::v3::ClientResourceStatus;
use xds_api::envoy::service::status::v3::client_config::GenericXdsConfig;
use xds_api::envoy::service::status::v3::{ClientStatusRequest, ClientStatusResponse};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{NodeMatcher, StringMatcher};

use crate::util::proto_yaml;

/// The response header in which a controller counts its xDS streams that did not respond.
const SILENT_STREAMS_HEADER: &str = "maille-silent-streams";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceView {
    /// The client's stream that this resource belongs to, numbered from 1.
    stream: usize,
    type_url: String,
    name: String,
    version: String,
    status: &'static str,
    error: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    resource: Value,
}

pub(super) async fn run(node: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let matcher = StringMatcher {
        match_pattern: Some(MatchPattern::Exact(node.to_owned())),
        ..StringMatcher::default()
    };
    let request = ClientStatusRequest {
        node_matchers: vec![NodeMatcher {
            node_id: Some(matcher),
            node_metadatas: Vec::new(),
        }],
        exclude_resource_contents: !printer.is_structured(),
    };
    let clients = collect_responses(&cluster.client_status(&request).await, node)?;
    let resources: Vec<ResourceView> = clients
        .into_iter()
        .flat_map(|client| client.config)
        .enumerate()
        .flat_map(|(index, client)| {
            let resources = client.generic_xds_configs.into_iter();
            resources.map(move |one| to_view(index + 1, one))
        })
        .collect();
    printer.result(&resources, || table(&resources))
}

/// Returns the successful responses. Fails unless one of them knows the client.
fn collect_responses(
    results: &[Result<Response<ClientStatusResponse>, Status>],
    node: &str,
) -> Outcome<Vec<ClientStatusResponse>> {
    let errors = || results.iter().filter_map(|one| one.as_ref().err());
    for status in errors() {
        eprint(&format!("warning: {}", status.message()));
    }
    for response in results.iter().flatten() {
        if let Some(count) = response
            .metadata()
            .get(SILENT_STREAMS_HEADER)
            .and_then(|one| one.to_str().ok())
        {
            eprint(&format!(
                "one controller got no response from {count} of its xDS streams: the proxies are not reading updates"
            ));
        }
    }
    let responses = results.iter().flatten().map(|one| one.get_ref().clone());
    let responses: Vec<ClientStatusResponse> = responses.collect();
    if responses.iter().any(|one| !one.config.is_empty()) {
        return Ok(responses);
    }
    if let Some(status) = errors().next() {
        return Err(Failure::from_status(
            "cannot read the proxy's xDS status",
            status,
        ));
    }
    let message = format!(
        "{node} is not connected to any queried controller, or you do not have permission to view it"
    );
    Err(Failure::new(Exit::NotFound, message)
        .hint("`maille proxies` lists the proxies as <namespace>/<workload>; with --socket, only that controller is queried"))
}

fn to_view(stream: usize, config: GenericXdsConfig) -> ResourceView {
    let status = match config.client_status() {
        ClientResourceStatus::Unknown => "UNKNOWN",
        ClientResourceStatus::Requested => "REQUESTED",
        ClientResourceStatus::DoesNotExist => "DOES_NOT_EXIST",
        ClientResourceStatus::Acked => "ACKED",
        ClientResourceStatus::Nacked => "NACKED",
    };
    let error = config.error_state.unwrap_or_default();
    let body = config.xds_config.or(error.failed_configuration);
    let decoded = body.map(|body| {
        proto_yaml::to_value(&body.type_url, &body.value)
            .unwrap_or_else(|error| Value::String(format!("cannot decode: {error}")))
    });
    ResourceView {
        stream,
        type_url: config.type_url,
        name: config.name,
        version: if config.version_info.is_empty() {
            error.version_info
        } else {
            config.version_info
        },
        status,
        error: error.details,
        resource: decoded.unwrap_or_default(),
    }
}

fn table(resources: &[ResourceView]) -> Rows {
    let mut rows = Rows::new(["type", "name", "version", "status", "error"]).wide(["stream"]);
    for resource in resources {
        let kind = resource.type_url.rsplit('.').next().unwrap_or_default();
        rows.push([
            kind.to_owned(),
            resource.name.clone(),
            or_dash(&resource.version),
            resource.status.to_owned(),
            or_dash(&resource.error),
            resource.stream.to_string(),
        ]);
    }
    rows
}
