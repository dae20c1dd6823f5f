//! String format validation for names, paths, headers and addresses. Each error suggests a fix.

use std::net::{IpAddr, SocketAddr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

/// The limit on a header name and on a path, which is Envoy's for a header name. Proxies reject
/// much longer ones, and a gateway then rejects the routes of other namespaces with them.
const MAX_MATCHED_BYTES: usize = 16 << 10;

/// The format of a string field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StringFormat {
    /// Any string.
    Any,
    /// An RFC 1123 label: `[a-z0-9]([-a-z0-9]*[a-z0-9])?`, up to 63 characters.
    Label,
    /// Dot-separated labels, up to 253 characters.
    Subdomain,
    /// A label key: an optional DNS prefix with `/`, and a name of up to 63 characters.
    LabelKey,
    /// An annotation key: like a label key, but the prefix may have upper-case letters.
    AnnotationKey,
    /// A label value: up to 63 characters, possibly empty.
    LabelValue,
    /// A port name: an RFC 1123 label of up to 15 characters, with at least one letter.
    PortName,
    /// A path that starts with `/`.
    Path,
    /// The replacement for a whole path. In a redirect it may include a query.
    FullPath,
    /// The replacement for a path prefix: a path or an empty string.
    PathPrefix,
    /// A path or a regular expression. It is checked later, according to its match type.
    PathValue,
    /// A path, exact or with one `*` at the end.
    PathPattern,
    /// A header name (RFC 9110 token).
    HeaderName,
    /// A header value.
    HeaderValue,
    /// One element of a header value, exact or with one `*` at the end.
    ValuePattern,
    /// An HTTP method in upper case.
    Method,
    /// A host name without a port.
    Hostname,
    /// A host name, optionally starting with `*.`.
    ServerName,
    /// The host of a request without a port, optionally starting with `*.`.
    HostPattern,
    /// `*`, or `<scheme>://<host>` with an optional port. The host may have a wildcard.
    Origin,
    /// An IPv4 or IPv6 address.
    Address,
    /// An IP address and a port, with IPv6 in brackets.
    SocketAddress,
    /// An IPv4 CIDR.
    Cidr4,
    /// An IPv6 CIDR.
    Cidr6,
    /// An IPv4 or IPv6 CIDR without host bits.
    Network,
    /// A SPIFFE ID, exact or with one `*` at the end.
    IdentityPattern,
    /// A SPIFFE trust domain.
    TrustDomain,
    /// A host name or an IP address, with a port.
    HostPort,
    /// `<region>` or `<region>/<zone>`.
    Locality,
    /// An RFC 3339 time, with its offset from UTC.
    Timestamp,
}

impl StringFormat {
    /// Returns the format's name in the reference documentation.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Any => "string",
            Self::Label => "RFC 1123 label",
            Self::Subdomain => "RFC 1123 subdomain",
            Self::LabelKey => "label key",
            Self::AnnotationKey => "annotation key",
            Self::LabelValue => "label value",
            Self::PortName => "port name",
            Self::Path | Self::FullPath => "path",
            Self::PathPrefix => "path, may be empty",
            Self::PathValue => "path or regular expression",
            Self::PathPattern => "path, or a prefix ending in `*`",
            Self::HeaderName => "header name",
            Self::HeaderValue => "header value",
            Self::ValuePattern => "header value, or a prefix ending in `*`",
            Self::Method => "HTTP method",
            Self::Hostname => "host name",
            Self::ServerName | Self::HostPattern => "host name, optionally starting with `*.`",
            Self::Origin => "origin",
            Self::Address => "IP address",
            Self::SocketAddress => "IP address and port",
            Self::Cidr4 => "IPv4 CIDR",
            Self::Cidr6 => "IPv6 CIDR",
            Self::Network => "CIDR",
            Self::IdentityPattern => "SPIFFE ID, or a prefix ending in `*`",
            Self::TrustDomain => "trust domain",
            Self::HostPort => "`<host>:<port>`",
            Self::Locality => "`<region>` or `<region>/<zone>`",
            Self::Timestamp => "RFC 3339 time",
        }
    }

    /// Validates `text`. The error says what is wrong and how to fix it.
    pub fn check(self, text: &str) -> Result<(), String> {
        match self {
            Self::Any | Self::PathValue => Ok(()),
            Self::HeaderName | Self::Path if text.len() > MAX_MATCHED_BYTES => Err(format!(
                "the {} has more than {MAX_MATCHED_BYTES} bytes; shorten it",
                self.describe()
            )),
            Self::Label => require(is_label(text, 63), || {
                format!(
                    "`{text}` is not a valid name; use up to 63 lower-case letters, digits and `-`, starting and ending with a letter or digit"
                )
            }),
            Self::Subdomain => require(
                text.len() <= 253 && text.split('.').all(|label| is_label(label, 253)),
                || {
                    format!(
                        "`{text}` is not a valid name; use up to 253 lower-case letters, digits, `-` and `.`"
                    )
                },
            ),
            Self::LabelKey => require(is_label_key(text), || {
                format!(
                    "`{text}` is not a valid label key; use up to 63 letters, digits, `-`, `_` and `.`, optionally after a DNS prefix and `/`"
                )
            }),
            Self::AnnotationKey => Self::LabelKey.check(&text.to_ascii_lowercase()),
            Self::LabelValue => require(text.is_empty() || is_label_part(text), || {
                format!(
                    "`{text}` is not a valid label value; use up to 63 letters, digits, `-`, `_` and `.`, starting and ending with a letter or digit"
                )
            }),
            Self::PortName => require(
                is_label(text, 15) && text.bytes().any(|byte| byte.is_ascii_lowercase()),
                || {
                    format!(
                        "`{text}` is not a valid port name; use up to 15 lower-case letters, digits and `-`, with at least one letter"
                    )
                },
            ),
            Self::PathPrefix if text.is_empty() => Ok(()),
            Self::PathPrefix => check_replacement(text, "?#"),
            Self::FullPath => check_replacement(text, "#"),
            Self::Path => check_path(text),
            Self::PathPattern => check_path_pattern(text),
            Self::HeaderName => require(is_token(text), || {
                format!(
                    "`{text}` is not a valid header name; use letters, digits and `-`, without a colon"
                )
            }),
            Self::HeaderValue => require(
                text.bytes()
                    .all(|byte| byte == b'\t' || (byte >= 0x20 && byte != 0x7f)),
                || {
                    "a header value must not contain control characters or line breaks; remove them"
                        .to_owned()
                },
            ),
            Self::Method => require(
                is_token(text) && !text.bytes().any(|byte| byte.is_ascii_lowercase()),
                || format!("`{text}` is not a valid HTTP method; use upper case, for example GET"),
            ),
            Self::Hostname => require(
                text.len() <= 253 && text.split('.').all(|label| is_label(label, 63)),
                || {
                    format!(
                        "`{text}` is not a valid host name; use lower case, without a scheme or port"
                    )
                },
            ),
            Self::ServerName => {
                let name = text.strip_prefix("*.").unwrap_or(text);
                let is_address = name.parse::<IpAddr>().is_ok();
                require(!is_address && Self::Hostname.check(name).is_ok(), || {
                    format!(
                        "`{text}` is not a valid TLS server name; use a lower-case name such as `db.example` or `*.example`"
                    )
                })
            }
            Self::Origin => require(text == "*" || is_origin(text), || {
                format!(
                    "`{text}` is not a valid origin; use a form such as `https://shop.example` or `https://*.example`, with an optional port, or `*` for all origins"
                )
            }),
            Self::Address => require(text.parse::<IpAddr>().is_ok(), || {
                format!("`{text}` is not an IP address such as 192.0.2.1 or 2001:db8::1")
            }),
            Self::SocketAddress => check_socket_address(text),
            Self::Cidr4 => require(text.parse::<Ipv4Net>().is_ok(), || {
                format!("`{text}` is not an IPv4 CIDR such as 240.0.0.0/4")
            }),
            Self::Cidr6 => require(text.parse::<Ipv6Net>().is_ok(), || {
                format!("`{text}` is not an IPv6 CIDR such as fd00:1234::/64")
            }),
            Self::Network => check_network(text),
            Self::HostPattern => {
                let name = text.strip_prefix("*.").unwrap_or(text);
                require(Self::Hostname.check(name).is_ok(), || {
                    format!(
                        "`{text}` is not a valid host; use a lower-case name such as `api.example` or `*.example`, without a port or a trailing dot"
                    )
                })
            }
            Self::ValuePattern => check_value_pattern(text),
            Self::IdentityPattern => check_identity(text),
            Self::TrustDomain => {
                let parsed = text.parse::<xds_api::spiffe::TrustDomain>();
                parsed.map(drop).map_err(|error| error.to_string())
            }
            Self::HostPort => check_host_port(text),
            Self::Locality => check_locality(text),
            Self::Timestamp => require(text.parse::<jiff::Timestamp>().is_ok(), || {
                format!("`{text}` is not an RFC 3339 time such as 2030-01-31T17:00:00Z")
            }),
        }
    }
}

fn require(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}

fn is_label(text: &str, max_len: usize) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=max_len).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

fn is_label_part(text: &str) -> bool {
    let is_alphanumeric = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    (1..=63).contains(&text.len())
        && is_alphanumeric(text.bytes().next())
        && is_alphanumeric(text.bytes().last())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn is_label_key(text: &str) -> bool {
    match text.split_once('/') {
        Some((prefix, name)) => {
            StringFormat::Subdomain.check(prefix).is_ok() && is_label_part(name)
        }
        None => is_label_part(text),
    }
}

fn is_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

/// Checks a web origin. A wildcard may replace the host or its leading labels.
fn is_origin(text: &str) -> bool {
    let scheme = ["https://", "http://"];
    let mut rest = scheme.iter().filter_map(|scheme| text.strip_prefix(scheme));
    let Some(rest) = rest.next() else {
        return false;
    };
    let (host, port) = match rest.split_once(':') {
        Some((host, port)) => (host, port.parse().ok().filter(|port: &u16| *port > 0)),
        None => (rest, Some(80)),
    };
    let labels = host.strip_prefix("*.").unwrap_or(host);
    let is_host = host == "*"
        || labels
            .split('.')
            .all(|label| is_label(&label.to_lowercase(), 63));
    port.is_some() && is_host && text.len() <= 253
}

fn check_path(text: &str) -> Result<(), String> {
    let clean = text.starts_with('/')
        && !text.contains(['?', '#', ' '])
        && !text.contains("//")
        && !text.contains("/./")
        && !text.contains("/../")
        && !text.ends_with("/.")
        && !text.ends_with("/..")
        && !text.bytes().any(|byte| byte.is_ascii_control());
    require(clean, || {
        format!(
            "`{text}` is not a valid path; it must start with `/` and contain no query, `//`, or `.` or `..` segments"
        )
    })
}

/// Checks a path that a filter writes. Unlike a path in a match, it need not be normalised.
fn check_replacement(text: &str, forbidden: &str) -> Result<(), String> {
    let is_forbidden =
        |letter: char| letter == ' ' || letter.is_ascii_control() || forbidden.contains(letter);
    require(
        text.starts_with('/') && !text.contains(is_forbidden),
        || {
            format!(
                "`{text}` is not a valid path; start it with `/`, and percent-encode spaces and any of `{forbidden}`"
            )
        },
    )
}

fn check_path_pattern(text: &str) -> Result<(), String> {
    let exact = text.strip_suffix('*').unwrap_or(text);
    if text == "*" {
        Ok(())
    } else if exact.contains('*') {
        Err(format!(
            "`{text}` is not a valid path; `*` is allowed only at the end"
        ))
    } else {
        check_path(exact)
    }
}

/// Checks a header value in an authorization rule. Proxies join repeated headers with commas, so a
/// comma cannot be part of one value. The length limit bounds the size of Envoy's regex.
fn check_value_pattern(text: &str) -> Result<(), String> {
    let literal = text.strip_suffix('*').unwrap_or(text);
    let is_allowed = |byte: u8| matches!(byte, b' '..=b'~') && byte != b',' && byte != b'*';
    let is_valid =
        (1..=256).contains(&text.len()) && text.trim() == text && literal.bytes().all(is_allowed);
    require(is_valid, || {
        format!(
            "`{text}` is not a valid header value for a rule; use 1 to 256 printable ASCII characters without commas or surrounding spaces, and `*` only at the end"
        )
    })
}

fn check_network(text: &str) -> Result<(), String> {
    let Ok(network) = text.parse::<IpNet>() else {
        return Err(format!(
            "`{text}` is not a CIDR such as 10.0.0.0/8, 192.0.2.1/32 or fd00::/8"
        ));
    };
    // Proxies convert a mapped source address to IPv4, so such a network would never match.
    let address = network.addr();
    require(address.to_canonical() == address, || {
        format!("`{text}` is an IPv4-mapped network; write it as an IPv4 CIDR")
    })?;
    let truncated = network.trunc();
    require(truncated == network, || {
        format!("`{text}` has host bits set; use {truncated}, or a longer prefix")
    })
}

fn check_socket_address(text: &str) -> Result<(), String> {
    let address = text.parse::<SocketAddr>();
    require(address.is_ok_and(|address| address.port() != 0), || {
        format!("`{text}` is not an IP address and port such as 127.0.0.1:8080 or [::1]:8080")
    })
}

fn check_identity(text: &str) -> Result<(), String> {
    let exact = text.strip_suffix('*').unwrap_or(text);
    let id = exact.strip_prefix("spiffe://");
    let is_well_formed = id.is_some_and(|id| !id.is_empty() && !id.contains(['*', ' ', '?', '#']))
        || (text.ends_with('*') && "spiffe://".starts_with(exact));
    let is_complete =
        text.ends_with('*') || id.is_some_and(|id| id.contains('/') && !id.ends_with('/'));
    require(is_well_formed && is_complete, || {
        format!(
            "`{text}` is not a valid SPIFFE ID; use spiffe://<trust domain>/ns/<namespace>/sa/<service account>, or a prefix ending in `*`"
        )
    })
}

fn check_host_port(text: &str) -> Result<(), String> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        let is_address = text.parse::<std::net::SocketAddr>().is_ok();
        let is_wildcard = matches!(host, "0.0.0.0" | "[::]");
        (is_address || StringFormat::Subdomain.check(host).is_ok())
            && port.parse::<std::num::NonZeroU16>().is_ok()
            && !is_wildcard
    });
    require(is_valid, || {
        format!(
            "`{text}` is not the address of a host, such as mesh.example.com:4700 or [::1]:4700"
        )
    })
}

fn check_locality(text: &str) -> Result<(), String> {
    let parts: Vec<&str> = text.split('/').collect();
    require(
        parts.len() <= 2 && parts.iter().all(|part| is_label_part(part)),
        || format!("`{text}` is not a valid locality; use `<region>` or `<region>/<zone>`"),
    )
}
