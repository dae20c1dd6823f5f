//! The framing of a snapshot file, which controllers store and `SaveSnapshot` streams. The header
//! and the body are opaque here.
//!
//! ```text
//! "MAILLESN" · u32 format · u32 header length · header · u32 crc32c of the header
//! chunks: u32 length (never 0) · u32 crc32c of chunk number and data · data
//! u32 0 · u64 number of chunks · 32 bytes SHA-256 of all preceding bytes
//! ```
//!
//! The encoding is deterministic: it contains no timestamps or random values.

use std::fmt;
use std::io::{self, Cursor, Read, Write};

use aws_lc_rs::digest;

/// The format that this version writes.
pub const FORMAT: u32 = 1;
/// The maximum chunk size, which a reader must be able to buffer.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;
const MAGIC: &[u8; 8] = b"MAILLESN";
/// A header holds only a cluster ID and a few members.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// The `SaveSnapshot` response header with the index of the snapshot's last log entry.
pub const LOG_INDEX_HEADER: &str = "maille-snapshot-index";
/// The `SaveSnapshot` response header with the number of the newest issuance record that the
/// snapshot lacks. Absent if it lacks only records that have been pruned.
pub const MISSING_RECORDS_HEADER: &str = "maille-snapshot-lacks-records";

/// A failure to read a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotFileError {
    /// The input cannot be read.
    #[error(transparent)]
    Io(io::Error),
    /// The file has a format other than [`FORMAT`].
    #[error("it has the unknown format {0}")]
    Format(u32),
    /// The file differs from what was written, in the given way.
    #[error("{0}")]
    Corrupt(String),
}

/// The totals of a verified file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotTotals {
    /// The number of chunks.
    pub chunks: u64,
    /// The file size.
    pub bytes: u64,
    /// SHA-256 of everything before the digest itself.
    pub sha256: [u8; 32],
}

/// The encoder of a snapshot's header, chunks and trailer.
pub struct SnapshotEncoder<W> {
    output: W,
    digest: digest::Context,
    chunks: u64,
}

impl<W: Write> SnapshotEncoder<W> {
    /// Writes the header.
    pub fn new(output: W, header: &[u8]) -> io::Result<Self> {
        let mut encoder = Self {
            output,
            digest: digest::Context::new(&digest::SHA256),
            chunks: 0,
        };
        encoder.write_hashed(MAGIC)?;
        encoder.write_hashed(&FORMAT.to_le_bytes())?;
        encoder.write_hashed(&(header.len() as u32).to_le_bytes())?;
        encoder.write_hashed(header)?;
        encoder.write_hashed(&crc32c::crc32c(header).to_le_bytes())?;
        Ok(encoder)
    }

    /// Writes `data`, split into chunks of the maximum size.
    pub fn write(&mut self, data: &[u8]) -> io::Result<()> {
        for chunk in data.chunks(MAX_CHUNK_BYTES) {
            self.write_hashed(&(chunk.len() as u32).to_le_bytes())?;
            self.write_hashed(&checksum(self.chunks, chunk).to_le_bytes())?;
            self.write_hashed(chunk)?;
            self.chunks += 1;
        }
        Ok(())
    }

    /// Writes the trailer, and flushes the output.
    pub fn finish(mut self) -> io::Result<()> {
        self.write_hashed(&0u32.to_le_bytes())?;
        self.write_hashed(&self.chunks.to_le_bytes())?;
        self.output.write_all(self.digest.finish().as_ref())?;
        self.output.flush()
    }

    fn write_hashed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.output.write_all(bytes)
    }
}

/// A single verifying pass over a file, which holds one chunk at a time.
///
/// As a [`Read`], it yields the body, and verifies the whole file before it reports the end. Its
/// errors then wrap a [`SnapshotFileError`].
pub struct SnapshotDecoder<R> {
    input: R,
    digest: digest::Context,
    bytes_read: u64,
    chunks: u64,
    header: Vec<u8>,
    chunk: Cursor<Vec<u8>>,
    /// Set once the trailer is verified.
    totals: Option<SnapshotTotals>,
}

impl<R: Read> SnapshotDecoder<R> {
    /// Reads and verifies the header.
    pub fn new(input: R) -> Result<Self, SnapshotFileError> {
        let mut decoder = Self {
            input,
            digest: digest::Context::new(&digest::SHA256),
            bytes_read: 0,
            chunks: 0,
            header: Vec::new(),
            chunk: Cursor::default(),
            totals: None,
        };
        if decoder.read_fixed::<8>()? != *MAGIC {
            return Err(corrupt("it is not a Maille controller snapshot"));
        }
        let format = decoder.read_u32()?;
        if format != FORMAT {
            return Err(SnapshotFileError::Format(format));
        }
        let length = decoder.read_u32()? as usize;
        if length > MAX_HEADER_BYTES {
            return Err(corrupt("its header has an invalid length"));
        }
        let mut header = vec![0; length];
        decoder.read_hashed(&mut header)?;
        if decoder.read_u32()? != crc32c::crc32c(&header) {
            return Err(corrupt("header checksum mismatch"));
        }
        decoder.header = header;
        Ok(decoder)
    }

    /// Returns the header's bytes.
    pub fn header(&self) -> &[u8] {
        &self.header
    }

    /// Verifies the rest of the file.
    pub fn verify(mut self) -> Result<SnapshotTotals, SnapshotFileError> {
        loop {
            if let Some(totals) = self.totals {
                return Ok(totals);
            }
            self.advance()?;
        }
    }

    /// Reads the next chunk, or the trailer.
    fn advance(&mut self) -> Result<(), SnapshotFileError> {
        let number = self.chunks;
        let length = self.read_u32()? as usize;
        if length == 0 {
            self.totals = Some(self.read_trailer()?);
            return Ok(());
        }
        if length > MAX_CHUNK_BYTES {
            return Err(corrupt(format!("chunk {number} has an invalid length")));
        }
        let expected = self.read_u32()?;
        let mut data = vec![0; length];
        self.read_hashed(&mut data)?;
        if checksum(number, &data) != expected {
            return Err(corrupt(format!("chunk {number} has a checksum mismatch")));
        }
        self.chunks += 1;
        self.chunk = Cursor::new(data);
        Ok(())
    }

    fn read_trailer(&mut self) -> Result<SnapshotTotals, SnapshotFileError> {
        if u64::from_le_bytes(self.read_fixed()?) != self.chunks {
            return Err(corrupt("chunk count mismatch"));
        }
        let computed = self.digest.clone().finish();
        let sha256 = self.read_fixed::<32>()?;
        if computed.as_ref() != sha256 {
            return Err(corrupt("SHA-256 mismatch"));
        }
        if self.input.read(&mut [0]).map_err(SnapshotFileError::Io)? != 0 {
            return Err(corrupt("it has trailing data"));
        }
        Ok(SnapshotTotals {
            chunks: self.chunks,
            bytes: self.bytes_read,
            sha256,
        })
    }

    fn read_u32(&mut self) -> Result<u32, SnapshotFileError> {
        self.read_fixed().map(u32::from_le_bytes)
    }

    fn read_fixed<const N: usize>(&mut self) -> Result<[u8; N], SnapshotFileError> {
        let mut bytes = [0; N];
        self.read_hashed(&mut bytes)?;
        Ok(bytes)
    }

    fn read_hashed(&mut self, bytes: &mut [u8]) -> Result<(), SnapshotFileError> {
        let read = self.input.read_exact(bytes);
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => corrupt("it is truncated"),
            _ => SnapshotFileError::Io(error),
        })?;
        self.digest.update(bytes);
        self.bytes_read += bytes.len() as u64;
        Ok(())
    }
}

impl<R: Read> Read for SnapshotDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_consumed = self.chunk.position() == self.chunk.get_ref().len() as u64;
        if is_consumed && self.totals.is_none() {
            self.advance().map_err(io::Error::other)?;
        }
        self.chunk.read(buffer)
    }
}

impl<W> fmt::Debug for SnapshotEncoder<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotEncoder")
            .field("chunks", &self.chunks)
            .finish_non_exhaustive()
    }
}

impl<R> fmt::Debug for SnapshotDecoder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDecoder")
            .field("chunks", &self.chunks)
            .finish_non_exhaustive()
    }
}

fn checksum(number: u64, data: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), data)
}

fn corrupt(reason: impl Into<String>) -> SnapshotFileError {
    SnapshotFileError::Corrupt(reason.into())
}
