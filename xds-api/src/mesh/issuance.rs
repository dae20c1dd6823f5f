//! The issuance log's hash chain: hashes records, and detects modified or missing ones.

use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;

use crate::maille::v1::IssuanceRecord;

/// A hash chain verification failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The record numbers are not consecutive.
    #[error("record {found} follows record {before}: the records between them are missing")]
    Gap {
        /// The last good record.
        before: u64,
        /// The record that followed it.
        found: u64,
    },
    /// A record was modified.
    #[error("record {number} ({spiffe_id}) was modified: its hash does not match its content")]
    Changed {
        /// The record's number.
        number: u64,
        /// The identity in the record.
        spiffe_id: String,
    },
    /// A record does not link to its predecessor.
    #[error(
        "record {number} does not chain to record {before}: the log was rewritten from that point"
    )]
    Forked {
        /// The record's number.
        number: u64,
        /// The predecessor's number.
        before: u64,
    },
    /// The chain is truncated, or its head differs from the log's.
    #[error(
        "the log reports record {issued} as its last, but the verified chain ends at record {last} with a different hash"
    )]
    Head {
        /// The last record number that the log reports.
        issued: u64,
        /// The last record number that was verified.
        last: u64,
    },
}

/// `SHA-256(previous hash ‖ the record's encoding with `hash` unset)`.
pub fn expected_hash(record: &IssuanceRecord) -> [u8; 32] {
    let unhashed = IssuanceRecord {
        hash: Vec::new().into(),
        ..record.clone()
    };
    let mut context = Context::new(&SHA256);
    context.update(&record.previous);
    context.update(&unhashed.encode_to_vec());
    context
        .finish()
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

/// An incremental verifier of the hash chain.
#[derive(Debug, Clone, Default)]
pub struct Chain {
    first: u64,
    last: u64,
    hash: Vec<u8>,
}

impl Chain {
    /// Creates a verifier that has seen no records.
    pub fn new() -> Self {
        Self::default()
    }

    /// Verifies the next record. The first may have any number, because expired records are pruned.
    pub fn check(&mut self, record: &IssuanceRecord) -> Result<(), ChainError> {
        if self.last != 0 && record.number != self.last + 1 {
            return Err(ChainError::Gap {
                before: self.last,
                found: record.number,
            });
        }
        let continues = if self.last == 0 {
            record.number > 0 && (record.number == 1) == record.previous.is_empty()
        } else {
            self.hash == record.previous[..]
        };
        if !continues {
            return Err(ChainError::Forked {
                number: record.number,
                before: record.number.saturating_sub(1),
            });
        }
        let hash = expected_hash(record);
        if hash != record.hash[..] {
            return Err(ChainError::Changed {
                number: record.number,
                spiffe_id: record.spiffe_id.clone(),
            });
        }
        if self.last == 0 {
            self.first = record.number;
        }
        self.last = record.number;
        self.hash = hash.to_vec();
        Ok(())
    }

    /// Checks the end of the chain against the log's record count and head hash. Succeeds if no
    /// records were read, as they may all have expired.
    pub fn finish(&self, issued: u64, head: &[u8]) -> Result<(), ChainError> {
        if self.last == 0 || (self.last == issued && self.hash == head) {
            return Ok(());
        }
        Err(ChainError::Head {
            issued,
            last: self.last,
        })
    }

    /// Returns the numbers of the first and last verified records, if any.
    pub fn range(&self) -> Option<(u64, u64)> {
        (self.last != 0).then_some((self.first, self.last))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn make_log(count: u64) -> Vec<IssuanceRecord> {
        let mut previous = Vec::new();
        (1..=count)
            .map(|number| {
                let mut record = IssuanceRecord {
                    number,
                    spiffe_id: format!("spiffe://mesh.local/ns/shop/sa/{number}"),
                    previous: previous.clone().into(),
                    ..IssuanceRecord::default()
                };
                record.hash = expected_hash(&record).to_vec().into();
                previous = record.hash.to_vec();
                record
            })
            .collect()
    }

    fn verify(records: &[IssuanceRecord], issued: u64, head: &[u8]) -> Result<(), ChainError> {
        let mut chain = Chain::new();
        records.iter().try_for_each(|record| chain.check(record))?;
        chain.finish(issued, head)
    }

    #[test]
    fn complete_and_pruned_logs_verify() {
        let records = make_log(5);
        let head = records[4].hash.clone();
        verify(&records, 5, &head).unwrap();
        verify(&records[2..], 5, &head).unwrap();
        verify(&[], 5, &head).unwrap();
    }

    #[test]
    fn modified_missing_truncated_or_rewritten_records_are_detected() {
        let records = make_log(5);
        let head = records[4].hash.clone();
        let mut changed = records.clone();
        changed[2].spiffe_id.push('x');
        assert!(matches!(
            verify(&changed, 5, &head),
            Err(ChainError::Changed { number: 3, .. })
        ));

        let mut rewritten = changed.clone();
        rewritten[2].hash = expected_hash(&rewritten[2]).to_vec().into();
        assert!(matches!(
            verify(&rewritten, 5, &head),
            Err(ChainError::Forked { number: 4, .. })
        ));

        let mut gap = records.clone();
        gap.remove(2);
        assert_eq!(
            Err(ChainError::Gap {
                before: 2,
                found: 4
            }),
            verify(&gap, 5, &head)
        );
        assert_eq!(
            Err(ChainError::Head { issued: 5, last: 4 }),
            verify(&records[..4], 5, &head)
        );
    }
}
