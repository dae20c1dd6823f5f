//! Tests of the checkpoint from which a new leader watches pods.

use crate::testing::TestLog;
use crate::testing::observe::shop;
use crate::{Command, Observe, PodCheckpoint, State};

const CHECKPOINT: PodCheckpoint = PodCheckpoint {
    resume_from: 7,
    newest: 9,
};

fn store(term: u64, checkpoint: PodCheckpoint) -> Command {
    Command::Observe(Observe {
        term,
        pod_checkpoint: Some(checkpoint),
        ..Observe::default()
    })
}

#[test]
fn a_checkpoint_changes_no_mesh_and_lasts_until_a_restore() {
    let mut log = TestLog::new();
    let before = log.state.mesh().clone();
    log.run(store(2, CHECKPOINT));
    assert!(*log.state.mesh() == before);

    // Neither a batch without a checkpoint nor a deposed leader replaces it.
    log.run(Command::Observe(shop(2)));
    log.run(store(1, PodCheckpoint::default()));
    assert_eq!(log.state.pod_checkpoint(), Some(CHECKPOINT));
    assert_eq!(log.state.restored("c2", 9).pod_checkpoint(), None);
}

#[test]
fn a_checkpoint_matches_its_level_6_bytes() {
    let command = store(2, CHECKPOINT);
    let golden = include_str!("../golden/level6/command_pod_checkpoint.hex").trim();
    assert_eq!(hex::encode(command.encode()), golden);
    let bytes = hex::decode(golden).unwrap();
    assert_eq!(Command::decode(bytes.into()).unwrap(), command);

    let state = State {
        pod_checkpoint: Some(CHECKPOINT),
        ..State::default()
    };
    let golden = include_str!("../golden/level6/snapshot_pod_checkpoint.hex").trim();
    let bytes = Vec::from_iter(state.encode().flatten());
    assert_eq!(hex::encode(&bytes), golden);
    assert_eq!(State::decode(&bytes[..]).unwrap(), state);
}
