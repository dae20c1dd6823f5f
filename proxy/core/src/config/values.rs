//! Validated value types for the configuration.

use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

/// An RFC 1123 label, as Kubernetes requires for namespaces and services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct DnsLabel(String);

impl DnsLabel {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DnsLabel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl FromStr for DnsLabel {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_allowed =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let dash_at_edge = text.starts_with('-') || text.ends_with('-');
        if text.is_empty() || text.len() > 63 || dash_at_edge || !text.bytes().all(is_allowed) {
            return Err(
                "must be 1 to 63 characters of a-z, 0-9 and -, and must not start or end with -",
            );
        }
        Ok(Self(text.to_owned()))
    }
}

/// An RFC 1123 subdomain, as Kubernetes requires for service accounts and pods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct DnsSubdomain(String);

impl DnsSubdomain {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DnsSubdomain {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl From<DnsLabel> for DnsSubdomain {
    fn from(label: DnsLabel) -> Self {
        Self(label.0)
    }
}

impl FromStr for DnsSubdomain {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let valid_labels = text.split('.').all(|part| part.parse::<DnsLabel>().is_ok());
        if text.len() > 253 || !valid_labels {
            return Err(
                "must be 1 to 253 characters of a-z, 0-9, - and ., and each dot-separated part must start and end with a letter or digit",
            );
        }
        Ok(Self(text.to_owned()))
    }
}

/// A port's protocol, with the same names as in mesh manifests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProtocolSetting {
    /// Detected from the first bytes.
    #[default]
    Detect,
    /// HTTP/1.
    Http1,
    /// HTTP/2.
    Http2,
    /// gRPC.
    Grpc,
    /// Opaque bytes, including server-speaks-first protocols.
    Tcp,
    /// The application's own TLS, passed through.
    Tls,
}

impl FromStr for ProtocolSetting {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "detect" => Self::Detect,
            "http1" | "http" => Self::Http1,
            "http2" => Self::Http2,
            "grpc" => Self::Grpc,
            "tcp" => Self::Tcp,
            "tls" => Self::Tls,
            _ => return Err("must be detect, http1 (or http), http2, grpc, tcp or tls"),
        })
    }
}

/// The policy for connections to destinations outside the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Egress {
    /// The connection is passed through.
    #[default]
    Allow,
    /// The connection is rejected.
    Deny,
}

/// Whether traffic redirection must be in place before the proxy starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Redirection {
    /// Redirection is not checked.
    #[default]
    Unchecked,
    /// The process exits if traffic is not redirected.
    Required,
}

/// An IP address with a port. The host `localhost` means 127.0.0.1.
pub(super) struct ConfigAddress(pub(super) SocketAddr);

impl FromStr for ConfigAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let localhost = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let address = match text.strip_prefix("localhost:") {
            Some(port) => port.parse().ok().map(localhost),
            None => text.parse().ok(),
        };
        address
            .map(Self)
            .ok_or("must be an IP address or localhost, with a port, such as 127.0.0.1:8080")
    }
}

/// Serializes a duration in a form that parses back.
pub(super) fn duration_text<S: Serializer>(
    duration: &Duration,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match duration.subsec_nanos() {
        0 => serializer.collect_str(&format_args!("{}s", duration.as_secs())),
        nanos if nanos.is_multiple_of(1_000_000) => {
            serializer.collect_str(&format_args!("{}ms", duration.as_millis()))
        }
        _ => serializer.collect_str(&format_args!("{}ns", duration.as_nanos())),
    }
}

/// Like [`duration_text`], with null for an unset duration.
pub(super) fn optional_duration_text<S: Serializer>(
    duration: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match duration {
        Some(duration) => duration_text(duration, serializer),
        None => serializer.serialize_none(),
    }
}
