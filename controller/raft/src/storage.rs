//! Raft's persistent state: the log, the state machine and the issuance archive.

mod cooperative;
pub(super) mod log_store;
pub(super) mod state_machine;
pub(super) mod payload;
pub(super) mod compaction;
pub(super) mod issuance_archive;
pub(super) mod issuance_gaps;
pub(super) mod issuance_retention;
pub(super) mod scrub;
