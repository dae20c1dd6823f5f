//! Fixtures for controllers of different versions.

use crate::testing::TestLog;
use crate::{Command, Member};
use xds_api::node::LEVEL;

/// Returns the command with which a controller reports the one feature level that it serves.
pub fn member(id: u64, max_level: u32) -> Command {
    Command::PutMember(Member {
        id,
        name: format!("c{id}"),
        min_level: max_level,
        max_level,
        ..Member::default()
    })
}

/// Returns a mesh at the previous feature level whose only controller has been upgraded.
pub fn upgraded() -> TestLog {
    let mut log = TestLog::at_level(LEVEL - 1);
    log.run(member(1, LEVEL)).into_result().unwrap();
    log
}
