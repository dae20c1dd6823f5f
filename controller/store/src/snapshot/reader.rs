//! Reading and verifying a snapshot file.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use xds_api::snapshot_file::{FORMAT, SnapshotDecoder, SnapshotFileError};

use super::format::SnapshotHeader;
use crate::StoreError;

/// A verified snapshot. The file stays open, so it remains readable after a newer one replaces it.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
    info: Arc<SnapshotInfo>,
    is_suspect: Arc<AtomicBool>,
}

/// A summary of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotInfo {
    pub header: SnapshotHeader,
    /// The number of chunks.
    pub chunks: u64,
    /// The file size.
    pub bytes: u64,
    /// SHA-256 of everything before the digest itself.
    pub sha256: [u8; 32],
}

/// Verifies a whole snapshot file and returns its summary.
pub fn inspect(path: &Path) -> Result<SnapshotInfo, StoreError> {
    let file = File::open(path).map_err(|e| StoreError::io("open", path, e))?;
    verify(path, &file)
}

impl SnapshotFile {
    /// Opens a file and verifies all of it.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let file = File::open(path).map_err(|e| StoreError::io("open", path, e))?;
        let info = verify(path, &file)?;
        Ok(Self {
            path: path.to_path_buf(),
            file: Arc::new(file),
            info: Arc::new(info),
            is_suspect: Arc::default(),
        })
    }

    pub fn header(&self) -> &SnapshotHeader {
        &self.info.header
    }

    pub fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Asks for another verification, because the file may have been damaged since it was opened.
    pub fn mark_suspect(&self) {
        self.is_suspect.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Self::mark_suspect`] was called since the last call.
    pub fn take_suspicion(&self) -> bool {
        self.is_suspect.swap(false, Ordering::Relaxed)
    }

    /// Returns a reader of the concatenated chunks, which holds one at a time. It verifies each
    /// chunk again, and the whole file before it reports the end.
    pub fn body(&self) -> Result<impl Read + '_, StoreError> {
        Ok(BodyReader {
            path: &self.path,
            decoder: decoder(&self.path, &self.file)?,
        })
    }

    /// Reads up to `length` raw bytes at `offset`. Returns no bytes at the end of the file.
    pub fn read_raw(&self, offset: u64, length: usize) -> Result<Bytes, StoreError> {
        let remaining = self.info.bytes.saturating_sub(offset);
        let mut bytes = vec![0; length.min(remaining as usize)];
        self.file
            .read_exact_at(&mut bytes, offset)
            .map_err(|e| StoreError::io("read", &self.path, e))?;
        Ok(bytes.into())
    }
}

type FileDecoder<'a> = SnapshotDecoder<BufReader<OffsetReader<'a>>>;

/// A snapshot's body, whose errors name the file.
struct BodyReader<'a> {
    path: &'a Path,
    decoder: FileDecoder<'a>,
}

impl Read for BodyReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.decoder.read(buffer);
        read.map_err(|error| match error.downcast::<SnapshotFileError>() {
            Ok(error) => store_error(self.path, error).into(),
            Err(other) => other,
        })
    }
}

/// Uses positional reads, so that the handle can be shared.
struct OffsetReader<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for OffsetReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

fn decoder<'a>(path: &Path, file: &'a File) -> Result<FileDecoder<'a>, StoreError> {
    let input = BufReader::new(OffsetReader { file, offset: 0 });
    SnapshotDecoder::new(input).map_err(|error| store_error(path, error))
}

fn verify(path: &Path, file: &File) -> Result<SnapshotInfo, StoreError> {
    let decoder = decoder(path, file)?;
    let header = SnapshotHeader::decode(path, decoder.header())?;
    let totals = decoder.verify().map_err(|error| store_error(path, error))?;
    Ok(SnapshotInfo {
        header,
        chunks: totals.chunks,
        bytes: totals.bytes,
        sha256: totals.sha256,
    })
}

fn store_error(path: &Path, error: SnapshotFileError) -> StoreError {
    match error {
        SnapshotFileError::Io(source) => StoreError::io("read", path, source),
        SnapshotFileError::Corrupt(reason) => StoreError::corrupt(path, reason),
        SnapshotFileError::Format(found) => StoreError::Format {
            path: path.to_path_buf(),
            found,
            supported: FORMAT,
        },
    }
}
