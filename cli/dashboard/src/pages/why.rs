//! The explanation of a tapped request, by the current configuration.

use cli_core::cluster::Client;
use cli_core::explanation::ExplanationView;
use cli_core::failure::Outcome;
use http::Uri;
use maud::html;
use serde_json::Value;
use tonic::{Code, Status};
use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{
    Direction, GetRequest, Object, TapEvent, TrafficSelector, WhyHeader, WhyQuery, WhyRequest,
};

use super::inventory;
use crate::frame::Content;
use crate::location::{GATEWAY, Location, Page};
use crate::outages::is_proxy_of;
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
        _ if is_at_gateway => event.authority.clone(),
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
        _ if is_at_gateway => page
            .with("address", &event.client_address)
            .with("ns", &client.namespace)
            .with("proxy", &client.name),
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
    let mut request = WhyRequest {
        from,
        identity: location.get("identity").to_owned(),
        address: location.get("address").to_owned(),
        url: location.get("url").to_owned(),
        method: location.get("method").to_owned(),
        headers: location.get("headers").lines().map(header).collect(),
        is_tapped: true,
        ..WhyRequest::default()
    };
    if !location.get("proxy").is_empty() {
        let find = async |client: Client| find_gateway(&client, location).await;
        if let Some(gateway) = source.call("cannot find the Gateway", find).await? {
            request.gateway = format!("{}/{}", gateway.namespace, gateway.name);
            request.url = with_listener_scheme(&request.url, &gateway);
        }
    }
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

/// Returns the Gateway whose proxy was tapped, if the user may read it.
async fn find_gateway(client: &Client, location: &Location) -> Result<Option<Object>, Status> {
    let proxy = TrafficSelector {
        namespace: location.namespace().to_owned(),
        kind: String::new(),
        name: location.get("proxy").to_owned(),
    };
    let request = GetRequest {
        kind: GATEWAY.to_owned(),
        namespace: proxy.namespace.clone(),
        ..GetRequest::default()
    };
    let gateways = match client.clone().get(request).await {
        Err(status) if status.code() == Code::PermissionDenied => return Ok(None),
        response => response?.into_inner().objects,
    };
    let workloads = inventory(client, Some(proxy)).await?.workloads;
    Ok(gateways.into_iter().find(|gateway| {
        let mut parties = workloads.iter().flat_map(|workload| &workload.party);
        parties.any(|party| is_proxy_of(&gateway.namespace, &gateway.name, &party.identity))
    }))
}

/// Changes a URL's scheme to `https` if the Gateway serves its port with TLS. A tap does not record
/// the scheme, so a URL without a port is taken to be for 443.
fn with_listener_scheme(url: &str, gateway: &Object) -> String {
    let port = url.parse::<Uri>().ok().and_then(|uri| uri.port_u16());
    let gateway: Value = serde_json::from_str(&gateway.json).unwrap_or_default();
    let mut listeners = gateway["spec"]["listeners"]
        .as_array()
        .into_iter()
        .flatten();
    let is_tls = listeners.any(|it| it["protocol"] == "HTTPS" && it["port"] == port.unwrap_or(443));
    match url.strip_prefix("http://") {
        Some(rest) if is_tls => format!("https://{rest}"),
        _ => url.to_owned(),
    }
}
