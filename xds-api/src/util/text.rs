//! The decoder of every text file that users save.
//!
//! A file is UTF-8, unless a byte order mark declares UTF-16. No encoding is guessed. Errors never
//! quote the text, because files may contain secrets.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size of one input: twice the largest write, which leaves room for comments.
pub const MAX_INPUT_BYTES: usize = 16 << 20;

/// The reason why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// A byte sequence is invalid, as in a legacy encoding or a truncated file.
    #[error("line {line} is not valid UTF-8 or UTF-16; save the file as UTF-8")]
    Malformed {
        /// The line, counted from 1.
        line: usize,
    },
    /// The text contains NUL.
    #[error(
        "line {line} has a NUL character, as in UTF-32 or in UTF-16 without a byte order mark; save the file as UTF-8"
    )]
    Nul {
        /// The line, counted from 1.
        line: usize,
    },
}

/// Decodes a file's content, and removes its byte order mark. Line ends are left as they are.
///
/// # Errors
/// The bytes are malformed, or the text contains NUL.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let line_of = |character: char| {
        let before = text.chars().take_while(|found| *found != character);
        1 + before.filter(|found| *found == '\n').count()
    };
    if text.contains('\0') {
        let line = line_of('\0');
        return Err(TextError::Nul { line });
    }
    if is_malformed {
        let line = line_of(char::REPLACEMENT_CHARACTER);
        return Err(TextError::Malformed { line });
    }
    Ok(text.into_owned())
}

/// Reads and decodes a file.
///
/// # Errors
/// As for [`read_from`].
pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Reads and decodes an input, and stops reading once it exceeds [`MAX_INPUT_BYTES`].
///
/// # Errors
/// `FileTooLarge`, `InvalidData` with a [`TextError`], or the error of the source.
pub fn read_from(source: impl Read) -> io::Result<String> {
    // The buffer doubles. From this size, it ends just above the limit, and not at twice the limit.
    let mut bytes = zeroize::Zeroizing::new(Vec::with_capacity(MAX_INPUT_BYTES / 4096 + 1));
    let limit = MAX_INPUT_BYTES as u64 + 1;
    source.take(limit).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_INPUT_BYTES {
        let message = format!("the input is over the limit of {MAX_INPUT_BYTES} bytes; split it");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::saved_forms;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let text = "a: é😀\u{fffd}\r\nb\n";
        for bytes in saved_forms(text) {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn no_encoding_is_guessed() {
        let check = |bytes: &[u8], expected| assert_eq!(decode(bytes), Err(expected), "{bytes:?}");
        check(b"a: 1\n# caf\xe9\n", TextError::Malformed { line: 2 });
        check(b"\xff\xfea\0b", TextError::Malformed { line: 1 });
        check(b"a\0:\0", TextError::Nul { line: 1 });
        check(b"\0a\0:", TextError::Nul { line: 1 });
        check(b"\xff\xfe\0\0a\0\0\0", TextError::Nul { line: 1 });
        check(b"\0\0\xfe\xff\0\0\0a", TextError::Nul { line: 1 });
        check(b"a\nb\n\0", TextError::Nul { line: 3 });
    }

    #[test]
    fn an_endless_input_is_rejected() {
        let error = read_from(io::repeat(b'#')).map_err(|error| error.kind());
        assert_eq!(error, Err(io::ErrorKind::FileTooLarge));
    }
}
