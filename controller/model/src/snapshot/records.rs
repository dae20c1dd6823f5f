//! The issuance records in a backup's body. All other rows stay opaque, so that the CLI needs
//! neither the memory for the state nor the controller's version.

use std::io::{self, Read};
use std::ops::Range;

use bytes::Bytes;
use prost::Message;

use super::rows::EndRow;
use super::{CHUNK_BYTES, EncodedRow, put_row, read_row, row, table};
use crate::codec::DecodeError;
use crate::security::issuance::IssuanceRecord;

/// The numbers of the issuance records in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupRecords {
    /// The number of the oldest record.
    pub oldest: Option<u64>,
    /// The last consecutive records among those that the state no longer has.
    pub archived: Range<u64>,
    /// The records in the state.
    pub live: Range<u64>,
}

impl BackupRecords {
    /// Reads a backup's body to its end, and passes each record to `visit`.
    pub fn scan(
        mut body: impl Read,
        mut visit: impl FnMut(&IssuanceRecord),
    ) -> Result<Self, DecodeError> {
        let mut records = Self::default();
        while let Some((table, payload)) = next_row(&mut body)? {
            let run = match table {
                table::ARCHIVED_RECORD => &mut records.archived,
                table::ISSUANCE_RECORD => &mut records.live,
                _ => continue,
            };
            let record = decode_record(payload)?;
            let number = record.number;
            if number != run.end {
                run.start = number;
            }
            run.end = number + 1;
            records.oldest = Some(records.oldest.map_or(number, |oldest| oldest.min(number)));
            visit(&record);
        }
        Ok(records)
    }

    /// Returns the records that lead up to the newest one without a gap.
    pub fn consecutive(&self) -> Range<u64> {
        if self.live.is_empty() {
            self.archived.clone()
        } else if self.archived.end == self.live.start {
            self.archived.start..self.live.end
        } else {
            self.live.clone()
        }
    }
}

/// Copies a backup's body to `write`, without the archived records from the number `from` on.
///
/// The result is an ordinary backup, which every release that opens the original can restore.
pub fn remove_archived_records(
    mut body: impl Read,
    from: u64,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut chunk = Vec::new();
    let mut rows = 0;
    while let Some((table, payload)) = next_row(&mut body).map_err(io::Error::other)? {
        if table == table::ARCHIVED_RECORD {
            let record = decode_record(payload.clone()).map_err(io::Error::other)?;
            if record.number >= from {
                continue;
            }
        }
        let payload = payload.into();
        put_row(&mut chunk, &EncodedRow { table, payload });
        rows += 1;
        if chunk.len() >= CHUNK_BYTES {
            write(&chunk)?;
            chunk.clear();
        }
    }
    put_row(&mut chunk, &row(table::END, &EndRow { rows }));
    write(&chunk)
}

/// Returns the next row, or `None` at the trailer.
fn next_row(body: &mut impl Read) -> Result<Option<(u16, Bytes)>, DecodeError> {
    let (table, payload) = read_row(body)?;
    if table != table::END {
        return Ok(Some((table, payload)));
    }
    // This read also makes a file's reader verify its digest.
    if body.read(&mut [0])? != 0 {
        let message = "unexpected data after the trailer";
        return Err(DecodeError::Inconsistent(message.to_owned()));
    }
    Ok(None)
}

fn decode_record(payload: Bytes) -> Result<IssuanceRecord, DecodeError> {
    IssuanceRecord::decode(payload)
        .map_err(|error| DecodeError::malformed("an issuance record", error))
}
