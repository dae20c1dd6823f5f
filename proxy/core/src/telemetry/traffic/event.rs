//! Builds tap events. Values that are not on the allow lists never leave the proxy.

use super::flow::{FlowKey, text};
use crate::telemetry::record::{Outcome, Record, RecordDetails, RequestHead, header_text};
use crate::telemetry::redact::redact_query;
use xds_api::maille::v1::tap_event::Header;
use xds_api::maille::v1::{ProxyTap, TapEvent};

/// Browsers send about twenty headers.
const MAX_HEADERS: usize = 40;
/// The length at which names and values are cut.
const MAX_FIELD_BYTES: usize = 256;
/// The length at which the path and query are cut.
const MAX_PATH_BYTES: usize = 1_024;

pub(super) fn event(tap: &ProxyTap, record: &Record, details: &RecordDetails) -> TapEvent {
    let key = FlowKey::new(record);
    let outside_client = record.client.address.filter(|_| record.is_ingress);
    let event = TapEvent {
        client_address: text(outside_client.map(|address| address.ip())),
        direction: key.direction().into(),
        flow: Some(key.to_flow()),
        time_micros: details.time.as_microsecond(),
        status: record.status.map_or(0, |status| status.as_u16().into()),
        grpc_status: record.grpc_status,
        duration_micros: u64::try_from(record.duration.as_micros()).unwrap_or(u64::MAX),
        client_bytes: details.received.get(),
        server_bytes: details.sent.get(),
        attempts: record.attempts,
        trace_id: text(record.trace_id),
        denied: matches!(key.outcome(), Outcome::Denied(_)),
        ..TapEvent::default()
    };
    let Some(head) = &details.head else {
        return event;
    };
    let path = redact_query(
        head.path.as_deref().unwrap_or_default(),
        &tap.visible_parameters,
    );
    // An authority may start with `user:password@`.
    let authority = head
        .host
        .as_deref()
        .and_then(|host| host.rsplit('@').next());
    TapEvent {
        method: truncate(&head.method, MAX_FIELD_BYTES),
        authority: truncate(authority.unwrap_or_default(), MAX_FIELD_BYTES),
        path: truncate(&path, MAX_PATH_BYTES),
        headers: headers(head, &tap.visible_headers),
        ..event
    }
}

fn headers(head: &RequestHead, visible: &[String]) -> Vec<Header> {
    let headers = head.headers.iter().take(MAX_HEADERS).map(|(name, value)| {
        let is_visible = visible
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name.as_str()));
        Header {
            name: truncate(name.as_str(), MAX_FIELD_BYTES),
            value: is_visible.then(|| truncate(&header_text(value), MAX_FIELD_BYTES)),
        }
    });
    headers.collect()
}

fn truncate(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(max_bytes)])
}
