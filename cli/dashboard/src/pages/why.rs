//! The explanation of a tapped request, by the current configuration.

use cli_core::cluster::Client;
use cli_core::explanation::ExplanationView;
use cli_core::failure::Outcome;
use maud::html;
use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{Direction, TapEvent, TrafficSelector, WhyHeader, WhyQuery, WhyRequest};

use crate::frame::Content;
use crate::location::{Location, Page};
use crate::source::Source;
use crate::widgets;

/// Returns the page for an event, if its client and its destination are known.
pub(super) fn page_of(location: &Location, event: &TapEvent) -> Option<Location> {
    let flow = event.flow.as_ref()?;
    let (client, server) = (
        flow.client.as_ref()?,
        flow.server.clone().unwrap_or_default(),
    );
    let mut page = location.go_to(Page::Why).with("method", &event.method);
    let service = flow
        .service
        .rsplit_once(':')
        .and_then(|(name, port)| Some((name.split_once('/')?, port)));
    let is_at_gateway = !event.client_address.is_empty();
    let mut scheme = if event.method.is_empty() {
        "tcp"
    } else {
        "http"
    };
    let authority = match service {
        _ if is_at_gateway => {
            let port = service.map_or("", |(_, port)| port);
            scheme = if port == "443" { "https" } else { scheme };
            event.authority.clone()
        }
        _ if server.kind() == Kind::Host => {
            scheme = if event.method.is_empty() {
                "tls"
            } else {
                scheme
            };
            format!(
                "{}:{}",
                server.name,
                service.map_or(&*flow.port.to_string(), |(_, port)| port)
            )
        }
        Some(((namespace, name), port)) => match name.strip_suffix(xds_api::peering::IMPORT_SUFFIX)
        {
            Some(name) => format!("{name}.{namespace}.svc.clusterset.local:{port}"),
            None => format!("{name}.{namespace}.mesh:{port}"),
        },
        None => return None,
    };
    page = match client.kind() {
        _ if is_at_gateway => page.with("address", &event.client_address),
        Kind::Workload if !client.name.is_empty() => page
            .with("ns", &client.namespace)
            .with("client", &client.name),
        Kind::ServiceAccount => page.with("identity", &client.identity),
        Kind::Address => page.with("address", &client.address),
        _ => return None,
    };
    let host = (!event.authority.is_empty()).then(|| format!("host:{}", event.authority));
    let headers = event
        .headers
        .iter()
        .filter(|it| it.name != "host")
        .map(|it| match &it.value {
            Some(value) => format!("{}:{value}", it.name),
            None => it.name.clone(),
        });
    let headers = Vec::from_iter(headers.chain(host)).join("\n");
    let is_inbound = event.direction() == Direction::Inbound;
    let page = page.with("url", &format!("{scheme}://{authority}{}", event.path));
    Some(
        page.with("headers", &headers)
            .with("inbound", if is_inbound { "yes" } else { "" }),
    )
}

pub(crate) async fn why(location: &Location, source: &Source) -> Outcome<Content> {
    let header = |line: &str| {
        let (name, value) = line
            .split_once(':')
            .map_or((line, None), |(name, value)| (name, Some(value.to_owned())));
        WhyHeader {
            name: name.to_owned(),
            value,
        }
    };
    let from = Some(location.get("client"))
        .filter(|it| !it.is_empty())
        .map(|name| TrafficSelector {
            namespace: location.namespace().to_owned(),
            kind: String::new(),
            name: name.to_owned(),
        });
    let request = WhyRequest {
        from,
        identity: location.get("identity").to_owned(),
        address: location.get("address").to_owned(),
        url: location.get("url").to_owned(),
        method: location.get("method").to_owned(),
        headers: location.get("headers").lines().map(header).collect(),
        is_tapped: true,
        ..WhyRequest::default()
    };
    let title = format!("{} {}", request.method, request.url);
    let query = WhyQuery {
        request: Some(request),
        ..WhyQuery::default()
    };
    let call = async |mut client: Client| client.why(query.clone()).await;
    let view = ExplanationView::from(
        source
            .call("cannot explain the request", call)
            .await?
            .into_inner(),
    );
    let live = html! {
        section #why .card aria-label="Explanation" {
            h2 { (widgets::untrusted(title.trim())) }
            div .scroll tabindex="0" { pre { (view.text()) } }
            p .muted { "This follows the current configuration. A tap hides tokens and most values, so what depends on them is unknown." }
        }
    };
    let mut notes = view.warnings;
    if !location.get("inbound").is_empty() {
        notes.push("the server saw this request after the client's filters, and its Service is a guess; tap the client for the original".to_owned());
    }
    Ok(Content {
        notes,
        ..Content::new("Why", html! { h1 { "Why" } }, live)
    })
}
