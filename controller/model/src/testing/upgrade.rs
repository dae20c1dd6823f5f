//! Fixtures for controllers of different versions.

use crate::testing::TestLog;
use crate::{Command, Member};
use xds_api::node::LEVEL;

/// Returns the command with which a controller reports its feature level.
pub fn member(id: u64, max_level: u32) -> Command {
    Command::PutMember(Member {
        id,
        name: format!("c{id}"),
        max_level,
        ..Member::default()
    })
}

/// Returns a mesh at feature level 1 whose only controller has been upgraded.
pub fn upgraded() -> TestLog {
    let mut log = TestLog::new();
    log.run(member(1, LEVEL)).into_result().unwrap();
    log
}
