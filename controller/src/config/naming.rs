//! Who this controller is, where others reach it, and who they are. What follows from the host's name may be left out, so that one file serves several controllers.

use std::net::SocketAddr;

use super::reader::{ConfigErrors, FieldReader, Spanned};
use super::{AdvertiseAddresses, ListenAddresses};

/// A name stands in certificates and on the wire.
const MAX_NAME_LEN: usize = 63;
/// RFC 1035, section 2.3.4.
const MAX_DOMAIN_LEN: usize = 253;
/// More than these never found a cluster together.
const MAX_BOOTSTRAP_EXPECT: u64 = 9;
/// What a name may be, for those who have to choose one.
const NAME_RULE: &str =
    "use at most 63 characters of a–z, 0–9 and `-`, with no `-` at the start or end";

/// What others call this controller, beside where they reach it.
pub(super) struct Advertised {
    pub(super) advertise: AdvertiseAddresses,
    /// Where every controller is found by its name, where they are.
    pub(super) domain: Option<String>,
}

/// This host's name up to its first dot, as the kernel has it: in a pod, the pod's. One in its node's own network has the node's there, and is told its own by `POD_NAME`.
pub(super) fn host_name() -> String {
    if let Ok(pod) = std::env::var("POD_NAME") {
        return pod;
    }
    let full = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let label = full.trim().split('.').next();
    label.unwrap_or_default().to_owned()
}

pub(super) fn read_name(
    file: &mut FieldReader,
    host: &str,
    errors: &mut ConfigErrors,
) -> Option<String> {
    match file.string("name", errors) {
        Some(Spanned { value, .. }) if is_valid_name(&value) => Some(value),
        Some(Spanned { field, line, value }) => {
            errors.add(
                field,
                line,
                format!("`{value}` is not a valid name: {NAME_RULE}"),
            );
            None
        }
        None if is_valid_name(host) => Some(host.to_owned()),
        None => {
            let text = format!(
                "is missing, and the host name `{host}` is not a valid default: {NAME_RULE}"
            );
            errors.add("name", 0, text);
            None
        }
    }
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
    errors: &mut ConfigErrors,
) -> Option<Advertised> {
    let mut fields = file.section("advertise", errors);
    let configured = fields.string("domain", errors);
    let has_domain = configured.is_some();
    let domain = configured.and_then(|domain| validate_domain(domain, errors));
    let host = domain
        .as_deref()
        .zip(name)
        .map(|(domain, name)| format!("{name}.{domain}"));
    let mut read_address = |name: &str, listening: SocketAddr| match (
        fields.string(name, errors),
        &host,
    ) {
        (Some(address), _) => validate_host_port(address, errors),
        (None, Some(host)) if listening.port() != 0 => Some(format!("{host}:{}", listening.port())),
        // The domain or the name is what is wrong, and that was said.
        (None, None) if has_domain => None,
        (None, _) if listening.ip().is_unspecified() || listening.port() == 0 => {
            errors.add(
                format!("advertise.{name}"),
                0,
                format!("is missing: listen.{name} is {listening}, which others cannot connect to; set a `host:port`"),
            );
            None
        }
        (None, _) => Some(listening.to_string()),
    };
    let (xds, peers, admin) = (
        read_address("xds", listen.xds),
        read_address("peers", listen.peers),
        read_address("admin", listen.admin),
    );
    fields.finish(&["domain", "xds", "peers", "admin"], errors);
    let advertise = AdvertiseAddresses {
        xds: xds?,
        peers: peers?,
        admin: admin?,
    };
    Some(Advertised { advertise, domain })
}

fn validate_domain(
    Spanned { field, line, value }: Spanned<String>,
    errors: &mut ConfigErrors,
) -> Option<String> {
    if value.len() <= MAX_DOMAIN_LEN && value.split('.').all(is_valid_name) {
        return Some(value);
    }
    let text = format!(
        "`{value}` is not a valid domain; use one without leading or trailing dots, for example `peers.mesh.example.com`"
    );
    errors.add(field, line, text);
    None
}

/// A numbered name's stem and number: `c-2` is the third of `c`, as a StatefulSet names its pods.
pub fn split_ordinal(name: &str) -> Option<(&str, u32)> {
    let (stem, number) = name.rsplit_once('-')?;
    Some((stem, number.parse().ok()?))
}

/// The peer ports of `expect` controllers that are numbered from 0, as this one is: `c-0`, `c-1` …; none where its name has no number, or they have no domain.
pub(super) fn numbered_peers(
    name: &str,
    advertised: &Advertised,
    listen: &ListenAddresses,
    expect: u64,
) -> Option<Vec<String>> {
    let (stem, _) = split_ordinal(name)?;
    let (domain, port) = (advertised.domain.as_deref()?, listen.peers.port());
    Some(
        (0..expect.min(MAX_BOOTSTRAP_EXPECT))
            .map(|number| format!("{stem}-{number}.{domain}:{port}"))
            .collect(),
    )
}

pub(super) fn validate_host_port(
    Spanned { field, line, value }: Spanned<String>,
    errors: &mut ConfigErrors,
) -> Option<String> {
    let is_valid = match value.rsplit_once(':') {
        Some((host, port)) => {
            let bracketed = host.starts_with('[') && host.ends_with(']');
            let host_is_valid = !host.is_empty()
                && !host.contains([' ', '/'])
                && (bracketed || !host.contains(':'));
            host_is_valid && port.parse::<u16>().is_ok_and(|port| port != 0)
        }
        None => false,
    };
    if is_valid {
        return Some(value);
    }
    errors.add(
        field,
        line,
        format!("`{value}` is not a valid `host:port`; put an IPv6 address in brackets"),
    );
    None
}
