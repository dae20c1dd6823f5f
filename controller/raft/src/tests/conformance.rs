//! Runs openraft's storage conformance suite against the log and the state machine.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::storage::log_store::LogStore;
use crate::storage::state_machine::StateMachine;
use crate::types::Types;
use controller_store::commit_hint::CommitHint;
use controller_store::directory::DirectoryId;
use controller_store::file_system::Disk;
use controller_store::log::{LogOptions, OnFailure, SegmentLog};
use controller_store::snapshot::SnapshotStore;
use controller_store::table::Tables;

struct TempStoreBuilder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for TempStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let fs = Arc::new(Disk);
        let on_failure = OnFailure(Arc::new(|error| panic!("{error}")));
        let options = LogOptions {
            // Small, so that the suite crosses segment boundaries and reads from disk.
            segment_bytes: 16 << 10,
            cache_bytes: 0,
            ..LogOptions::new(
                dir.path().join("log"),
                DirectoryId::random(),
                fs.clone(),
                on_failure.clone(),
            )
        };
        SegmentLog::create(&options).unwrap();
        let log = Arc::new(SegmentLog::open(options).unwrap());
        let tables =
            Arc::new(Tables::open(&dir.path().join("tables"), fs.clone(), on_failure).unwrap());
        let snapshots = SnapshotStore::open(&dir.path().join("snapshots"), fs).unwrap();
        let machine = StateMachine::new(
            "c".into(),
            snapshots,
            tables.clone(),
            watch::Sender::new(Arc::default()),
            watch::Sender::default(),
            Arc::default(),
        );
        let hint = CommitHint::open(tables.path()).unwrap();
        Ok((dir, LogStore::new(log, tables, hint, None), machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_passes_the_openraft_suite() {
    Suite::test_all(TempStoreBuilder).await.unwrap();
}
