//! What a controller keeps on its disk: the log, the tables, the snapshots, and who the directory is.
//!
//! It knows neither Raft's library nor the mesh: entries, rows and snapshot chunks are bytes here.
//!
//! ```text
//! <dataDir>/lock             held while a process uses the directory
//! <dataDir>/identity         cluster, node and directory ids
//! <dataDir>/log/             segment files and the high-water mark
//! <dataDir>/tables/          sled, and the commit hint
//! <dataDir>/snapshots/       one file a snapshot
//! ```

pub mod commit_hint;
pub mod directory;
pub mod error;
pub mod log;
mod high_water_mark;
pub mod file_system;
pub mod snapshot;
pub mod disk_space;
pub mod table;

pub use error::StoreError;
