//! `maille why`: explains what would happen to a request.

use cli_core::cluster::{Client, Cluster};
use cli_core::explanation::{ExplanationView, outcome_name};
use cli_core::failure::{Failure, Outcome};
use cli_core::printer::Printer;
use serde_json::{Map, Value};
use xds_api::maille::v1 as api;

use crate::args::why::{Expectation, Sender, Why};
use crate::objects::{manifests, results};

pub(super) async fn run(args: &Why, cluster: &Cluster, printer: Printer) -> Outcome {
    let query = api::WhyQuery {
        request: Some(request(args)),
        documents: if args.files.is_empty() {
            Vec::new()
        } else {
            manifests::read(&args.files, args.recursive)?
        },
        namespace: args.namespace.clone(),
    };
    let call = async |mut client: Client| client.why(query.clone()).await;
    let explanation = manifests::send(
        cluster,
        "cannot explain the request",
        &query.documents,
        call,
    )
    .await?;
    let outcome = explanation.outcome();
    let view = ExplanationView::from(explanation);
    printer.text(&view, || view.text())?;
    results::warn(&view.warnings);
    let expected = args.expect.map(|it| match it {
        Expectation::Allow => api::Outcome::Allow,
        Expectation::Deny => api::Outcome::Deny,
    });
    match expected.filter(|it| *it != outcome) {
        Some(expected) => Err(Failure::failed(format!(
            "expected {}, but the result is {}",
            outcome_name(expected),
            view.result
        ))),
        None => Ok(()),
    }
}

fn request(args: &Why) -> api::WhyRequest {
    let namespace = &args.default_namespace;
    let header = |(name, value): &(String, String)| api::WhyHeader {
        name: name.clone(),
        value: Some(value.clone()),
    };
    let qualify = |name: &String| {
        if name.contains('/') {
            name.clone()
        } else {
            format!("{namespace}/{name}")
        }
    };
    let mut request = api::WhyRequest {
        // As in curl, the scheme is optional.
        url: if args.url.contains("://") {
            args.url.clone()
        } else {
            format!("http://{}", args.url)
        },
        namespace: namespace.clone(),
        gateway: args.gateway.as_ref().map(qualify).unwrap_or_default(),
        method: args.method.clone().unwrap_or_default(),
        headers: args.headers.iter().map(header).collect(),
        claims: if args.claims.is_empty() {
            String::new()
        } else {
            claims(&args.claims).to_string()
        },
        ..api::WhyRequest::default()
    };
    match &args.from {
        Some(Sender::Workload(resource)) => request.from = Some(resource.selector(namespace)),
        Some(Sender::Identity(identity)) => request.identity.clone_from(identity),
        Some(Sender::Address(address)) => request.address = address.to_string(),
        None => {}
    }
    request
}

/// Builds a token's payload. The values of a repeated claim become a list.
fn claims(listed: &[(String, Value)]) -> Value {
    let mut payload = Map::new();
    for (name, _) in listed {
        let values = listed
            .iter()
            .filter(|(other, _)| other == name)
            .map(|(_, value)| value.clone());
        let value = match <[Value; 1]>::try_from(Vec::from_iter(values)) {
            Ok([only]) => only,
            Err(several) => Value::Array(several),
        };
        payload.insert(name.clone(), value);
    }
    payload.into()
}
