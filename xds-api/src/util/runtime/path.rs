//! The encoding in which rules and requests compare their paths.

use percent_encoding::{AsciiSet, utf8_percent_encode};

/// Percent-encodes the bytes outside ASCII, as clients do (RFC 3987 §3.1).
pub fn encode_non_ascii(path: &str) -> String {
    utf8_percent_encode(path, &AsciiSet::EMPTY).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytes_outside_ascii_are_encoded() {
        let ascii = String::from_iter('\0'..='\x7f');
        assert_eq!(encode_non_ascii(&ascii), ascii);
        assert_eq!(encode_non_ascii("/café%20"), "/caf%C3%A9%20");
    }
}
