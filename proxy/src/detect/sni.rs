//! The name that a client asks for when it opens TLS (SNI). Only that is read: the rest is between the application and its server.

/// The longest ClientHello that is waited for. Those with post-quantum keys have about 2 KiB.
const LONGEST: usize = 16 * 1024;
/// The content type of a handshake's records (RFC 8446 §5.1).
const HANDSHAKE: usize = 22;
/// The type of a ClientHello (RFC 8446 §4).
const CLIENT_HELLO: usize = 1;
/// The extension with the name, and the type of a host's (RFC 6066 §3).
const SERVER_NAME: usize = 0;
const HOST_NAME: usize = 0;

/// What the first bytes of a connection ask for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    /// More bytes are needed.
    Unknown,
    /// A server by its name, in lower case.
    For(String),
    /// None in particular, or it is no TLS.
    Nobody,
}

/// Reads a ClientHello, which may come in several records.
pub fn asked(bytes: &[u8]) -> Asked {
    let mut records = Reader(bytes);
    let mut message = Vec::new();
    loop {
        let mut hello = Reader(&message);
        match (hello.number(1), hello.vector(3)) {
            (Some(CLIENT_HELLO), Some(hello)) => {
                return server_name(hello).map_or(Asked::Nobody, Asked::For);
            }
            (Some(CLIENT_HELLO) | None, None) if message.len() < LONGEST => {}
            _ => return Asked::Nobody,
        }
        let kind = records.number(1);
        if kind.is_some_and(|kind| kind != HANDSHAKE) {
            return Asked::Nobody;
        }
        let version = records.take(2);
        let Some(part) = version.and_then(|_| records.vector(2)) else {
            return Asked::Unknown;
        };
        if part.0.is_empty() {
            return Asked::Nobody;
        }
        message.extend_from_slice(part.0);
    }
}

/// RFC 8446 §4.1.2: version, random, session, ciphers, compressions, extensions.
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

/// What is not read yet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// A number of so many bytes.
    fn number(&mut self, bytes: usize) -> Option<usize> {
        let bytes = self.take(bytes)?.iter();
        Some(bytes.fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// What has its length before it, in so many bytes.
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

    /// What rustls opens with.
    fn hello(name: &str) -> Vec<u8> {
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

    /// The same handshake in records of one byte each.
    fn scattered(record: &[u8]) -> Vec<u8> {
        let (head, message) = record.split_at(5);
        let byte = |byte: &u8| [head[0], head[1], head[2], 0, 1, *byte];
        message.iter().flat_map(byte).collect()
    }

    #[test]
    fn a_name_is_found_once_all_of_the_hello_is_there() {
        let whole = hello("DB.example");
        for bytes in [whole.clone(), scattered(&whole)] {
            for length in 0..bytes.len() {
                assert_eq!(asked(&bytes[..length]), Asked::Unknown, "{length}");
            }
            assert_eq!(asked(&bytes), Asked::For("db.example".to_owned()));
        }
        // Addresses are not asked for.
        assert_eq!(asked(&hello("192.0.2.1")), Asked::Nobody);
    }

    #[test]
    fn what_is_no_hello_asks_for_nobody() {
        assert_eq!(asked(b"GET / HTTP/1.1\r\n"), Asked::Nobody);
        assert_eq!(asked(b"\x16\x03\x01\x00\x00"), Asked::Nobody);
        assert_eq!(
            asked(b"\x16\x03\x01\x00\x04\x02\x00\x00\x00"),
            Asked::Nobody
        );
        let endless = [&[22, 3, 1, 0x40, 0, 1, 0xff, 0, 0][..], &[0; 0x3ffc]].concat();
        assert_eq!(asked(&endless), Asked::Nobody);
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            asked(&bytes);
            asked(&[&[22, 3, 1, 0, 200, 1, 0, 0, 196][..], &bytes].concat());
        }
    }
}
