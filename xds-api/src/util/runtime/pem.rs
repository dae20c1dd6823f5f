//! PEM encoding (RFC 7468) of certificates and keys. rustls-pki-types can only decode it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Input bytes per line of 64 characters.
const LINE_BYTES: usize = 48;

/// Encodes a certificate, with a final newline so that several can be concatenated.
pub fn certificate(der: &[u8]) -> String {
    encode("CERTIFICATE", der)
}

/// Encodes a PKCS#8 private key. The caller must zeroize the result.
pub fn private_key(der: &[u8]) -> String {
    encode("PRIVATE KEY", der)
}

fn encode(label: &str, der: &[u8]) -> String {
    let lines = der.len().div_ceil(LINE_BYTES);
    // Allocate the final size: a reallocation would leave a copy of the key in memory.
    let mut text = String::with_capacity(lines * 65 + 2 * label.len() + 32);
    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in der.chunks(LINE_BYTES) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }
    text.extend(["-----END ", label, "-----\n"]);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_64_characters_and_the_buffer_is_not_reallocated() {
        let check = |bytes: usize, lines: &[&str]| {
            let text = private_key(&vec![0; bytes]);
            let body = lines.join("\n");
            let expected =
                format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
            assert_eq!(text, expected, "{bytes} bytes");
            let capacity = private_key(&vec![0; bytes.next_multiple_of(LINE_BYTES)]).len();
            assert_eq!(text.capacity(), capacity, "{bytes} bytes");
        };
        let full = "A".repeat(64);
        check(1, &["AA=="]);
        check(48, &[&full]);
        check(49, &[&full, "AA=="]);
        check(96, &[&full, &full]);
    }
}
