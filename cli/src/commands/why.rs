//! `maille why`: explains what would happen to a request.

use cli_core::args::resource::{Resource, ResourceKind};
use cli_core::cluster::{Client, Cluster};
use cli_core::explanation::{ExplanationView, outcome_name};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::Printer;
use cli_core::traffic::{self, PartyView};
use serde_json::{Map, Value};
use xds_api::maille::v1 as api;

use crate::args::why::{Expectation, Sender, Why};
use crate::names::{NameResolver, Preference};
use crate::objects::{manifests, results};

pub(super) async fn run(args: &Why, cluster: &Cluster, printer: Printer) -> Outcome {
    let names = NameResolver {
        cluster,
        namespace: &args.default_namespace,
    };
    let mut request = request(args);
    if let Some(Sender::Workload(typed)) = &args.from {
        request.from = Some(client(typed, &names).await?);
    }
    if let Some((server, url)) = named_server(args, &request, &names).await {
        (request.to, request.url) = (Some(server), url);
    }
    let query = api::WhyQuery {
        request: Some(request),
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
    let outcome = match explanation.outcome_if_ready {
        Some(_) => explanation.outcome_if_ready(),
        None => explanation.outcome(),
    };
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
            outcome_name(outcome)
        ))),
        None => Ok(()),
    }
}

/// Returns the selector of `--from`.
async fn client(typed: &Resource, names: &NameResolver<'_>) -> Outcome<api::TrafficSelector> {
    let resource = names.resolve(typed, Preference::Workload).await;
    match resource.kind {
        Some(ResourceKind::Namespace) => {
            let failure = Failure::new(Exit::Usage, "a namespace has many clients");
            Err(failure.hint("name a workload or its owner in --from, such as `deploy/web`"))
        }
        // The DNS name of a pod may spell its address.
        Some(ResourceKind::Address) => {
            let selector = resource.selector("");
            let listed = traffic::workloads(names.cluster, &selector).await?;
            let pod = listed.workloads.first().and_then(|it| it.party.as_ref());
            PartyView::of(pod).selector().ok_or_else(|| {
                Failure::new(
                    Exit::NotFound,
                    format!("no pod has the address {}", selector.name),
                )
            })
        }
        _ => Ok(resource.selector(names.namespace)),
    }
}

/// Returns the server that the URL names as a resource, and the URL with a host in its place.
async fn named_server(
    args: &Why,
    request: &api::WhyRequest,
    names: &NameResolver<'_>,
) -> Option<(api::TrafficSelector, String)> {
    let (scheme, name, rest) = split_at_name(&args.url)?;
    let typed = Resource::parse_named(name).ok()?;
    // `api/orders` is a host with a path if the client can resolve that host.
    let (host, _) = name.split_once('/')?;
    let namespace = match &request.from {
        Some(client) => Some(client.namespace.clone()),
        None => Resource::parse_named(&request.identity)
            .ok()
            .and_then(|it| it.namespace),
    };
    let service = Resource::new(namespace.as_deref(), Some(ResourceKind::Service), host);
    if args.gateway.is_some() || names.find(&service, Preference::Service).await.is_some() {
        return None;
    }
    let mut server = names.resolve(&typed, Preference::Service).await;
    if names.find(&server, Preference::Service).await.is_none() {
        // A path is unlikely to end with a port.
        if rest.is_empty() {
            return None;
        }
        server.kind.get_or_insert(ResourceKind::Service);
    }
    let server = server.selector(names.namespace);
    let url = format!("{scheme}://{}.{}{rest}", server.name, server.namespace);
    Some((server, url))
}

/// Splits `[SCHEME://]NAME[:PORT[/PATH]]`, whose name has a slash. A scheme needs the port.
fn split_at_name(url: &str) -> Option<(&str, &str, &str)> {
    let (scheme, text) = url.split_once("://").unwrap_or(("", url));
    let (name, rest) = text.split_at(text.find(':').unwrap_or(text.len()));
    let port = rest.get(1..).and_then(|it| it.split(['/', '?']).next());
    let is_complete = port.map_or(scheme.is_empty(), |it| it.parse::<u16>().is_ok());
    let (first, _) = name.split_once('/')?;
    let scheme = if scheme.is_empty() { "http" } else { scheme };
    (is_complete && !first.contains('.') && !name.contains('?')).then_some((scheme, name, rest))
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
        Some(Sender::Identity(identity)) => request.identity.clone_from(identity),
        Some(Sender::Address(address)) => request.address = address.to_string(),
        Some(Sender::Workload(_)) | None => {}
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_that_could_be_a_printed_name_is_split() {
        for (url, expected) in [
            ("shop/deploy/api", Some(("http", "shop/deploy/api", ""))),
            ("shop/api:80/a?b", Some(("http", "shop/api", ":80/a?b"))),
            ("tcp://shop/db:5432", Some(("tcp", "shop/db", ":5432"))),
            ("http://shop/api", None),
            ("api.shop/orders", None),
            ("api:80/orders", None),
            ("api/users:list", None),
            ("api", None),
        ] {
            assert_eq!(split_at_name(url), expected, "{url}");
        }
    }
}
