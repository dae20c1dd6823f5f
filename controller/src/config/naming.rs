//! Who this controller is, where others reach it, and who they are. What follows from the host's name may be left out, so that one file serves several controllers.

use std::net::SocketAddr;

use super::reader::{At, Fields, Mistakes};
use super::{Advertise, Listen};

/// A name stands in certificates and on the wire.
const MAX_NAME: usize = 63;
/// RFC 1035, section 2.3.4.
const MAX_DOMAIN: usize = 253;
/// More than these never found a cluster together.
const MAX_FOUNDERS: u64 = 9;
/// What a name may be, for those who have to choose one.
const NAME_RULE: &str =
    "use at most 63 characters of a–z, 0–9 and `-`, with no `-` at the start or end";

/// What others call this controller, beside where they reach it.
pub(super) struct Place {
    pub(super) advertise: Advertise,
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

pub(super) fn read_name(file: &mut Fields, host: &str, mistakes: &mut Mistakes) -> Option<String> {
    match file.text("name", mistakes) {
        Some(At { value, .. }) if is_name(&value) => Some(value),
        Some(At { field, line, value }) => {
            mistakes.add(
                field,
                line,
                format!("`{value}` is not a valid name: {NAME_RULE}"),
            );
            None
        }
        None if is_name(host) => Some(host.to_owned()),
        None => {
            let text = format!(
                "is missing, and the host name `{host}` is not a valid default: {NAME_RULE}"
            );
            mistakes.add("name", 0, text);
            None
        }
    }
}

fn is_name(text: &str) -> bool {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let ends = [text.chars().next(), text.chars().next_back()];
    text.len() <= MAX_NAME
        && text.chars().all(fits)
        && ends.iter().all(|end| end.is_some_and(|c| c != '-'))
}

pub(super) fn read_advertise(
    file: &mut Fields,
    name: Option<&str>,
    listen: &Listen,
    mistakes: &mut Mistakes,
) -> Option<Place> {
    let mut fields = file.fields("advertise", mistakes);
    let written = fields.text("domain", mistakes);
    let has_domain = written.is_some();
    let domain = written.and_then(|domain| checked_domain(domain, mistakes));
    let host = domain
        .as_deref()
        .zip(name)
        .map(|(domain, name)| format!("{name}.{domain}"));
    let mut one = |name: &str, listening: SocketAddr| match (fields.text(name, mistakes), &host) {
        (Some(given), _) => host_port(given, mistakes),
        (None, Some(host)) if listening.port() != 0 => Some(format!("{host}:{}", listening.port())),
        // The domain or the name is what is wrong, and that was said.
        (None, None) if has_domain => None,
        (None, _) if listening.ip().is_unspecified() || listening.port() == 0 => {
            mistakes.add(
                format!("advertise.{name}"),
                0,
                format!("is missing: listen.{name} is {listening}, which others cannot connect to; set a `host:port`"),
            );
            None
        }
        (None, _) => Some(listening.to_string()),
    };
    let (xds, peers, admin) = (
        one("xds", listen.xds),
        one("peers", listen.peers),
        one("admin", listen.admin),
    );
    fields.finish(&["domain", "xds", "peers", "admin"], mistakes);
    let advertise = Advertise {
        xds: xds?,
        peers: peers?,
        admin: admin?,
    };
    Some(Place { advertise, domain })
}

fn checked_domain(
    At { field, line, value }: At<String>,
    mistakes: &mut Mistakes,
) -> Option<String> {
    if value.len() <= MAX_DOMAIN && value.split('.').all(is_name) {
        return Some(value);
    }
    let text = format!(
        "`{value}` is not a valid domain; use one without leading or trailing dots, for example `peers.mesh.example.com`"
    );
    mistakes.add(field, line, text);
    None
}

/// A numbered name's stem and number: `c-2` is the third of `c`, as a StatefulSet names its pods.
pub fn numbered(name: &str) -> Option<(&str, u32)> {
    let (stem, number) = name.rsplit_once('-')?;
    Some((stem, number.parse().ok()?))
}

/// The peer ports of `expect` controllers that are numbered from 0, as this one is: `c-0`, `c-1` …; none where its name has no number, or they have no domain.
pub(super) fn numbered_peers(
    name: &str,
    place: &Place,
    listen: &Listen,
    expect: u64,
) -> Option<Vec<String>> {
    let (stem, _) = numbered(name)?;
    let (domain, port) = (place.domain.as_deref()?, listen.peers.port());
    Some(
        (0..expect.min(MAX_FOUNDERS))
            .map(|number| format!("{stem}-{number}.{domain}:{port}"))
            .collect(),
    )
}

pub(super) fn host_port(
    At { field, line, value }: At<String>,
    mistakes: &mut Mistakes,
) -> Option<String> {
    let fits = match value.rsplit_once(':') {
        Some((host, port)) => {
            let bracketed = host.starts_with('[') && host.ends_with(']');
            let host_fits = !host.is_empty()
                && !host.contains([' ', '/'])
                && (bracketed || !host.contains(':'));
            host_fits && port.parse::<u16>().is_ok_and(|port| port != 0)
        }
        None => false,
    };
    if fits {
        return Some(value);
    }
    mistakes.add(
        field,
        line,
        format!("`{value}` is not a valid `host:port`; put an IPv6 address in brackets"),
    );
    None
}
