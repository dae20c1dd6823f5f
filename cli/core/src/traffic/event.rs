//! A tapped request or connection, as `maille tap` and the dashboard show it.

use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::{Direction, TapEvent};
use xds_api::traffic::grpc_status_name;

use super::errors::is_status;
use super::format::{format_bytes, format_duration};
use super::party::PartyView;
use super::reports::Security;

/// One event. A text that does not apply is empty.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EventView {
    pub(crate) time: Timestamp,
    pub direction: &'static str,
    /// `request`, or `open` or `close` for an opaque connection.
    pub event: &'static str,
    pub client: PartyView,
    pub server: PartyView,
    pub port: u32,
    pub(crate) mtls: bool,
    #[serde(skip)]
    security: Security,
    pub(crate) client_identity: String,
    /// The address of a gateway's outside client.
    pub(crate) client_address: String,
    pub(crate) method: String,
    pub(crate) authority: String,
    pub(crate) path: String,
    pub(crate) status: Option<u32>,
    pub(crate) grpc_status: Option<&'static str>,
    pub(crate) denied: bool,
    pub error: String,
    pub(crate) duration_seconds: f64,
    pub(crate) service: String,
    pub(crate) route: String,
    pub(crate) backend: String,
    pub(crate) attempts: u32,
    pub(crate) policy: String,
    pub(crate) audit: String,
    pub(crate) client_bytes: u64,
    pub(crate) server_bytes: u64,
    pub(crate) trace_id: String,
    pub headers: Vec<HeaderView>,
}

#[derive(Debug, Serialize)]
pub struct HeaderView {
    pub name: String,
    /// `None` if the value is hidden.
    pub value: Option<String>,
}

impl From<TapEvent> for EventView {
    fn from(event: TapEvent) -> Self {
        let is_inbound = event.direction() == Direction::Inbound;
        let flow = event.flow.unwrap_or_default();
        let headers = event.headers.into_iter().map(|header| HeaderView {
            name: header.name,
            value: header.value,
        });
        Self {
            time: Timestamp::from_microsecond(event.time_micros).unwrap_or_default(),
            direction: if is_inbound { "inbound" } else { "outbound" },
            event: match flow.protocol() {
                Protocol::Tcp if event.opened => "open",
                Protocol::Tcp => "close",
                _ => "request",
            },
            client: PartyView::of(flow.client.as_ref()),
            server: PartyView::of(flow.server.as_ref()),
            port: flow.port,
            mtls: flow.mtls,
            security: Security::of(&flow),
            client_identity: flow.client.map(|it| it.identity).unwrap_or_default(),
            client_address: event.client_address,
            method: event.method,
            authority: event.authority,
            path: event.path,
            status: Some(event.status).filter(|status| *status != 0),
            grpc_status: event.grpc_status.map(grpc_status_name),
            denied: event.denied,
            error: flow.error,
            duration_seconds: Duration::from_micros(event.duration_micros).as_secs_f64(),
            service: flow.service,
            route: flow.route,
            backend: flow.backend,
            attempts: event.attempts,
            policy: flow.policy,
            audit: flow.audit,
            client_bytes: event.client_bytes,
            server_bytes: event.server_bytes,
            trace_id: event.trace_id,
            headers: headers.collect(),
        }
    }
}

impl EventView {
    /// Returns the local time of day.
    pub fn clock_time(&self) -> String {
        let local = self.time.to_zoned(jiff::tz::TimeZone::system());
        local.strftime("%H:%M:%S%.3f").to_string()
    }

    /// Returns the method and path, or what happened to the connection.
    pub fn request(&self) -> String {
        match self.event {
            "request" => format!("{} {}", self.method, self.path),
            event => format!("TCP {event}"),
        }
    }

    /// Returns the gRPC or HTTP status.
    pub fn result(&self) -> String {
        let grpc = self.grpc_status.map(str::to_owned);
        let status = grpc.or(self.status.map(|status| status.to_string()));
        status.unwrap_or_else(|| "-".to_owned())
    }

    pub fn duration(&self) -> String {
        format_duration(Duration::from_secs_f64(self.duration_seconds))
    }

    /// Returns the reason for which a proxy failed or denied it.
    pub fn reason(&self) -> Option<&str> {
        Some(&*self.error).filter(|error| !error.is_empty() && !is_status(error))
    }

    /// Returns the attributes that explain the result, without those that do not apply.
    pub fn explanation(&self) -> Vec<(&'static str, String)> {
        let when = |applies: bool, text: String| if applies { text } else { String::new() };
        let bytes = |count: u64| when(self.event == "close", format_bytes(count as f64));
        let mut fields = vec![
            ("reason", self.reason().unwrap_or_default().to_owned()),
            ("from", self.client_address.clone()),
            ("tls", when(self.security.is_plaintext(), "none".to_owned())),
            ("route", self.route.clone()),
            (
                "backend",
                when(self.backend != self.service, self.backend.clone()),
            ),
            (
                "attempts",
                when(self.attempts > 1, self.attempts.to_string()),
            ),
            ("policy", self.policy.clone()),
            ("audit", self.audit.clone()),
            ("sent", bytes(self.client_bytes)),
            ("received", bytes(self.server_bytes)),
            ("trace", self.trace_id.clone()),
        ];
        fields.retain(|(_, value)| !value.is_empty());
        fields
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::Flow;

    use super::*;

    #[test]
    fn only_a_request_that_was_sent_can_lack_tls() {
        for (error, expected) in [("", true), ("fault", false), ("denied", false)] {
            let flow = Flow {
                error: error.to_owned(),
                ..Flow::default()
            };
            let event = EventView::from(TapEvent {
                flow: Some(flow),
                ..TapEvent::default()
            });
            let lacks_tls = event.explanation().contains(&("tls", "none".to_owned()));
            assert_eq!(lacks_tls, expected, "{error}");
        }
    }
}
