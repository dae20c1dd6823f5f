//! Staged rollout: a change that only a share of the clients see, its progress, and the resulting
//! mesh.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};

use super::{AnyObject, DecodeError, Kind, Mesh, Name, ObjectKey, codec::check_enum, command};

/// A change that is being rolled out. At most one is in progress.
#[derive(Clone, Debug, PartialEq)]
pub struct Rollout {
    pub(super) row: RolloutRow,
    /// The objects to put. Parsed once, because the mesh is rebuilt on every change of the base.
    puts: Vec<(AnyObject, Arc<str>)>,
    author: Arc<str>,
    pub(super) mesh: Mesh,
}

/// The persistent part of a rollout, from which the rest is derived.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RolloutRow {
    /// The mesh index at which it started.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    /// Chosen at random by the proposer, so that each rollout starts with different clients.
    #[prost(uint64, tag = "2")]
    pub(super) salt: u64,
    /// Clients whose bucket is at most this see the change.
    #[prost(uint32, tag = "3")]
    pub(super) max_bucket: u32,
    /// The same as a percentage of the affected clients, for display.
    #[prost(uint32, tag = "4")]
    pub(super) percent: u32,
    #[prost(string, tag = "5")]
    pub(super) author: String,
    #[prost(message, required, tag = "6")]
    pub(super) write: command::WriteObjects,
}

impl Rollout {
    /// Builds a rollout over `base`. `apply` has checked their consistency, and a snapshot contains
    /// only applied state.
    pub(super) fn new(row: RolloutRow, base: &Mesh) -> Result<Self, DecodeError> {
        let mut puts = Vec::new();
        for put in &row.write.puts {
            check_enum::<Kind>(put.key.kind, "kind")?;
            let object = AnyObject::from_json(put.key.kind(), &put.json);
            let object = object.map_err(|error| DecodeError::malformed("an object", error))?;
            puts.push((object, put.json.as_str().into()));
        }
        for delete in &row.write.deletes {
            check_enum::<Kind>(delete.key.kind, "kind")?;
        }
        let mut rollout = Self {
            author: row.author.as_str().into(),
            row,
            puts,
            mesh: Mesh::default(),
        };
        rollout.rebase(base);
        Ok(rollout)
    }

    /// Rebuilds the rollout's mesh on a new base.
    pub(super) fn rebase(&mut self, base: &Mesh) {
        let mut mesh = base.clone();
        mesh.rollout = None;
        for (object, json) in &self.puts {
            mesh.put(object.clone(), json, self.row.id, &self.author);
        }
        for delete in &self.row.write.deletes {
            mesh.remove(&delete.key);
        }
        self.mesh = mesh;
    }

    /// Returns the id: the mesh index at which the rollout started.
    pub const fn id(&self) -> u64 {
        self.row.id
    }

    /// Returns the salt for hashing clients into buckets.
    pub const fn salt(&self) -> u64 {
        self.row.salt
    }

    /// Returns the last bucket that sees the change.
    pub const fn max_bucket(&self) -> u32 {
        self.row.max_bucket
    }

    /// Returns the percentage of affected clients at the start of this stage.
    pub const fn percent(&self) -> u32 {
        self.row.percent
    }

    /// Returns the user who started the rollout.
    pub fn author(&self) -> &str {
        &self.author
    }

    /// Returns the mesh as the included clients see it.
    pub const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Whether a client sees the change.
    pub fn includes(&self, client: &Name) -> bool {
        bucket(self.row.salt, client) <= self.row.max_bucket
    }

    /// Returns the keys of the objects that it puts or deletes.
    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        let puts = self.row.write.puts.iter().map(|put| &put.key);
        puts.chain(self.row.write.deletes.iter().map(|delete| &delete.key))
    }
}

/// Returns a client's position in the rollout order: the first four bytes of SHA-256(salt, name).
pub fn bucket(salt: u64, client: &Name) -> u32 {
    let text = format!("{salt:016x}{client}");
    let hash = digest(&SHA256, text.as_bytes());
    let first = hash.as_ref().first_chunk();
    u32::from_be_bytes(*first.expect("SHA-256 is 32 bytes long by definition"))
}
