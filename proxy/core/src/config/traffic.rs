//! Settings of the data path: HTTP and TCP limits, and how the application learns its client's
//! address.

use super::values::{duration_text, optional_duration_text};
use maille_process::config::FieldReader;
use proxy_rules::filter::ForwardedFor;
use serde::Serialize;
use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

/// From nginx's default up to a size that a peer with default limits can reject without closing
/// the connection that other requests share.
const HEADER_BYTES: RangeInclusive<u32> = 8 * 1024..=4 * 1024 * 1024;
/// From Apache's default up to what an `http::HeaderMap` holds.
const HEADERS: RangeInclusive<u32> = 100..=20_000;
const CONCURRENT_STREAMS: RangeInclusive<u32> = 1..=100_000;
/// The time that a few probes need to tell a lost host from a lost packet.
const MIN_PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which Linux stops retransmitting, and closes the connection.
const MAX_PEER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const PEER_TIMEOUT: RangeInclusive<Duration> = MIN_PEER_TIMEOUT..=MAX_PEER_TIMEOUT;

/// Limits on HTTP requests and responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpLimits {
    /// Size of a start line with its header section.
    pub max_header_bytes: u32,
    /// Number of fields in a header section.
    pub max_headers: u32,
    /// `SETTINGS_MAX_CONCURRENT_STREAMS` for clients that are not Maille sidecars.
    pub max_concurrent_streams: u32,
    /// How long a request waits while the host of the server's sidecar acknowledges no packets.
    /// With `None`, it waits until the endpoint is also removed, or TCP gives up.
    #[serde(serialize_with = "optional_duration_text")]
    pub unreachable_timeout: Option<Duration>,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            // Go's server accepts the most of the common ones: 1 MiB and 4 KiB.
            max_header_bytes: (1024 + 64) * 1024,
            // Node.js accepts 2,000.
            max_headers: 10_000,
            // Four to ten times the default of nginx, Apache, Tomcat, Go and Kestrel.
            max_concurrent_streams: 1_000,
            // The server may still complete the request, so failing it would report a wrong result.
            unreachable_timeout: None,
        }
    }
}

impl HttpLimits {
    pub(super) fn read(mut fields: FieldReader) -> Self {
        let default = Self::default();
        let mut number = |name, range, default| fields.number(name, range).unwrap_or(default);
        let limits = Self {
            max_header_bytes: number("maxHeaderBytes", HEADER_BYTES, default.max_header_bytes),
            max_headers: number("maxHeaders", HEADERS, default.max_headers),
            max_concurrent_streams: number(
                "maxConcurrentStreams",
                CONCURRENT_STREAMS,
                default.max_concurrent_streams,
            ),
            unreachable_timeout: fields.duration("unreachableTimeout", PEER_TIMEOUT),
        };
        fields.finish();
        limits
    }

    /// Returns whether a section of `bytes` bytes in `fields` fields is within the limits.
    pub fn allows(&self, bytes: usize, fields: usize) -> bool {
        bytes <= self.max_header_bytes as usize && fields <= self.max_headers as usize
    }
}

/// Limits on all TCP connections of the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TcpLimits {
    /// How long a connection stays open while its peer acknowledges no packets.
    #[serde(serialize_with = "duration_text")]
    dead_peer_timeout: Duration,
}

impl TcpLimits {
    pub(super) fn read(mut fields: FieldReader) -> Self {
        let timeout = fields.duration("deadPeerTimeout", PEER_TIMEOUT);
        fields.finish();
        Self {
            dead_peer_timeout: timeout.unwrap_or(MAX_PEER_TIMEOUT),
        }
    }

    /// Returns the dead peer timeout, unless it is the default, which the kernel enforces.
    pub fn shortened_dead_peer_timeout(&self) -> Option<Duration> {
        (self.dead_peer_timeout < MAX_PEER_TIMEOUT).then_some(self.dead_peer_timeout)
    }
}

/// How the application learns the address of its client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClientAddress {
    /// How the `X-Forwarded-For` header of inbound requests is handled.
    pub forwarded_for: ForwardedFor,
    /// Ports where the sidecar connects to the application from the client's IP address.
    pub preserve_ports: BTreeSet<u16>,
    /// Ports where each connection to the application begins with a PROXY protocol header.
    pub proxy_protocol_ports: BTreeSet<u16>,
}

impl ClientAddress {
    pub(super) fn read(mut fields: FieldReader) -> Self {
        let mut ports = |name| {
            let ports: Vec<PortNumber> = fields.strings_or_numbers(name).unwrap_or_default();
            ports.into_iter().map(|port| port.0.get()).collect()
        };
        let settings = Self {
            preserve_ports: ports("preservePorts"),
            proxy_protocol_ports: ports("proxyProtocolPorts"),
            forwarded_for: fields.keyword_or_off("forwardedFor").unwrap_or_default(),
        };
        fields.finish();
        settings
    }
}

struct PortNumber(NonZeroU16);

impl FromStr for PortNumber {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let port = text.parse().map(Self);
        port.map_err(|_| "must be a port from 1 to 65535")
    }
}
