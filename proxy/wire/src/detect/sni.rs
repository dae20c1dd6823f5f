//! SNI extraction from a TLS ClientHello. The rest of the handshake is left to the application and
//! its server.

/// The largest ClientHello to wait for. With post-quantum keys, one has about 2 KiB.
const MAX_HELLO_LEN: usize = 16 * 1024;
/// The content type of handshake records (RFC 8446 §5.1).
const HANDSHAKE: usize = 22;
/// The handshake type of a ClientHello (RFC 8446 §4).
const CLIENT_HELLO: usize = 1;
/// The `server_name` extension type and the `host_name` name type (RFC 6066 §3).
const SERVER_NAME: usize = 0;
const HOST_NAME: usize = 0;

/// The result of looking for SNI in a connection's first bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SniResult {
    /// More bytes are needed.
    Incomplete,
    /// The server name, in lower case.
    Found(String),
    /// There is no server name, or the connection is not TLS.
    Absent,
}

/// Extracts the SNI from a ClientHello, which may span several records.
pub fn parse_sni(bytes: &[u8]) -> SniResult {
    let mut records = Reader(bytes);
    let mut message = Vec::new();
    loop {
        let mut hello = Reader(&message);
        match (hello.number(1), hello.vector(3)) {
            (Some(CLIENT_HELLO), Some(hello)) => {
                return server_name(hello).map_or(SniResult::Absent, SniResult::Found);
            }
            (Some(CLIENT_HELLO) | None, None) if message.len() < MAX_HELLO_LEN => {}
            _ => return SniResult::Absent,
        }
        let kind = records.number(1);
        if kind.is_some_and(|kind| kind != HANDSHAKE) {
            return SniResult::Absent;
        }
        let version = records.take(2);
        let Some(fragment) = version.and_then(|_| records.vector(2)) else {
            return SniResult::Incomplete;
        };
        if fragment.0.is_empty() {
            return SniResult::Absent;
        }
        message.extend_from_slice(fragment.0);
    }
}

/// Parses RFC 8446 §4.1.2: version, random, session ID, cipher suites, compression, extensions.
fn server_name(mut hello: Reader<'_>) -> Option<String> {
    hello.take(2 + 32)?;
    hello.vector(1)?;
    hello.vector(2)?;
    hello.vector(1)?;
    let mut extensions = hello.vector(2)?;
    loop {
        let kind = extensions.number(2)?;
        let mut extension = extensions.vector(2)?;
        if kind != SERVER_NAME {
            continue;
        }
        let mut names = extension.vector(2)?;
        let is_host = names.number(1)? == HOST_NAME;
        let name = names.vector(2).filter(|_| is_host)?;
        let name = std::str::from_utf8(name.0).ok()?;
        return Some(name.to_ascii_lowercase());
    }
}

/// A cursor over the unread bytes.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads a big-endian integer of `bytes` bytes.
    fn number(&mut self, bytes: usize) -> Option<usize> {
        let bytes = self.take(bytes)?.iter();
        Some(bytes.fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads a vector with a length prefix of `bytes` bytes.
    fn vector(&mut self, bytes: usize) -> Option<Self> {
        let length = self.number(bytes)?;
        self.take(length).map(Self)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;
    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use std::sync::Arc;

    /// Returns the ClientHello that rustls sends.
    fn client_hello(name: &str) -> Vec<u8> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    /// Splits a handshake record into one-byte records.
    fn fragmented(record: &[u8]) -> Vec<u8> {
        let (head, message) = record.split_at(5);
        let byte = |byte: &u8| [head[0], head[1], head[2], 0, 1, *byte];
        message.iter().flat_map(byte).collect()
    }

    #[test]
    fn sni_is_found_once_the_hello_is_complete() {
        let record = client_hello("DB.example");
        for bytes in [record.clone(), fragmented(&record)] {
            for length in 0..bytes.len() {
                assert_eq!(
                    parse_sni(&bytes[..length]),
                    SniResult::Incomplete,
                    "{length}"
                );
            }
            assert_eq!(parse_sni(&bytes), SniResult::Found("db.example".to_owned()));
        }
        // Clients send no SNI for an IP address.
        assert_eq!(parse_sni(&client_hello("192.0.2.1")), SniResult::Absent);
    }

    #[test]
    fn invalid_hello_has_no_sni() {
        assert_eq!(parse_sni(b"GET / HTTP/1.1\r\n"), SniResult::Absent);
        assert_eq!(parse_sni(b"\x16\x03\x01\x00\x00"), SniResult::Absent);
        assert_eq!(
            parse_sni(b"\x16\x03\x01\x00\x04\x02\x00\x00\x00"),
            SniResult::Absent
        );
        let endless = [&[22, 3, 1, 0x40, 0, 1, 0xff, 0, 0][..], &[0; 0x3ffc]].concat();
        assert_eq!(parse_sni(&endless), SniResult::Absent);
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            parse_sni(&bytes);
            parse_sni(&[&[22, 3, 1, 0, 200, 1, 0, 0, 196][..], &bytes].concat());
        }
    }
}
