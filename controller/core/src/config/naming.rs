//! The controller's name, advertised addresses and peer list. Defaults derive from the host name,
//! so that several controllers can share one file.

use std::net::SocketAddr;

use maille_process::config::FieldReader;

use super::{AdvertiseAddresses, ListenAddresses};

/// Names appear in certificates and on the wire.
const MAX_NAME_LEN: usize = 63;
/// RFC 1035, section 2.3.4.
const MAX_DOMAIN_LEN: usize = 253;
/// SPIFFE-ID, section 2.1.
const MAX_TRUST_DOMAIN_LEN: usize = 255;
/// Maximum number of controllers that bootstrap a cluster.
const MAX_BOOTSTRAP_EXPECT: u64 = 9;
/// The naming rule, for error messages.
const NAME_RULE: &str =
    "use at most 63 characters of a–z, 0–9 and `-`, with no `-` at the start or end";

/// The parsed `advertise` section.
pub(super) struct Advertised {
    pub(super) advertise: AdvertiseAddresses,
    /// The DNS domain under which each controller's name resolves, if any.
    pub(super) domain: Option<String>,
}

/// Returns the first label of the kernel's host name, which in a pod is the pod name. `POD_NAME`
/// takes precedence, because a `hostNetwork` pod has its node's host name.
pub(super) fn host_name() -> String {
    if let Ok(pod) = std::env::var("POD_NAME") {
        return pod;
    }
    let full = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let label = full.trim().split('.').next();
    label.unwrap_or_default().to_owned()
}

pub(super) fn read_name(file: &mut FieldReader, host: &str) -> Option<String> {
    match file.text("name") {
        Some(name) if is_valid_name(&name.value) => return Some(name.value),
        Some(name) => name.reject(format!("`{}` is not a valid name: {NAME_RULE}", name.value)),
        None if is_valid_name(host) => return Some(host.to_owned()),
        None => {
            let text = format!(
                "is missing, and the host name `{host}` is not a valid default: {NAME_RULE}"
            );
            file.error("name", text);
        }
    }
    None
}

fn is_valid_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let ends = [text.chars().next(), text.chars().next_back()];
    text.len() <= MAX_NAME_LEN
        && text.chars().all(is_allowed)
        && ends.iter().all(|end| end.is_some_and(|c| c != '-'))
}

pub(super) fn read_advertise(
    file: &mut FieldReader,
    name: Option<&str>,
    listen: &ListenAddresses,
) -> Option<Advertised> {
    let mut fields = file.mapping("advertise");
    let configured = fields.text("domain");
    let domain = configured
        .as_ref()
        .and_then(|field| field.parse(parse_domain));
    let host = domain
        .as_deref()
        .zip(name)
        .map(|(domain, name)| format!("{name}.{domain}"));
    let mut read_address = |name: &str, listening: SocketAddr| match (fields.text(name), &host) {
        (Some(address), _) => address.parse(parse_host_port),
        (None, Some(host)) if listening.port() != 0 => Some(format!("{host}:{}", listening.port())),
        // The invalid domain or name has already been reported.
        (None, None) if configured.is_some() => None,
        (None, _) if listening.ip().is_unspecified() || listening.port() == 0 => {
            let text = format!(
                "is missing: listen.{name} is {listening}, which others cannot connect to; set a \
                 `host:port`"
            );
            fields.error(name, text);
            None
        }
        (None, _) => Some(listening.to_string()),
    };
    let xds = read_address("xds", listen.xds);
    let peers = read_address("peers", listen.peers);
    let admin = read_address("admin", listen.admin);
    fields.finish();
    let advertise = AdvertiseAddresses {
        xds: xds?,
        peers: peers?,
        admin: admin?,
    };
    Some(Advertised { advertise, domain })
}

fn parse_domain(text: &str) -> Result<String, String> {
    if text.len() <= MAX_DOMAIN_LEN && text.split('.').all(is_valid_name) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "`{text}` is not a valid domain; use one without leading or trailing dots, for example \
         `peers.mesh.example.com`"
    ))
}

/// Validates a SPIFFE trust domain.
pub(crate) fn parse_trust_domain(text: &str) -> Result<String, String> {
    let is_allowed =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '.' | '-' | '_');
    if (1..=MAX_TRUST_DOMAIN_LEN).contains(&text.len()) && text.chars().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "`{text}` is not a valid trust domain: use a–z, 0–9, `.`, `-` and `_`, for example \
         `mesh.example.com`"
    ))
}

/// Splits a StatefulSet-style name into stem and ordinal: `c-2` gives `("c", 2)`.
pub fn split_ordinal(name: &str) -> Option<(&str, u32)> {
    let (stem, number) = name.rsplit_once('-')?;
    Some((stem, number.parse().ok()?))
}

/// Derives the peer addresses of `expect` controllers (`c-0`, `c-1`, ...) from this one's name.
/// Returns `None` if the name has no ordinal or no domain is configured.
pub(super) fn numbered_peers(
    name: &str,
    advertised: &Advertised,
    listen: &ListenAddresses,
    expect: u64,
) -> Option<Vec<String>> {
    let (stem, _) = split_ordinal(name)?;
    let (domain, port) = (advertised.domain.as_deref()?, listen.peers.port());
    let address = |number| format!("{stem}-{number}.{domain}:{port}");
    Some((0..expect.min(MAX_BOOTSTRAP_EXPECT)).map(address).collect())
}

pub(super) fn parse_host_port(text: &str) -> Result<String, String> {
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let host_is_valid =
        !host.is_empty() && !host.contains([' ', '/']) && (bracketed || !host.contains(':'));
    if host_is_valid && port.parse::<u16>().is_ok_and(|port| port != 0) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "`{text}` is not a valid `host:port`; put an IPv6 address in brackets"
    ))
}
