//! The mesh as one immutable value, and the commands that change it.
//!
//! Pure and deterministic: the same log gives the same bytes on every controller. What needs a clock, randomness or a
//! signature carries it in the command. Absent: IO, Raft, xDS, Kubernetes, the text that people write.
//!
//! [`State`] is all that the log agrees on. Its [`Mesh`] part is configuration and moves the *mesh index*; tokens,
//! issuance records, sealed secrets, members and the memory of answered writes stand beside it and do not.

pub mod response;
pub mod apply;
pub mod attachment;
pub mod codec;
pub mod command;
pub mod endpoint;
pub mod exposure;
pub mod instance;
pub mod issuance;
pub mod kinds;
pub mod limits;
pub mod mesh;
pub mod name;
pub mod k8s_sync;
pub mod pod;
pub mod references;
pub mod revocation;
pub mod rollout;
pub mod slices;
pub mod snapshot;
pub mod state;
pub mod token;
pub mod trust;
pub mod vip;

use xds_api::node::LEVEL;

pub use codec::DecodeError;
pub use command::{Command, Proposal};
pub use endpoint::ServiceEndpoint;
pub use instance::{EnvoyListeners, Health, Instance, InstancePort, MeshMode, Protocol};
pub use issuance::IssuanceRecord;
pub use k8s_sync::{K8sSource, ManagedBy, Observe, ObservedObject};
pub use kinds::{AnyObject, Kind};
pub use mesh::{InstanceEntry, Mesh, MeshChange, ObjectEntry, ObjectTable};
pub use name::{Name, ObjectKey};
pub use response::{
    ApplyResult, ObjectOutcome, ObjectProblem, Rejection, RejectionCode, WriteOutcome,
};
pub use revocation::{Revocation, Revocations};
pub use rollout::Rollout;
pub use state::{Member, State};
pub use token::{InvalidToken, TokenPurpose, TokenRecord};
pub use trust::{Issuer, Root, RootPhase, SealedSecret};

/// The feature level of an empty state, and of clients that report none.
pub const FIRST_LEVEL: u32 = 1;
/// The lowest and the highest feature level that this binary implements. Sidecars may be far behind: as long as a level is in it, translation has its words.
///
/// What is new in what controllers agree on comes with a level, too: a command, a field or a value, in objects as well, and whatever `apply` decides otherwise than
/// before. Until the mesh is at that level, nothing of it is proposed: controllers of the version before would agree on something else. [`kinds::levels`]
/// has the table that sees to it for fields and kinds of objects.
pub const LEVELS: std::ops::RangeInclusive<u32> = 1..=LEVEL;

/// The feature level from which the mesh follows kube-proxy in which endpoints a Kubernetes Service
/// has, and at which addresses it is reached.
pub const KUBE_PROXY_LEVEL: u32 = 2;

#[cfg(test)]
pub(crate) mod tests;
