//! Measurements of files, which do not rely on what a controller reports about itself.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// sled's file consists of segments, and each header has the segment's position in sled's log.
const SLED_SEGMENT_BYTES: usize = 512 << 10;
const SLED_POSITION_OFFSET: u64 = 4;
const SLED_POSITION_MASK: u64 = u64::MAX >> 1;

/// Returns the allocated bytes of a directory. Files that disappear meanwhile count as empty.
pub(crate) fn allocated_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|it| allocated_bytes(&it.path()))
            .sum(),
        Err(_) => path.metadata().map_or(0, |it| it.blocks() * 512),
    }
}

/// Returns the number of backups in a directory.
pub(crate) fn count_backups(directory: &Path) -> anyhow::Result<u64> {
    let mut count = 0;
    for entry in std::fs::read_dir(directory)? {
        count += u64::from(entry?.path().extension() == Some("snapshot".as_ref()));
    }
    Ok(count)
}

/// The file of a controller's tables. sled compacts it continuously, a segment at a time, so one
/// compaction is a turnover of the whole file.
#[derive(Clone, Copy, Default)]
pub(crate) struct SledFile {
    pub(crate) bytes: u64,
    /// The bytes that sled has ever written to it.
    pub(crate) written: u64,
}

impl SledFile {
    pub(crate) fn read(data_dir: &Path) -> anyhow::Result<Self> {
        let file = File::open(data_dir.join("tables/db"))?;
        let bytes = file.metadata()?.len();
        let mut written = 0;
        for segment in (0..bytes).step_by(SLED_SEGMENT_BYTES) {
            let mut field = [0; 8];
            // A free segment has a header of zeros, or has just been truncated.
            let read = file.read_exact_at(&mut field, segment + SLED_POSITION_OFFSET);
            if read.is_ok() && field != [0; 8] {
                written = written.max(u64::from_le_bytes(field) ^ SLED_POSITION_MASK);
            }
        }
        Ok(Self { bytes, written })
    }
}
