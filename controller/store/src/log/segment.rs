//! Segment files: a header, then records, then zeros up to a fixed size.
//!
//! Segments are preallocated by writing zeros, not just by reserving space. A sync that changes no
//! file metadata is much faster, and a full disk is detected here rather than in the middle of a
//! record.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use super::record::{self, ParsedRecord};
use super::{Entry, LogOptions, Position, Vote};
use crate::StoreError;
use crate::codec::{get_option, get_position, get_vote, put_option, put_position, put_vote};
use crate::directory::DirectoryId;
use crate::file_system::{self, FileSystem};

const MAGIC: &[u8; 8] = b"MAILLELG";
const FORMAT: u32 = 1;
/// The header has its own page, so that writing a record never touches it.
pub(super) const HEADER_BYTES: u64 = 4096;
const HEADER_USED: usize = 8 + 4 + 8 + 16 + 8 + 25 + 25 + 18 + 4;
const SPARE: &str = "spare";
/// Linux sizes the page cache's folios by the write that creates them, and ext4 walks a whole folio
/// for each later write and sync. Small chunks keep appends cheap.
const ZERO_CHUNK_BYTES: usize = 16 << 10;

/// The log's state at the start of a segment, which allows all earlier segments to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) number: u64,
    pub(super) directory: DirectoryId,
    /// The sequence number of the segment's first record.
    pub(super) first_sequence: u64,
    pub(super) purged: Option<Position>,
    pub(super) last: Option<Position>,
    pub(super) vote: Option<Vote>,
}

/// A record's location on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordLocation {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
}

pub(super) fn file_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}.log"))
}

/// Returns the segment numbers in a directory, sorted.
pub(super) fn list(directory: &Path) -> Result<Vec<u64>, StoreError> {
    let entries = fs::read_dir(directory).map_err(|e| StoreError::io("list", directory, e))?;
    let mut numbers = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|e| StoreError::io("list", directory, e))?;
        let name = entry.file_name();
        let Some(stem) = name.to_str().and_then(|n| n.strip_suffix(".log")) else {
            continue;
        };
        let number = u64::from_str_radix(stem, 16)
            .map_err(|_| StoreError::corrupt(&entry.path(), "its name is not a segment number"))?;
        numbers.push(number);
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the total size of a directory's files, ignoring any that are deleted concurrently.
pub(super) fn disk_bytes(directory: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else {
        return 0;
    };
    entries
        .flatten()
        .filter_map(|entry| entry.metadata().ok())
        .map(|m| m.len())
        .sum()
}

pub(super) fn create_first(options: &LogOptions) -> Result<(), StoreError> {
    prepare_spare(&options.path, options.segment_bytes, options.fs.as_ref())?;
    let header = SegmentHeader {
        number: 1,
        directory: options.directory,
        first_sequence: 1,
        purged: None,
        last: None,
        vote: None,
    };
    activate_spare(&options.path, &header, options.fs.as_ref()).map(drop)
}

/// Creates the zero-filled, synced spare file, unless one of the right size exists.
pub(super) fn prepare_spare(
    directory: &Path,
    size: u64,
    fs: &dyn FileSystem,
) -> Result<(), StoreError> {
    let path = directory.join(SPARE);
    if fs::metadata(&path).is_ok_and(|m| m.len() == size) {
        return Ok(());
    }
    let temporary = directory.join("spare.tmp");
    let written = write_zeros(&temporary, size, fs);
    if written.is_err() {
        // Free the space, since the disk is probably full.
        let _ = fs::remove_file(&temporary);
    }
    written?;
    fs::rename(&temporary, &path).map_err(|e| StoreError::io("rename to", &path, e))
}

fn write_zeros(path: &Path, size: u64, fs: &dyn FileSystem) -> Result<(), StoreError> {
    let mut file = File::create(path).map_err(|e| StoreError::io("create", path, e))?;
    let zeros = vec![0; ZERO_CHUNK_BYTES.min(size as usize)];
    let mut remaining = size;
    while remaining > 0 {
        let chunk = remaining.min(zeros.len() as u64);
        file.write_all(&zeros[..chunk as usize])
            .map_err(|e| StoreError::io("write", path, e))?;
        remaining -= chunk;
    }
    file_system::sync_file(fs, &file, path)
}

/// Durably turns the spare file into the segment that `header` describes.
pub(super) fn activate_spare(
    directory: &Path,
    header: &SegmentHeader,
    fs: &dyn FileSystem,
) -> Result<File, StoreError> {
    let spare = directory.join(SPARE);
    let path = file_path(directory, header.number);
    let file = file_system::open_file(&spare)?;
    file.write_all_at(&encode_header(header), 0)
        .map_err(|e| StoreError::io("write", &spare, e))?;
    file_system::sync_file(fs, &file, &spare)?;
    fs::rename(&spare, &path).map_err(|e| StoreError::io("rename to", &path, e))?;
    file_system::sync_directory(fs, directory)?;
    Ok(file)
}

/// Deletes segments oldest first, syncing after each, so that a crash never leaves a gap.
pub(super) fn remove(
    directory: &Path,
    numbers: &[u64],
    fs: &dyn FileSystem,
) -> Result<(), StoreError> {
    for number in numbers {
        let path = file_path(directory, *number);
        fs::remove_file(&path).map_err(|e| StoreError::io("remove", &path, e))?;
        file_system::sync_directory(fs, directory)?;
    }
    Ok(())
}

/// Reads a whole segment and validates its header.
pub(super) fn read(
    options: &LogOptions,
    number: u64,
) -> Result<(SegmentHeader, Vec<u8>), StoreError> {
    let path = file_path(&options.path, number);
    let bytes = fs::read(&path).map_err(|e| StoreError::io("read", &path, e))?;
    let header = decode_header(&path, &bytes)?;
    if header.directory != options.directory {
        return Err(StoreError::Foreign {
            path,
            kind: "data directory",
            found: header.directory.to_string(),
            expected: options.directory.to_string(),
        });
    }
    if header.number != number {
        let reason = format!("its header has segment number {}", header.number);
        return Err(StoreError::corrupt(&path, reason));
    }
    Ok((header, bytes))
}

/// Reads an entry from disk and verifies its position.
pub(super) fn read_entry(
    directory: &Path,
    location: RecordLocation,
    position: Position,
) -> Result<Entry, StoreError> {
    let path = file_path(directory, location.segment);
    let (index, offset) = (position.index, location.offset);
    let file = File::open(&path).map_err(|e| match e.kind() {
        ErrorKind::NotFound => StoreError::Rejected(format!("entry {index} was already purged")),
        _ => StoreError::io("open", &path, e),
    })?;
    let mut bytes = vec![0; location.length as usize];
    file.read_exact_at(&mut bytes, offset)
        .map_err(|e| StoreError::io("read", &path, e))?;
    let reason = match record::parse(&bytes) {
        ParsedRecord::Record(found, _) => match found.op {
            record::LogOp::Entry(entry) if entry.position == position => return Ok(entry),
            _ => format!("entry {index} is not at byte {offset}"),
        },
        ParsedRecord::End | ParsedRecord::Unsupported(_) | ParsedRecord::Invalid(_) => {
            format!("entry {index} at byte {offset} failed verification")
        }
    };
    Err(StoreError::corrupt(&path, reason))
}

fn encode_header(header: &SegmentHeader) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_BYTES as usize);
    out.put_slice(MAGIC);
    out.put_u32_le(FORMAT);
    out.put_u64_le(header.number);
    out.put_slice(header.directory.as_bytes());
    out.put_u64_le(header.first_sequence);
    put_option(&mut out, header.purged, put_position);
    put_option(&mut out, header.last, put_position);
    put_option(&mut out, header.vote, put_vote);
    let checksum = crc32c::crc32c(&out);
    out.put_u32_le(checksum);
    out
}

fn decode_header(path: &Path, bytes: &[u8]) -> Result<SegmentHeader, StoreError> {
    if (bytes.len() as u64) < HEADER_BYTES || &bytes[..8] != MAGIC {
        return Err(StoreError::corrupt(path, "it has no segment header"));
    }
    let (content, mut checksum) = bytes[..HEADER_USED].split_at(HEADER_USED - 4);
    let mut rest = &content[8..];
    let format = rest.get_u32_le();
    // Check the format first, because another format may store its checksum elsewhere.
    StoreError::check_format(path, format, FORMAT)?;
    if crc32c::crc32c(content) != checksum.get_u32_le() {
        return Err(StoreError::corrupt(path, "header checksum mismatch"));
    }
    let number = rest.get_u64_le();
    let mut directory = [0; 16];
    rest.copy_to_slice(&mut directory);
    let truncated = || StoreError::corrupt(path, "the segment header is truncated");
    Ok(SegmentHeader {
        number,
        directory: DirectoryId::from_bytes(directory),
        first_sequence: rest.get_u64_le(),
        purged: get_option(&mut rest, get_position).ok_or_else(truncated)?,
        last: get_option(&mut rest, get_position).ok_or_else(truncated)?,
        vote: get_option(&mut rest, get_vote).ok_or_else(truncated)?,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn header_format_1_matches_golden_bytes() {
        let position = |index| {
            Some(Position {
                term: 4,
                leader: 2,
                index,
            })
        };
        let header = SegmentHeader {
            number: 3,
            directory: DirectoryId::from_bytes(*b"0123456789abcdef"),
            first_sequence: 77,
            purged: position(10),
            last: position(70),
            vote: Some(Vote {
                term: 4,
                node: 2,
                committed: true,
            }),
        };
        let mut bytes = encode_header(&header);
        assert_eq!(bytes.len(), HEADER_USED);
        let golden = include_str!("golden/segment-1.hex");
        assert_eq!(
            hex::encode(&bytes),
            golden.split_whitespace().collect::<String>()
        );
        bytes.resize(HEADER_BYTES as usize, 0);
        assert_eq!(decode_header(Path::new("x"), &bytes).unwrap(), header);
    }
}
