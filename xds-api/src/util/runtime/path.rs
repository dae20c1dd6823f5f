//! The encoding in which rules and requests compare their paths.

/// Percent-encodes the bytes outside ASCII, as clients do (RFC 3987 §3.1).
pub fn encode_non_ascii(path: &str) -> String {
    let mut encoded = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii() {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}
