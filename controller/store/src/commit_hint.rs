//! The last committed log position, in a file that is written promptly and never synced.
//!
//! A controller that restarts without a quorum replays its log up to this position. The tables hold
//! the position too, and keep it through a power cut, but they are flushed seconds later. This file
//! keeps those seconds through the death of the process. Losing it loses no data.

use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::BufMut;

use super::StoreError;
use super::codec::{get_position, put_position};
use super::log::Position;

pub(super) const FILE_NAME: &str = "committed";
const FORMAT: u32 = 1;
/// The format, the position, and a checksum of both.
const FILE_BYTES: usize = 4 + 24 + 4;
/// The pause after a write, so that a busy log does not wake the writer for every entry.
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// The open file. A thread writes it, because even an unsynced write can wait for the file system.
#[derive(Debug)]
pub struct CommitHint {
    initial: Option<Position>,
    latest: Arc<Mutex<Position>>,
    writer: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl CommitHint {
    /// Opens the file in `directory`, or creates it.
    ///
    /// # Errors
    /// The writer thread cannot be started. A file that cannot be used, for example on a full disk,
    /// is not an error.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        let path = directory.join(FILE_NAME);
        let initial = std::fs::read(&path).ok().and_then(|bytes| decode(&bytes));
        let latest = Arc::<Mutex<Position>>::default();
        let (wake, wakeups) = mpsc::sync_channel(1);
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(false).open(&path);
        let shared = Arc::clone(&latest);
        let write = move || {
            let Ok(file) = file else { return };
            for () in wakeups {
                let position = *shared.lock();
                if let Err(error) = file.write_all_at(&encode(position), 0) {
                    tracing::debug!(%error, "cannot write the commit hint");
                }
                std::thread::sleep(MIN_WRITE_INTERVAL);
            }
        };
        let thread = std::thread::Builder::new().name("commit-hint".into());
        let thread = thread
            .spawn(write)
            .map_err(|error| StoreError::io("start the writer thread of", &path, error))?;
        Ok(Self {
            initial,
            latest,
            writer: Some((wake, thread)),
        })
    }

    /// Returns the position that the file held when it was opened.
    pub const fn initial(&self) -> Option<Position> {
        self.initial
    }

    /// Records a position without blocking.
    pub fn set(&self, position: Position) {
        *self.latest.lock() = position;
        if let Some((wake, _)) = &self.writer {
            // If the channel is full, the pending write picks up this position.
            wake.try_send(()).ok();
        }
    }
}

impl Drop for CommitHint {
    fn drop(&mut self) {
        if let Some((wake, thread)) = self.writer.take() {
            drop(wake);
            if thread.join().is_err() {
                tracing::error!("the commit hint thread panicked");
            }
        }
    }
}

fn encode(position: Position) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FILE_BYTES);
    bytes.put_u32_le(FORMAT);
    put_position(&mut bytes, position);
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let position = get_position(&mut bytes.get(size_of_val(&FORMAT)..)?)?;
    // Compares the format and the checksum.
    (encode(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const fn at(index: u64) -> Position {
        Position {
            term: 2,
            leader: 3,
            index,
        }
    }

    #[test]
    fn last_position_survives_reopening() {
        let directory = tempfile::tempdir().unwrap();
        let hint = CommitHint::open(directory.path()).unwrap();
        assert_eq!(hint.initial(), None);
        (1..=1000).for_each(|index| hint.set(at(index)));
        drop(hint);
        let found = CommitHint::open(directory.path()).unwrap().initial();
        assert_eq!(found, Some(at(1000)));
    }

    #[test]
    fn corrupt_file_is_ignored() {
        let good = encode(at(7));
        assert_eq!(decode(&good), Some(at(7)));
        for offset in 0..FILE_BYTES {
            let mut flipped = good.clone();
            flipped[offset] ^= 1;
            assert_eq!(decode(&flipped), None, "byte {offset}");
            assert_eq!(decode(&good[..offset]), None, "{offset} bytes");
        }
    }
}
