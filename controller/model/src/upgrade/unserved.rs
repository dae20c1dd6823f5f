//! A mesh whose feature level this version can replay, but no longer serves.
//!
//! The level rises only through Raft. A controller that raised it locally would diverge.

use std::collections::BTreeSet;
use std::fmt;

use xds_api::node::{OLDEST_SERVED_LEVEL, oldest_served_release};

use crate::{Command, Member, State};

/// The reason why a controller serves no clients and accepts no writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnservedMesh {
    level: u32,
    /// The names of the controllers that cannot reach [`OLDEST_SERVED_LEVEL`].
    pub outdated: BTreeSet<String>,
}

impl fmt::Display for UnservedMesh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let release = oldest_served_release();
        write!(
            f,
            "the mesh is at feature level {}, and this version serves level {OLDEST_SERVED_LEVEL} and later. The data is intact. ",
            self.level
        )?;
        if self.outdated.is_empty() {
            write!(f, "Run")?;
        } else {
            write!(
                f,
                "Upgrade {} to {release} first, or remove any that is gone with `maille members remove`. Then run",
                Vec::from_iter(self.outdated.iter().cloned()).join(", ")
            )?;
        }
        write!(
            f,
            " `maille upgrade finalize`, which cannot be undone, or run {release} on this controller"
        )
    }
}

impl std::error::Error for UnservedMesh {}

impl State {
    /// Fails if the mesh is below the oldest feature level that this version serves.
    pub fn check_served(&self) -> Result<(), UnservedMesh> {
        // An empty state has the first level, until its cluster is founded or its log arrives.
        if self.mesh.level >= OLDEST_SERVED_LEVEL || self.cluster_id.is_empty() {
            return Ok(());
        }
        let members = self.members.values();
        let outdated = members.filter(|member| member.max_level < OLDEST_SERVED_LEVEL);
        Err(UnservedMesh {
            level: self.mesh.level,
            outdated: outdated.map(|member| member.name.clone()).collect(),
        })
    }

    /// Fails if this version must not propose a command at the mesh's feature level. Its commands
    /// may have fields that the mesh's older controllers do not know.
    pub fn check_proposable(&self, command: &Command) -> Result<(), UnservedMesh> {
        match command {
            // What membership, the controller's own certificates and the rise of the level need.
            Command::PutMember(_)
            | Command::RemoveMember(_)
            | Command::UseToken(_)
            | Command::PutIssuer(_)
            | Command::Issue(_)
            | Command::SetLevel(_)
            | Command::Tick => Ok(()),
            _ => self.check_served(),
        }
    }
}

impl Member {
    /// Returns whether this controller serves a mesh at `level`.
    pub fn serves(&self, level: u32) -> bool {
        (self.min_level..=self.max_level).contains(&level)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::testing::upgrade::member;
    use crate::testing::{TestLog, puts, service};

    #[test]
    fn the_refusal_names_the_controllers_that_must_be_upgraded_first() {
        State::default().check_served().unwrap();
        let mut log = TestLog::at_level(3);
        log.run(member(1, OLDEST_SERVED_LEVEL));
        let write = puts(&service("web"));
        let refusal = |log: &TestLog| log.state.check_proposable(&write).unwrap_err().to_string();
        assert_eq!(
            refusal(&log),
            "the mesh is at feature level 3, and this version serves level 5 and later. The data is intact. Run `maille upgrade finalize`, which cannot be undone, or run 0.5.0 on this controller"
        );
        log.state.check_proposable(&member(2, 3)).unwrap();
        log.run(member(2, 3));
        assert!(refusal(&log).contains("Upgrade c2 to 0.5.0 first, or remove any that is gone"));

        log.set_level(OLDEST_SERVED_LEVEL);
        log.state.check_proposable(&write).unwrap();
    }
}
