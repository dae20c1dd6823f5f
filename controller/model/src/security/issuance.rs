//! The issuance log. `apply` numbers and hash-chains the records, so that no controller can omit
//! one.

use bytes::Bytes;
use imbl::OrdMap;
use prost::Message;
use std::sync::Arc;

use crate::heap::{allocated, arc_bytes, tree_entry_bytes};
use crate::{Root, codec::sha256};

/// Five SHA-256 digests, and the reference count of their buffer.
const PACKED_DIGEST_BYTES: usize = allocated(5 * 32) + allocated(3 * size_of::<usize>());

/// The record of one certificate. Fields and tags match `maille.v1.IssuanceRecord`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct IssuanceRecord {
    /// Consecutive from 1. Set by `apply`.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(string, tag = "2")]
    pub spiffe_id: String,
    /// Hex.
    #[prost(string, tag = "3")]
    pub serial: String,
    /// Unix seconds.
    #[prost(int64, tag = "4")]
    pub not_before: i64,
    /// Unix seconds.
    #[prost(int64, tag = "5")]
    pub not_after: i64,
    /// SHA-256 of the leaf's DER.
    #[prost(bytes = "bytes", tag = "6")]
    pub leaf_sha256: Bytes,
    /// SHA-256 of the leaf's public key.
    #[prost(bytes = "bytes", tag = "7")]
    pub key_sha256: Bytes,
    /// The issuing controller.
    #[prost(string, tag = "8")]
    pub controller: String,
    /// Such as `token <id>` or `renewal of <serial>`.
    #[prost(string, tag = "9")]
    pub reason: String,
    /// `<namespace>/<workload>`.
    #[prost(string, tag = "10")]
    pub workload: String,
    /// Hash of the previous record. Set by `apply`.
    #[prost(bytes = "bytes", tag = "11")]
    pub previous: Bytes,
    /// SHA-256(previous ‖ this record's encoding with `hash` unset). Set by `apply`.
    #[prost(bytes = "bytes", tag = "12")]
    pub hash: Bytes,
    /// SHA-256 of the root that the certificate chains to. Empty in records of versions without
    /// root rotation.
    #[prost(bytes = "bytes", tag = "13")]
    pub root_sha256: Bytes,
}

impl IssuanceRecord {
    /// The start of the `reason` of an application's certificate. The serial number of the
    /// workload certificate that requested it follows.
    pub const APPLICATION_REASON: &str = "Workload API of ";

    /// Whether an application holds the certificate, and not a proxy.
    pub fn is_for_application(&self) -> bool {
        self.reason.starts_with(Self::APPLICATION_REASON)
    }

    /// Whether the certificate chains to `root`. True if the record names no root.
    pub fn chains_to(&self, root: &Root) -> bool {
        self.root_sha256.is_empty() || self.root_sha256[..] == root.sha256()
    }

    /// Computes the correct value of `hash`.
    pub(crate) fn expected_hash(&self) -> Bytes {
        let unhashed = Self {
            hash: Bytes::new(),
            ..self.clone()
        };
        let mut bytes = self.previous.to_vec();
        bytes.extend_from_slice(&unhashed.encode_to_vec());
        Bytes::copy_from_slice(&sha256(&bytes))
    }

    /// Moves the digests into one buffer. Decoded ones share that of their whole batch.
    fn pack_digests(&mut self) {
        let digests = [
            &mut self.leaf_sha256,
            &mut self.key_sha256,
            &mut self.previous,
            &mut self.hash,
            &mut self.root_sha256,
        ];
        let mut packed = Bytes::from(digests.each_ref().map(|digest| &digest[..]).concat());
        for digest in digests {
            *digest = packed.split_to(digest.len());
        }
    }

    /// Returns the memory of a record with packed digests, and of its entry in the log.
    fn heap_bytes(&self) -> usize {
        let texts = [
            &self.spiffe_id,
            &self.serial,
            &self.controller,
            &self.reason,
            &self.workload,
        ];
        let text_bytes: usize = texts.iter().map(|text| allocated(text.len())).sum();
        let entry_bytes = tree_entry_bytes::<(u64, Arc<Self>)>() + arc_bytes::<Self>();
        entry_bytes + text_bytes + PACKED_DIGEST_BYTES
    }
}

/// The live part of the issuance log: the head of the chain, and all records from the first
/// unexpired one. Revocation and the removal of a root need each of them, so none is dropped early.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IssuanceLog {
    pub(crate) count: u64,
    pub(crate) head: Bytes,
    pub(crate) restored_after: u64,
    pub(crate) records: OrdMap<u64, Arc<IssuanceRecord>>,
    /// The memory of `records`.
    bytes: usize,
}

impl IssuanceLog {
    /// Returns the number of certificates ever issued, which is the last record's number.
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the count at the latest restore or recovery, or 0.
    pub const fn restored_after(&self) -> u64 {
        self.restored_after
    }

    /// Returns the last record's hash, which is empty before the first record.
    pub const fn head(&self) -> &Bytes {
        &self.head
    }

    /// Returns the number of retained records.
    pub fn live_count(&self) -> usize {
        self.records.len()
    }

    /// Returns the memory of the retained records.
    pub const fn live_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of the first retained record, or of the next one if none is retained.
    pub fn first_live(&self) -> u64 {
        let first = self.records.get_min();
        first.map_or(self.count + 1, |(number, _)| *number)
    }

    /// Returns the retained records from this number on, in order.
    pub fn records_from(&self, number: u64) -> impl Iterator<Item = &Arc<IssuanceRecord>> {
        self.records.range(number..).map(|(_, record)| record)
    }

    /// Numbers, chains and appends a record. Returns its number.
    pub fn append(&mut self, mut record: IssuanceRecord) -> u64 {
        record.number = self.count + 1;
        record.previous = self.head.clone();
        record.hash = record.expected_hash();
        self.count = record.number;
        self.head = record.hash.clone();
        self.insert(record);
        self.count
    }

    /// Retains a record that is already numbered and chained.
    pub(crate) fn insert(&mut self, mut record: IssuanceRecord) {
        record.pack_digests();
        self.bytes += record.heap_bytes();
        self.records.insert(record.number, Arc::new(record));
    }

    /// Drops expired records from the front only, so that the retained chain has no gaps.
    pub fn expire(&mut self, now_seconds: i64, max: usize) {
        for _ in 0..max {
            match self.records.get_min() {
                Some((number, record)) if record.not_after < now_seconds => {
                    let number = *number;
                    self.bytes -= record.heap_bytes();
                    self.records.remove(&number);
                }
                _ => return,
            }
        }
    }
}
