//! Tests of the states that a starting controller publishes.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use tokio::sync::watch;

use crate::storage::state_machine::StateMachine;
use crate::types::{Entry, Payload, log_id};
use controller_model::State;
use controller_store::file_system::Disk;
use controller_store::log::{OnFailure, Position};
use controller_store::snapshot::SnapshotStore;
use controller_store::table::Tables;

#[tokio::test]
async fn no_state_before_the_last_committed_entry_is_published() {
    let (dir, fs) = (tempfile::tempdir().unwrap(), Arc::new(Disk));
    let on_failure = OnFailure(Arc::new(|error| panic!("{error}")));
    let tables = Tables::open(&dir.path().join("tables"), fs.clone(), on_failure);
    let tables = Arc::new(tables.unwrap());
    let snapshots = SnapshotStore::open(&dir.path().join("snapshots"), fs).unwrap();
    let at = |index: u64| {
        log_id(Position {
            term: 1,
            leader: 1,
            index,
        })
    };
    let start = |committed: u64| {
        let (published, states) = watch::channel(Arc::<State>::default());
        let machine = StateMachine::new(
            "c".into(),
            snapshots.clone(),
            tables.clone(),
            published,
            watch::Sender::default(),
            Arc::default(),
        );
        (machine.with_replay_until(Some(at(committed))), states)
    };

    let (mut machine, states) = start(2);
    for (index, expected) in [(1, 0), (2, 2), (3, 3)] {
        let entry = Entry {
            log_id: at(index),
            payload: Payload::Blank,
        };
        let entries = futures_util::stream::iter([Ok((entry, None))]);
        machine.apply(entries).await.unwrap();
        assert_eq!(states.borrow().log_index(), expected);
    }

    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await.unwrap();
    for (committed, expected) in [(2, 3), (3, 3), (4, 0)] {
        let (mut machine, states) = start(committed);
        let stored = machine.get_current_snapshot().await.unwrap().unwrap();
        machine
            .install_snapshot(&stored.meta, stored.snapshot)
            .await
            .unwrap();
        assert_eq!(states.borrow().log_index(), expected);
    }
}
