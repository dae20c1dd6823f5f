//! Bytes to text: Unicode encodings, byte order marks and line ends.

use std::{fs::File, io, io::Read, path::Path};

use granit_parser::{Event, Parser};

use super::{Error, ErrorKind, MAX_INPUT_BYTES, Position};

const BYTE_ORDER_MARK: char = '\u{feff}';
/// DOS tools such as `copy` append Ctrl-Z to a text file.
const DOS_END_OF_FILE: char = '\u{1a}';

/// Reads and decodes a file, as [`read`] does.
pub fn read_file(path: &Path) -> io::Result<String> {
    read(File::open(path)?)
}

/// Reads and decodes an input, and stops reading once it exceeds [`MAX_INPUT_BYTES`].
///
/// # Errors
/// `FileTooLarge`, `InvalidData` if the input is not text, or the error of the source.
pub fn read(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    let limit = MAX_INPUT_BYTES as u64 + 1;
    source.take(limit).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_INPUT_BYTES {
        let message = format!("the input is over the limit of {MAX_INPUT_BYTES} bytes; split it");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Decodes UTF-8, UTF-16 or UTF-32, detected as in section 5.2 of YAML 1.2.
///
/// The result has no byte order marks, and its lines end with LF or CRLF.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    let text = match bytes {
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, _, ..] => utf32(bytes, u32::from_be_bytes),
        [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] => utf32(bytes, u32::from_le_bytes),
        [0xfe, 0xff, ..] | [0, _, ..] => utf16(bytes, u16::from_be_bytes),
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(bytes, u16::from_le_bytes),
        _ => return utf8(bytes),
    };
    text.map(|text| normalize(&text))
}

/// Accepts a legacy encoding such as Windows-1252 in comments only. In a value, guessing the
/// encoding could change the meaning.
fn utf8(bytes: &[u8]) -> Result<String, Error> {
    if let Ok(text) = str::from_utf8(bytes) {
        return Ok(normalize(text));
    }
    let text = normalize(&String::from_utf8_lossy(bytes));
    for event in Parser::new_from_str(&text) {
        let marker = match event {
            Ok((Event::Scalar(value, ..), span)) if value.contains(char::REPLACEMENT_CHARACTER) => {
                span.start
            }
            Ok(_) => continue,
            Err(error) => *error.marker(),
        };
        return Err(ErrorKind::Encoding.at(Position::of(&marker)));
    }
    Ok(text)
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let (units, rest) = bytes.as_chunks();
    let characters = char::decode_utf16(units.iter().copied().map(unit));
    collect(characters.map(Result::ok), rest)
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<String, Error> {
    let (units, rest) = bytes.as_chunks();
    collect(units.iter().copied().map(unit).map(char::from_u32), rest)
}

/// Collects characters up to the first invalid one. `rest` is an incomplete unit at the end.
fn collect(characters: impl Iterator<Item = Option<char>>, rest: &[u8]) -> Result<String, Error> {
    let mut text = String::new();
    for character in characters.chain(rest.first().map(|_| None)) {
        match character {
            Some(character) => text.push(character),
            None => return Err(ErrorKind::Encoding.at(Position::START.after(&text))),
        }
    }
    Ok(text)
}

/// Strips a byte order mark from every line, because concatenated files keep theirs.
fn normalize(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    let text = text.trim_end_matches(DOS_END_OF_FILE);
    let mut lines = text.split_inclusive(['\r', '\n']).peekable();
    while let Some(line) = lines.next() {
        let line = line.trim_start_matches(BYTE_ORDER_MARK);
        match line.strip_suffix('\r') {
            Some(content) if lines.peek() != Some(&"\n") => result.extend([content, "\n"]),
            _ => result.push_str(line),
        }
    }
    result
}
