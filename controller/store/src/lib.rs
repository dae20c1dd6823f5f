//! Durable storage: the Raft log, tables, snapshots and the data directory's identity.
//!
//! This crate depends on neither openraft nor the mesh model. Entries, rows and snapshot chunks
//! are opaque bytes.
//!
//! ```text
//! <dataDir>/lock             held while a process uses the directory
//! <dataDir>/identity         cluster, node and directory IDs
//! <dataDir>/upgrade          when an upgrade that is not finalized reached all controllers
//! <dataDir>/log/             segment files and the high-water mark
//! <dataDir>/tables/          sled, and the commit hint
//! <dataDir>/tables.corrupt/  the tables that were last found corrupt
//! <dataDir>/snapshots/       one file per snapshot
//! ```

mod codec;
pub mod commit_hint;
pub mod directory;
pub mod error;
pub mod log;
mod high_water_mark;
pub mod file_system;
pub mod snapshot;
pub mod disk_space;
pub mod table;
pub mod table_repair;
pub mod upgrade_marker;

pub use error::StoreError;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
