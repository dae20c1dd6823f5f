//! The live tap: its form, and the stream of table rows that the script appends.

use std::error::Error;
use std::future::ready;

use cli_core::args::filter::{StatusFilter, parse_path};
use cli_core::cluster::Client;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::one_line;
use cli_core::traffic::{self, EventView, PartyView};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use maud::{Html, html};
use tonic::{Code, Status};
use xds_api::maille::v1::{TapEvent, TapFilter, TapRequest, TapResponse};
use xds_api::traffic::ERROR_REASONS;

use crate::health::Health;
use crate::location::Location;
use crate::source::Source;
use crate::widgets;

/// More than anyone can read.
const EVENTS_PER_SECOND: u32 = 20;

pub(super) fn panel(location: &Location) -> Html {
    let fields = [
        ("status", "Status", "5xx, error, denied"),
        ("reason", "Reason", "timeout, fault"),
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
pub(crate) async fn tap(
    location: &Location,
    source: &Source,
) -> Outcome<impl Stream<Item = String> + use<>> {
    let filter = filter(location).map_err(|message| Failure::new(Exit::Usage, message))?;
    let selects_results = filter.failed
        || !(filter.error.is_empty()
            && filter.statuses.is_empty()
            && filter.grpc_statuses.is_empty());
    let watches_callers = selects_results || location.resource().kind == PartyView::SERVICE;
    let request = TapRequest {
        target: location.resource().selector(),
        from: location.caller().and_then(|caller| caller.selector()),
        filter: Some(filter),
        max_events_per_second: EVENTS_PER_SECOND,
        ..TapRequest::default()
    };
    let start = async |request: &TapRequest| {
        let start = async |mut client: Client| client.tap(request.clone()).await;
        source
            .call("cannot start the tap", start)
            .await
            .map(tonic::Response::into_inner)
    };
    let own = start(&request).await?;
    let callers = if watches_callers {
        Some(start(&traffic::callers_request(&request)).await?)
    } else {
        None
    };
    let callers = stream::iter(callers)
        .flatten()
        .map_ok(traffic::only_missing_at_server);
    let (location, mut totals) = (location.clone(), TapTotals::default());
    // The script starts both taps again when one of them has failed.
    let responses = stream::select(own, callers).flat_map(|response| {
        let end = response.is_err().then_some(None);
        stream::iter([Some(response)].into_iter().chain(end))
    });
    let responses = responses
        .take_while(|it| ready(it.is_some()))
        .filter_map(ready);
    Ok(responses.map(move |response| totals.lines(&location, response)))
}

fn filter(location: &Location) -> Result<TapFilter, String> {
    let path = Some(location.get("path")).filter(|path| !path.is_empty());
    let reason = location.get("reason");
    if !reason.is_empty() && !ERROR_REASONS.contains(&reason) {
        return Err(format!(
            "the reason must be one of {}",
            ERROR_REASONS.join(", ")
        ));
    }
    let mut filter = TapFilter {
        error: reason.to_owned(),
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
            // Only a transport error has a source.
            Err(status) if status.code() == Code::Unavailable || status.source().is_some() => {
                return html! { p .lost { "The tap has lost its controller. Reconnecting." } }
                    .into_string()
                    + "\n";
            }
            Err(status) => return message(&format!("The tap has ended: {}", status.message())),
        };
        self.sidecars += u64::from(response.attached);
        self.dropped = self.dropped.saturating_add(response.dropped);
        let mut status = format!(
            "Watching {}.",
            cli_core::printer::pluralize(self.sidecars, "sidecar", "sidecars")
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
            .map(|event| row(location, event));
        rows.map(|row| row.into_string().replace('\n', " ") + "\n")
            .chain([message(&status)])
            .collect()
    }
}

fn row(location: &Location, event: TapEvent) -> Html {
    let why = super::why::page_of(location, &event);
    let event = &EventView::from(event);
    let (health, result) = (Health::of_error(&event.error), event.result());
    html! {
        tr {
            td .muted { (event.clock_time()) }
            td { (widgets::party(location, &event.client)) }
            td { (widgets::party(location, &event.server)) }
            td .request {
                details {
                    summary { (widgets::untrusted(&event.request())) }
                    dl {
                        @if let Some(page) = why {
                            dt { "why" } dd { a href=(page.href()) target="_blank" { "Explain this request" } }
                        }
                        dt { "observed" } dd { (event.direction) }
                        @for (name, value) in event.explanation() { dt { (name) } dd { (one_line(&value)) } }
                        @for header in &event.headers {
                            dt { (one_line(&header.name)) }
                            dd { @if let Some(value) = &header.value { (widgets::untrusted(value)) } @else { span .muted { "hidden" } } }
                        }
                    }
                }
            }
            td {
                @if result != "-" { (health.badge(&result)) " " }
                @if let Some(reason) = event.reason() { (health.badge(&one_line(reason))) }
            }
            td .number { @if event.event != "open" { (event.duration()) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::{Flow, TapEvent};

    use super::*;
    use crate::location::Page;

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
