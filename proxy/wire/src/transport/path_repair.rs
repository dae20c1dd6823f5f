//! Percent-encodes a `:path` for which `h2` would reset the stream, as in `/?q={"a":1}`.
//!
//! `h2` has no hook between HPACK and `http::Uri`, so the repair edits the HEADERS frame. It leaves
//! a path that the client adds to the dynamic table, because a longer entry would make the two
//! tables disagree.

use super::frames::FRAME_HEADER;
use super::hpack::{BlockReader, Representation, fragment_span, push_string};
use crate::h1_syntax;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::Range;

/// The default `SETTINGS_MAX_FRAME_SIZE`, which a gateway does not raise.
const MAX_PAYLOAD: usize = 16 * 1024;
const HEADERS: u8 = 0x1;
/// The five pseudo-header fields come first, after at most two table size updates.
const LEADING_FIELDS: usize = 7;

/// What to do with the frame at the start of a client's bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Inspection {
    /// Wait for more of the frame.
    Incomplete,
    /// Pass this many bytes, which may not all have arrived.
    Pass(usize),
    /// Replace this many bytes with the new frame.
    Replace(usize, Vec<u8>),
}

/// Inspects the frame that `bytes` start with. Invalid frames pass, so that `h2` rejects them.
pub(super) fn inspect(bytes: &[u8]) -> Inspection {
    let Some(&[high, middle, low, kind, flags, ..]) = bytes.first_chunk::<FRAME_HEADER>() else {
        return Inspection::Incomplete;
    };
    let payload = u32::from_be_bytes([0, high, middle, low]) as usize;
    let length = FRAME_HEADER + payload;
    if kind != HEADERS || payload > MAX_PAYLOAD {
        return Inspection::Pass(length);
    }
    match bytes.get(..length).map(|frame| repair(frame, flags)) {
        None => Inspection::Incomplete,
        Some(None) => Inspection::Pass(length),
        Some(Some(frame)) => Inspection::Replace(length, frame),
    }
}

/// Returns the path of a HEADERS frame that can be replaced, and its position.
fn find_path(frame: &[u8], flags: u8) -> Option<(Range<usize>, Cow<'_, [u8]>)> {
    let span = fragment_span(frame, flags)?;
    let mut reader = BlockReader {
        bytes: &frame[..span.end],
        at: span.start,
    };
    for _ in 0..LEADING_FIELDS {
        let Representation::Literal {
            name_index,
            is_indexed,
        } = reader.representation()?
        else {
            continue;
        };
        let is_path = match name_index {
            0 => *reader.string()?.decode()? == *b":path",
            // The static table's two entries with that name.
            index => matches!(index, 4 | 5),
        };
        let start = reader.at;
        let value = reader.string()?;
        if is_path && !is_indexed {
            return Some((start..reader.at, value.decode()?));
        }
    }
    None
}

fn repair(frame: &[u8], flags: u8) -> Option<Vec<u8>> {
    let (span, path) = find_path(frame, flags)?;
    if !path.iter().copied().any(h1_syntax::needs_encoding) {
        return None;
    }
    let uri = h1_syntax::to_uri(&Bytes::from(path.into_owned())).ok()?;
    let path = h1_syntax::origin_form(&uri)?;
    let mut repaired = frame[..span.start].to_vec();
    push_string(&mut repaired, path);
    repaired.extend(&frame[span.end..]);
    let payload = repaired.len() - FRAME_HEADER;
    repaired[..3].copy_from_slice(&u32::try_from(payload).ok()?.to_be_bytes()[1..]);
    (payload <= MAX_PAYLOAD).then_some(repaired)
}

/// Panics unless a repair yields one valid frame that differs only in its path, and needs no other.
#[cfg(any(test, feature = "testing"))]
pub fn check_repair(input: &[u8]) {
    let Inspection::Replace(length, repaired) = inspect(input) else {
        return;
    };
    // `Uri` accepts some of the characters in a path, which is then written again as it was.
    let again = inspect(&repaired);
    let unchanged = Inspection::Replace(repaired.len(), repaired.clone());
    assert!(again == Inspection::Pass(repaired.len()) || again == unchanged);
    let parts = |frame: &[u8]| {
        let (span, path) = find_path(frame, frame[4]).expect("a repaired frame has a path");
        let others = [frame[3..span.start].to_vec(), frame[span.end..].to_vec()];
        (others, path.into_owned())
    };
    let ((sent, _), (forwarded, path)) = (parts(&input[..length]), parts(&repaired));
    assert_eq!(sent, forwarded);
    assert!(http::uri::PathAndQuery::try_from(path).is_ok());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::frames::{DATA, frame};
    use crate::transport::hpack::{PADDED, PRIORITY};
    use proptest::prelude::*;

    const SENT: &str = r#"/?q={"a":<1>}"#;
    const REPAIRED: &str = "/?q={%22a%22:%3C1%3E}";

    fn plain(text: &str) -> Vec<u8> {
        let mut literal = Vec::new();
        push_string(&mut literal, text.as_bytes());
        literal
    }

    fn huffman(text: &str) -> Vec<u8> {
        let (mut coded, mut literal) = (Vec::new(), Vec::new());
        httlib_huffman::encode(text.as_bytes(), &mut coded).unwrap();
        push_string(&mut literal, &coded);
        literal[0] |= 0x80;
        literal
    }

    #[test]
    fn only_the_path_changes() {
        let authority = [&[0x41][..], &huffman("shop.example")].concat();
        // The flags, and the bytes before and after the path's value.
        let cases: [(u8, Vec<u8>, &[u8]); 6] = [
            (0, vec![0x82, 0x04], &[0x87]),
            (0, vec![0x3f, 0xe1, 0x1f, 0x82, 0x15], &[]),
            (0, [&authority[..], &[0x05]].concat(), &[]),
            (0, [&[0][..], &plain(":path")].concat(), &[0x82]),
            (0, [&[0][..], &huffman(":path")].concat(), &[0x82]),
            (PADDED | PRIORITY, vec![2, 0, 0, 0, 0, 9, 0x04], &[0, 0]),
        ];
        for (flags, before, after) in cases {
            let with = |path: &[u8]| frame(HEADERS, flags, 1, &[&before, path, after].concat());
            for sent in [with(&plain(SENT)), with(&huffman(SENT))] {
                let expected = Inspection::Replace(sent.len(), with(&plain(REPAIRED)));
                assert_eq!(inspect(&sent), expected, "{before:?}");
                assert_eq!(inspect(&sent[..sent.len() - 1]), Inspection::Incomplete);
            }
        }
    }

    #[test]
    fn other_frames_pass() {
        let too_long = format!("/?{}", "<".repeat(MAX_PAYLOAD / 2));
        for (kind, name, path) in [
            (HEADERS, 0x04, "/?q={%22a%22}"),
            (HEADERS, 0x04, "/?q=<a b>"),
            (HEADERS, 0x04, &too_long),
            (HEADERS, 0x44, SENT),
            (HEADERS, 0x01, SENT),
            (DATA, 0x04, SENT),
        ] {
            let sent = frame(kind, 0, 1, &[&[name][..], &plain(path)].concat());
            assert_eq!(inspect(&sent), Inspection::Pass(sent.len()), "{path}");
        }
    }

    proptest! {
        #[test]
        fn a_string_of_any_length_is_read_back(length in prop_oneof![120..270_usize, 0..20_000_usize]) {
            let text = "a".repeat(length);
            let bytes = &plain(&text);
            let read = BlockReader { bytes, at: 0 }.string().unwrap();
            prop_assert_eq!(read.bytes, text.as_bytes());
        }

        #[test]
        fn any_complete_frame_is_consumed(flags: u8, start in 0..3_usize, rest: Vec<u8>) {
            let huffman_path = [0x04, 0x80 | rest.len().to_le_bytes()[0]];
            let sent = frame(HEADERS, flags, 1, &[&huffman_path[..start], &rest].concat());
            let consumed = match inspect(&sent) {
                Inspection::Incomplete => 0,
                Inspection::Pass(length) | Inspection::Replace(length, _) => length,
            };
            prop_assert_eq!(consumed, sent.len());
        }
    }
}
