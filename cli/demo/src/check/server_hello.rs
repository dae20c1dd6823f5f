//! Reads the negotiated TLS version from a ServerHello (RFC 8446 §4.1.3 and §4.2.1).

use tls_parser::{
    TlsExtension, TlsMessage, TlsMessageHandshake, TlsRecordType, parse_tls_message_handshake,
    parse_tls_raw_record, parse_tls_server_hello_extensions,
};

/// TLS 1.3 in `supported_versions`.
pub(super) const TLS13: u16 = 0x0304;

/// Returns the version that a ServerHello at the start of `bytes` selects, if there is one.
pub(super) fn selected_version(mut bytes: &[u8]) -> Option<u16> {
    // A ServerHello with a post-quantum key share may span several records.
    let mut messages = Vec::new();
    while let Ok((rest, record)) = parse_tls_raw_record(bytes)
        && record.hdr.record_type == TlsRecordType::Handshake
    {
        messages.extend_from_slice(record.data);
        bytes = rest;
    }
    let (_, message) = parse_tls_message_handshake(&messages).ok()?;
    let TlsMessage::Handshake(TlsMessageHandshake::ServerHello(hello)) = message else {
        return None;
    };
    let (_, extensions) = parse_tls_server_hello_extensions(hello.ext.unwrap_or_default()).ok()?;
    let selected = extensions.iter().find_map(|extension| match extension {
        TlsExtension::SupportedVersions(versions) => versions.first(),
        _ => None,
    });
    // Without the extension it is TLS 1.2 or older.
    Some(selected.unwrap_or(&hello.version).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HANDSHAKE: u8 = 22;
    const SERVER_HELLO: u8 = 2;

    fn hello(extensions: &[u8], fragment: usize) -> Vec<u8> {
        let mut body = vec![3, 3];
        body.extend([7; 32]);
        body.push(0);
        body.extend([0x13, 0x01, 0]);
        body.extend((extensions.len() as u16).to_be_bytes());
        body.extend(extensions);
        let mut message = vec![SERVER_HELLO, 0];
        message.extend((body.len() as u16).to_be_bytes());
        message.extend(body);
        let record = |part: &[u8]| {
            [
                &[HANDSHAKE, 3, 3][..],
                &(part.len() as u16).to_be_bytes(),
                part,
            ]
            .concat()
        };
        message.chunks(fragment).flat_map(record).collect()
    }

    #[test]
    fn supported_versions_overrides_the_legacy_version() {
        let check =
            |bytes: &[u8], expected: Option<u16>| assert_eq!(selected_version(bytes), expected);
        let key_share = [0, 51, 0, 2, 9, 9];
        let versions = [0, 43, 0, 2, 3, 4];
        check(&hello(&[key_share, versions].concat(), 1000), Some(TLS13));
        check(&hello(&[key_share, versions].concat(), 10), Some(TLS13));
        check(&hello(&key_share, 1000), Some(0x0303));
        check(b"HTTP/1.1 200 OK\r\n", None);
        check(&[], None);
        check(&hello(&versions, 1000)[..20], None);
    }
}
