//! The target of a `maille/1` stream, which is the value of `maille-port`.

use http::HeaderValue;
use proxy_rules::snapshot::normalize_host;
use std::net::IpAddr;
use std::sync::Arc;

/// The destination that a peer asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamTarget {
    /// A port of the workload.
    Port(u16),
    /// An external service of an egress gateway. Boxed, because most streams have a port.
    Egress(Box<EgressTarget>),
}

/// An external service, written as `<cluster> [<host> [<address>]]`.
#[derive(Debug, PartialEq, Eq)]
pub struct EgressTarget {
    /// The name of the service's cluster.
    pub cluster: Arc<str>,
    /// The host of an opaque connection. A request names its own.
    pub host: Option<Arc<str>>,
    /// The address of that host which the application has dialled.
    pub address: Option<IpAddr>,
}

impl StreamTarget {
    /// Parses the header. Returns `None` if it is invalid.
    pub(super) fn parse(value: &HeaderValue) -> Option<Self> {
        let text = value.to_str().ok()?;
        if let Ok(port) = text.parse() {
            return (port > 0).then_some(Self::Port(port));
        }
        let mut words = text.split(' ');
        let cluster = words.next().filter(|name| name.contains('/'))?;
        let host = match words.next() {
            Some(host) => Some(normalize_host(host)?),
            None => None,
        };
        let address = words.next().map(str::parse).transpose().ok()?;
        Some(Self::Egress(Box::new(EgressTarget {
            cluster: cluster.into(),
            host,
            address,
        })))
    }
}

impl EgressTarget {
    /// Formats the header. Returns `None` if a name has a byte that no header can have.
    pub fn to_header(&self) -> Option<HeaderValue> {
        let text = match (&self.host, self.address) {
            (Some(host), Some(address)) => format!("{} {host} {address}", self.cluster),
            (Some(host), None) => format!("{} {host}", self.cluster),
            (None, _) => self.cluster.to_string(),
        };
        text.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_port_or_an_external_service() {
        let parse = |text| StreamTarget::parse(&HeaderValue::from_static(text));
        assert_eq!(parse("80"), Some(StreamTarget::Port(80)));
        for text in ["a/b:1", "a/b:1 db.test", "a/b:1 db.test 2001:db8::1"] {
            let Some(StreamTarget::Egress(target)) = parse(text) else {
                panic!("{text} is no external service");
            };
            assert_eq!(target.to_header(), Some(HeaderValue::from_static(text)));
        }
        for text in ["", "0", "65536", "a/b:1 10.0.0.1", "a/b:1 db.test db.test"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
