//! What decides which form of the mesh a client sees. Clients of one dialect share resources, and so bytes.

use std::borrow::Cow;

pub(crate) use crate::capabilities::Dialect;
use crate::model::{Mesh, Name, Rollout};

/// A form of the mesh: clients of one scope share resources, and so bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Scope {
    pub(crate) dialect: Dialect,
    /// Whether what is being rolled out has reached the client.
    pub(crate) in_rollout: bool,
    /// The feature level whose messages the client reads, where the mesh's is a later one.
    pub(crate) older_level: Option<u32>,
}

impl Scope {
    /// Of the clients that see what everybody sees.
    pub(crate) fn stable(dialect: Dialect) -> Self {
        Self {
            dialect,
            in_rollout: false,
            older_level: None,
        }
    }

    /// The mesh as its clients see it.
    pub(crate) fn mesh(self, mesh: &Mesh) -> &Mesh {
        match mesh.rollout() {
            Some(rollout) if self.in_rollout => rollout.mesh(),
            _ => mesh,
        }
    }

    /// The same, to be said in words that they know.
    pub(crate) fn mesh_at_level(self, mesh: &Mesh) -> Cow<'_, Mesh> {
        let mesh = self.mesh(mesh);
        match self.older_level {
            Some(level) => Cow::Owned(mesh.at_level(level)),
            None => Cow::Borrowed(mesh),
        }
    }
}

/// What of a client decides on what it is served in place of what is everybody's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientContext<'a> {
    /// Whose routes hold for it.
    pub(crate) namespace: &'a str,
    /// Where it is (`translate/nearness`); empty where that is unknown.
    pub(crate) locality: &'a str,
}

/// What is one client's own and nobody else's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientIdentity {
    /// How the mesh is told to it.
    pub(crate) dialect: Dialect,
    /// The highest feature level whose messages it reads; `None`: it takes whatever the mesh's level says.
    pub(crate) max_level: Option<u32>,
    /// Whether it takes a listener with an access log. An Envoy of before 1.40 refuses the whole of it, and gets `envoy::unlogged`.
    pub(crate) supports_access_log: bool,
    /// The workload that the client says it is, checked against its certificate.
    pub(crate) workload: Name,
    /// The SPIFFE id that it proved.
    pub(crate) identity: String,
    /// SHA-256 of the certificate that it proved it with.
    pub(crate) certificate: [u8; 32],
}

impl ClientIdentity {
    /// The scope that the client is in.
    pub(crate) fn scope(&self, mesh: &Mesh) -> Scope {
        let includes_client = |rollout: &Rollout| rollout.includes(&self.workload);
        Scope {
            dialect: self.dialect,
            in_rollout: mesh.rollout().is_some_and(includes_client),
            older_level: self.older_level(mesh),
        }
    }

    /// The feature level in whose words the client is told everything, where the mesh's is a later one.
    pub(crate) fn older_level(&self, mesh: &Mesh) -> Option<u32> {
        self.max_level.filter(|level| *level < mesh.level())
    }
}
