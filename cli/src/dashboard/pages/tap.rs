//! The live tap: its form, and the stream of table rows that the script appends.

use futures_util::{Stream, StreamExt};
use maud::{Markup, html};
use tonic::Status;
use xds_api::maille::v1::{TapFilter, TapRequest, TapResponse};
use xds_api::traffic::grpc_status_name;

use crate::args::traffic::{StatusFilter, parse_path};
use crate::cluster::Client;
use crate::dashboard::location::Location;
use crate::dashboard::source::Source;
use crate::dashboard::widgets::{self, Health};
use crate::failure::{Exit, Failure, Outcome};
use crate::printer::one_line;
use crate::traffic::{self, EventView};

/// More than anyone can read.
const EVENTS_PER_SECOND: u32 = 20;

/// Returns the URL of this page with a running tap on the requests of an operation with an error.
pub(super) fn link(location: &Location, operation: &str, error: &str) -> String {
    let (method, template) = operation.split_once(' ').unwrap_or(("", operation));
    let path = template.split('{').next().filter(|it| it.starts_with('/'));
    let status = match error.split_once(' ') {
        Some(("HTTP", status)) => status,
        Some(("gRPC", name)) if name != grpc_status_name(2) => name,
        _ if error == "denied" || error == "rate_limited" => "denied",
        _ => "error",
    };
    let filtered = location
        .clone()
        .with("method", method)
        .with("status", status);
    format!(
        "{}#tap",
        filtered
            .with("path", path.unwrap_or_default())
            .with("tap", "on")
            .href()
    )
}

pub(super) fn panel(location: &Location) -> Markup {
    let fields = [
        ("status", "Status", "5xx, error, denied"),
        ("method", "Method", "any"),
        ("path", "Path prefix", "/"),
    ];
    html! {
        section #tap .card aria-label="Live requests" {
            h2 { "Live requests" }
            form {
                @for (name, label, example) in fields {
                    label { (label) input name=(name) value=(location.get(name)) placeholder=(example) autocomplete="off"; }
                }
                button .primary type="submit" { "Start" }
                output .muted role="status" { "Header and query values are hidden unless MeshSettings allows them." }
            }
            div .scroll tabindex="0" {
                table {
                    thead { tr {
                        @for heading in ["Time", "Client", "Server", "Request", "Result"] { th scope="col" { (heading) } }
                        th .number scope="col" { "Duration" }
                    } }
                    tbody {}
                }
            }
        }
    }
}

/// Starts a tap. Each line of the result is a table row, or else a status message.
pub(in crate::dashboard) async fn tap(
    location: &Location,
    source: &Source,
) -> Outcome<impl Stream<Item = String> + use<>> {
    let filter = filter(location).map_err(|message| Failure::new(Exit::Usage, message))?;
    let request = TapRequest {
        target: location.resource().selector(),
        filter: Some(filter),
        max_events_per_second: EVENTS_PER_SECOND,
        ..TapRequest::default()
    };
    let start = async |mut client: Client| client.tap(request.clone()).await;
    let responses = source
        .call("cannot start the tap", start)
        .await?
        .into_inner();
    let (location, mut totals) = (location.clone(), TapTotals::default());
    Ok(responses.map(move |response| totals.lines(&location, response)))
}

fn filter(location: &Location) -> Result<TapFilter, String> {
    let path = Some(location.get("path")).filter(|path| !path.is_empty());
    let mut filter = TapFilter {
        method: location.get("method").to_owned(),
        path_prefix: path.map(parse_path).transpose()?.unwrap_or_default(),
        ..TapFilter::default()
    };
    for status in location
        .get("status")
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
    {
        if status == "denied" {
            filter.denied = true;
        } else {
            traffic::add_statuses(&mut filter, &[StatusFilter::parse(status)?]);
        }
    }
    Ok(filter)
}

#[derive(Default)]
struct TapTotals {
    sidecars: u64,
    dropped: u64,
}

impl TapTotals {
    fn lines(&mut self, location: &Location, response: Result<TapResponse, Status>) -> String {
        let message = |text: &str| html! { p { (one_line(text)) } }.into_string() + "\n";
        let response = match response {
            Ok(response) => response,
            Err(status) => return message(&format!("The tap has ended: {}", status.message())),
        };
        self.sidecars += u64::from(response.attached);
        self.dropped = self.dropped.saturating_add(response.dropped);
        let mut status = format!(
            "Watching {}.",
            crate::printer::pluralize(self.sidecars, "sidecar", "sidecars")
        );
        if self.dropped > 0 {
            status += &format!(" {} skipped; narrow the filters to see all.", self.dropped);
        }
        status.extend(
            response
                .warnings
                .iter()
                .map(|warning| format!(" Warning: {warning}.")),
        );
        let rows = response
            .events
            .into_iter()
            .map(|event| row(location, &event.into()));
        rows.map(|row| row.into_string().replace('\n', " ") + "\n")
            .chain([message(&status)])
            .collect()
    }
}

fn row(location: &Location, event: &EventView) -> Markup {
    let health = match &*event.error {
        _ if event.denied => Health::Denied,
        "" => Health::Healthy,
        _ => Health::Failing,
    };
    let result = if event.status.is_some() || event.error.is_empty() {
        event.result()
    } else {
        one_line(&event.error)
    };
    html! {
        tr {
            td .muted { (event.clock_time()) }
            td { (widgets::party(location, &event.client)) }
            td { (widgets::party(location, &event.server)) }
            td .request {
                details {
                    summary { (widgets::untrusted(&event.request())) }
                    dl {
                        dt { "observed" } dd { (event.direction) }
                        @for (name, value) in event.explanation() { dt { (name) } dd { (one_line(&value)) } }
                        @for header in &event.headers {
                            dt { (one_line(&header.name)) }
                            dd { @if let Some(value) = &header.value { (widgets::untrusted(value)) } @else { span .muted { "hidden" } } }
                        }
                    }
                }
            }
            td { @if result != "-" { (health.badge(&result)) } }
            td .number { @if event.event != "open" { (event.duration()) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::{Flow, TapEvent};

    use super::*;
    use crate::dashboard::location::Page;

    /// A sidecar percent-encodes `<` in a path, but any workload can pose as a sidecar.
    #[test]
    fn nothing_in_a_report_becomes_markup_or_a_line() {
        let hostile = || "\"><script>\n\u{1b}[2J".to_owned();
        let flow = Flow {
            route: hostile(),
            error: hostile(),
            ..Flow::default()
        };
        let event = TapEvent {
            flow: Some(flow),
            method: hostile(),
            path: hostile(),
            ..TapEvent::default()
        };
        let response = TapResponse {
            events: vec![event],
            warnings: vec![hostile()],
            ..TapResponse::default()
        };
        let text = TapTotals::default().lines(&Location::new(Page::Resource, ""), Ok(response));
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("&lt;script&gt; \\u{1b}[2J"), "{text}");
        assert!(
            !text.contains("<script") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}
