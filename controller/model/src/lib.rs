//! The replicated state machine: the mesh as one immutable value, and the commands that change it.
//!
//! Pure and deterministic: the same log yields the same bytes on every controller. Times, random
//! values and signatures are carried in the commands. `manifest` parses and validates the objects
//! that users write. This crate has no IO, so the CLI can link it.
//!
//! [`State`] is the whole committed state. Its [`Mesh`] is the configuration, and changing it
//! advances the *mesh index*. Tokens, issuance records, sealed secrets, members and the cached
//! responses to writes do not.

pub mod heap;
pub(crate) mod response;
pub(crate) mod apply;
pub mod attachment;
pub mod policies;
pub mod change_log;
pub mod codec;
pub mod command;
pub mod services;
pub mod gateway;
pub mod security;
pub mod mesh;
mod multimap;
pub mod k8s_sync;
pub mod peering;
pub mod references;
pub mod rollout;
pub(crate) mod snapshot;
pub(crate) mod state;
pub mod upgrade;

use xds_api::node::LEVEL;

pub use codec::DecodeError;
pub use command::{Command, Proposal};
pub use controller_resources::{
    AnyObject, Kind, Name, ObjectKey, in_namespace, kinds, limits, manifest,
};
pub use k8s_sync::{K8sSource, ManagedBy, Observe, ObservedObject, PodCheckpoint};
pub(crate) use mesh::ObjectTable;
pub use mesh::{Affected, InstanceEntry, Mesh, MeshChange, ObjectEntry};
pub use policies::index::specs;
pub use response::{ApplyResult, ObjectOutcome, Rejection, RejectionCode};
pub(crate) use response::{ObjectProblem, WriteOutcome};
pub use rollout::Rollout;
pub use security::host_record::{HostKey, HostRecord};
pub use security::issuance::IssuanceRecord;
pub use security::revocation::Revocation;
pub(crate) use security::revocation::Revocations;
pub use security::root_request::{RootRequest, SetRootRequest};
pub use security::token::{InvalidToken, TokenPurpose, TokenRecord};
pub use security::trust::{Issuer, Root, RootPhase, Rotations, SealedSecret};
pub use services::absence::{Maintenance, Silence};
pub use services::endpoint::ServiceEndpoint;
pub use services::instance::{
    EnvoyListeners, Health, HostPort, Instance, InstancePort, MeshMode, Owner, Protocol,
};
pub use services::labels::Labels;
pub use snapshot::records::{BackupRecords, remove_archived_records};
pub use state::{Member, State};

/// The feature level of an empty state.
pub const FIRST_LEVEL: u32 = 1;
/// The feature levels whose logs and snapshots this binary reads. It serves only those from
/// [`xds_api::node::OLDEST_SERVED_LEVEL`].
///
/// Every change to the replicated state needs a new level: a command, a field or a value, also
/// within objects, or different behaviour of `apply`. None of it is proposed until the mesh reaches
/// that level, because older controllers would diverge. [`kinds::feature_levels`] enforces this for
/// the fields and kinds of objects.
pub const LEVELS: std::ops::RangeInclusive<u32> = FIRST_LEVEL..=LEVEL;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
