//! The high-water mark: a small file that records how far the data was durable.
//!
//! Checksums detect changed records but not missing ones. Data that ends before its mark has lost
//! its tail. Two slots are written alternately, so that a torn write leaves the older one intact.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

use super::StoreError;
use super::codec::{get_option, get_position, put_option, put_position};
use super::file_system::{FileSystem, replace_file};
use super::log::Position;

const MAGIC: &[u8; 8] = b"MAILLEHW";
const FORMAT: u32 = 1;
/// Each slot has its own sector, so that a torn write cannot affect the other.
const SLOT_BYTES: usize = 512;
const USED_BYTES: usize = 8 + 4 + 8 + 1 + 24 + 4;
const FILE_NAME: &str = "mark";

/// The durable position at the time of writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, PartialOrd, Ord)]
pub(super) struct HighWaterMark {
    /// The sequence number of the last durable write.
    pub(super) sequence: u64,
    /// The log's last entry at that time, to help diagnose a corrupt log.
    pub(super) last: Option<Position>,
}

#[derive(Debug)]
pub(super) struct MarkFile {
    file: File,
    path: PathBuf,
    value: HighWaterMark,
    next_slot: u64,
}

impl MarkFile {
    /// Creates the mark if it is missing. An existing one is kept, because it distinguishes lost
    /// data from data that never existed.
    pub(super) fn create(directory: &Path, fs: &dyn FileSystem) -> Result<(), StoreError> {
        let path = directory.join(FILE_NAME);
        if path.exists() {
            return Ok(());
        }
        let mut bytes = encode(HighWaterMark::default());
        bytes.extend(encode(HighWaterMark::default()));
        replace_file(fs, &path, &bytes)
    }

    pub(super) fn open(directory: &Path) -> Result<Self, StoreError> {
        let path = directory.join(FILE_NAME);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            // Writes are rare, so make each one synchronous.
            .custom_flags(rustix::fs::OFlags::DSYNC.bits() as i32)
            .open(&path)
            .map_err(|e| match e.kind() {
                std::io::ErrorKind::NotFound => {
                    StoreError::corrupt(&path, "the high-water mark is missing")
                }
                _ => StoreError::io("open", &path, e),
            })?;
        let mut bytes = vec![0; 2 * SLOT_BYTES];
        file.read_exact_at(&mut bytes, 0)
            .map_err(|e| match e.kind() {
                std::io::ErrorKind::UnexpectedEof => {
                    StoreError::corrupt(&path, "the high-water mark is truncated")
                }
                _ => StoreError::io("read", &path, e),
            })?;
        let slots = [
            decode(&path, &bytes[..SLOT_BYTES])?,
            decode(&path, &bytes[SLOT_BYTES..])?,
        ];
        let newest = if slots[1] > slots[0] { 1 } else { 0 };
        let Some(value) = slots[newest] else {
            let reason = "no slot of the high-water mark has a valid checksum";
            return Err(StoreError::corrupt(&path, reason));
        };
        Ok(Self {
            file,
            path,
            value,
            next_slot: 1 - newest as u64,
        })
    }

    pub(super) fn value(&self) -> HighWaterMark {
        self.value
    }

    pub(super) fn write(&mut self, value: HighWaterMark) -> Result<(), StoreError> {
        if value == self.value {
            return Ok(());
        }
        self.file
            .write_all_at(&encode(value), self.next_slot * SLOT_BYTES as u64)
            .map_err(|e| StoreError::io("write", &self.path, e))?;
        self.value = value;
        self.next_slot = 1 - self.next_slot;
        Ok(())
    }
}

fn encode(value: HighWaterMark) -> Vec<u8> {
    let mut out = Vec::with_capacity(SLOT_BYTES);
    out.put_slice(MAGIC);
    out.put_u32_le(FORMAT);
    out.put_u64_le(value.sequence);
    put_option(&mut out, value.last, put_position);
    let checksum = crc32c::crc32c(&out);
    out.put_u32_le(checksum);
    out.resize(SLOT_BYTES, 0);
    out
}

/// Decodes a slot. Returns `None` if it is torn.
fn decode(path: &Path, bytes: &[u8]) -> Result<Option<HighWaterMark>, StoreError> {
    let used = &bytes[..USED_BYTES];
    let (content, mut checksum) = used.split_at(USED_BYTES - 4);
    if &content[..8] != MAGIC {
        return Ok(None);
    }
    let mut rest = &content[8..];
    let format = rest.get_u32_le();
    // Check the format first, because another format may store its checksum elsewhere.
    StoreError::check_format(path, format, FORMAT)?;
    if crc32c::crc32c(content) != checksum.get_u32_le() {
        return Ok(None);
    }
    let truncated = || StoreError::corrupt(path, "the high-water mark is truncated");
    Ok(Some(HighWaterMark {
        sequence: rest.get_u64_le(),
        last: get_option(&mut rest, get_position).ok_or_else(truncated)?,
    }))
}
