//! The live tap: its form, and the table rows that the script appends.

mod pairing;

use std::error::Error;
use std::time::{Duration, Instant};

use cli_core::args::filter::{StatusFilter, parse_path};
use cli_core::cluster::Client;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{one_line, pluralize};
use cli_core::traffic::{self, EventView};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryStreamExt};
use maud::{Html, html};
use tokio::time::timeout_at;
use tonic::{Code, Status};
use xds_api::maille::v1::{TapEvent, TapFilter, TapRequest, TapResponse};
use xds_api::traffic::{ERROR_REASONS, is_error_status};

use crate::health::Health;
use crate::location::Location;
use crate::source::Source;
use crate::widgets;
use pairing::{Origin, Pairing};

/// How long one poll collects events. A browser has six connections for all its tabs, so a tap must
/// not keep one for long.
const POLL_DURATION: Duration = Duration::from_millis(400);
/// More than anyone can read.
const EVENTS_PER_SECOND: u32 = 20;

pub(super) fn panel(location: &Location) -> Html {
    let fields = [
        ("status", "Status", "5xx, error, denied"),
        ("reason", "Reason", "timeout"),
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
                button .stop type="button" hidden { "Stop" }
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

/// The taps on a resource and on its callers. Dropping this stops them.
pub(crate) struct RunningTap {
    location: Location,
    responses: LocalBoxStream<'static, Result<(Origin, TapResponse), Status>>,
    pairing: Pairing,
    sidecars: u64,
    dropped: u64,
    warning: Option<String>,
}

impl RunningTap {
    pub(crate) async fn start(location: &Location, source: &Source) -> Outcome<Self> {
        let filter = filter(location).map_err(|message| Failure::new(Exit::Usage, message))?;
        let request = TapRequest {
            target: location.resource().selector(),
            from: location.caller().and_then(|caller| caller.selector()),
            filter: Some(filter),
            max_events_per_second: EVENTS_PER_SECOND,
            ..TapRequest::default()
        };
        let start = async |origin: Origin, request: &TapRequest| {
            let start = async |mut client: Client| client.tap(request.clone()).await;
            let responses = source.call("cannot start the tap", start).await?;
            Outcome::Ok(responses.into_inner().map_ok(move |it| (origin, it)))
        };
        let own = start(Origin::Target, &request).await?;
        let callers = start(Origin::Caller, &traffic::callers_request(&request)).await?;
        Ok(Self::new(
            location,
            stream::select(own, callers).boxed_local(),
        ))
    }

    fn new(
        location: &Location,
        responses: LocalBoxStream<'static, Result<(Origin, TapResponse), Status>>,
    ) -> Self {
        Self {
            location: location.clone(),
            responses,
            pairing: Pairing::default(),
            sidecars: 0,
            dropped: 0,
            warning: None,
        }
    }

    /// Returns the next table rows and a status message, and the tap unless it has ended. The
    /// script starts a new one, except after a message with the class `ended`.
    pub(crate) async fn poll(mut self) -> (Html, Option<Self>) {
        let deadline = tokio::time::Instant::now() + POLL_DURATION;
        while let Ok(response) = timeout_at(deadline, self.responses.next()).await {
            match response {
                Some(Ok((origin, response))) => self.add(origin, response),
                // Only a transport error has a source.
                Some(Err(status))
                    if status.code() != Code::Unavailable && status.source().is_none() =>
                {
                    let reason = one_line(status.message());
                    return (html! { p .ended { "The tap has ended: " (reason) } }, None);
                }
                _ => {
                    return (
                        html! { p { "The tap has lost its controller. Reconnecting." } },
                        None,
                    );
                }
            }
        }
        (self.render(Instant::now()), Some(self))
    }

    fn add(&mut self, origin: Origin, response: TapResponse) {
        for event in response.events {
            self.pairing.push(origin, event, Instant::now());
        }
        if origin == Origin::Target {
            self.sidecars += u64::from(response.attached);
            self.dropped = self.dropped.saturating_add(response.dropped);
        }
        if !response.warnings.is_empty() {
            self.warning = Some(response.warnings.join("; "));
        }
    }

    fn render(&mut self, now: Instant) -> Html {
        html! {
            table { @for event in self.pairing.take_ready(now) { (row(&self.location, event)) } }
            p {
                "Watching " (pluralize(self.sidecars, "native sidecar", "native sidecars")) ", and the callers."
                @if self.dropped > 0 { " " (self.dropped) " skipped; narrow the filters to see all." }
                @if let Some(warning) = &self.warning { " Warning: " (one_line(warning)) "." }
            }
        }
    }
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
            filter.or_denied = true;
        } else {
            traffic::add_statuses(&mut filter, &[StatusFilter::parse(status)?]);
        }
    }
    // An older proxy understands only this form.
    filter.denied = location.get("status") == "denied";
    Ok(filter)
}

fn row(location: &Location, event: TapEvent) -> Html {
    let why = super::why::page_of(location, &event);
    let has_error_status = is_error_status(event.grpc_status.unwrap_or(event.status));
    let event = &EventView::from(event);
    let health = match Health::of_error(&event.error) {
        Health::Healthy if has_error_status => Health::Degraded,
        health => health,
    };
    let result = event.result();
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
    fn nothing_in_a_report_becomes_markup() {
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
        let location = Location::new(Page::Resource, "");
        let mut tap = RunningTap::new(&location, stream::empty().boxed_local());
        tap.add(Origin::Target, response);
        let later = Instant::now() + Duration::from_secs(60);
        let text = tap.render(later).into_string();
        assert_eq!(text.matches("<tr>").count(), 1, "{text}");
        assert!(text.contains("&lt;script&gt; \\u{1b}[2J"), "{text}");
        assert!(
            !text.contains("<script") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}
