//! The decoder of stored htpasswd files.
//!
//! The mesh and Kubernetes store a file's original bytes, which are decoded on each use. So this
//! decoder must keep accepting every encoding that a release has accepted.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Returns the file in UTF-8, with LF as its line end. A file in a legacy encoding is not decoded,
/// and its names are compared as bytes.
pub(super) fn decode(file: &[u8]) -> Vec<u8> {
    let decode_as = |encoding: &'static Encoding| {
        let text = encoding.decode_without_bom_handling_and_without_replacement(file);
        text.map(String::from)
    };
    let text = match file {
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, _, ..] => utf32(file, u32::from_be_bytes),
        [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] => utf32(file, u32::from_le_bytes),
        [0xfe, 0xff, ..] | [0, _, ..] => decode_as(UTF_16BE),
        [0xff, 0xfe, ..] | [_, 0, ..] => decode_as(UTF_16LE),
        _ => decode_as(UTF_8),
    };
    let Some(text) = text.filter(|text| !text.contains(char::REPLACEMENT_CHARACTER)) else {
        return file.to_vec();
    };
    // DOS tools append Ctrl-Z, and concatenated files keep their byte order marks.
    let text = text.trim_end_matches('\u{1a}').replace("\r\n", "\n");
    let lines = text.split(['\r', '\n']);
    let lines = Vec::from_iter(lines.map(|line| line.trim_start_matches('\u{feff}')));
    lines.join("\n").into_bytes()
}

fn utf32(file: &[u8], unit: fn([u8; 4]) -> u32) -> Option<String> {
    let (units, []) = file.as_chunks() else {
        return None;
    };
    units
        .iter()
        .copied()
        .map(unit)
        .map(char::from_u32)
        .collect()
}
