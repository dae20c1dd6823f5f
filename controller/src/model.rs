//! The replicated state machine: the mesh as one immutable value, and the commands that change it.
//!
//! Pure and deterministic: the same log yields the same bytes on every controller. Times, random
//! values and signatures are carried in the commands. IO, Raft, xDS, Kubernetes and manifest
//! parsing are elsewhere.
//!
//! [`State`] is the whole committed state. Its [`Mesh`] is the configuration, and changing it
//! advances the *mesh index*. Tokens, issuance records, sealed secrets, members and the cached
//! responses to writes do not.

pub mod response;
pub mod apply;
pub mod attachment;
mod backend_tls;
pub mod change_log;
pub mod codec;
pub mod command;
pub mod egress;
pub mod endpoint;
pub mod exposure;
mod fault_expiry;
pub mod gateway;
pub mod instance;
pub mod issuance;
pub mod key_sets;
pub mod kinds;
pub mod limits;
pub mod mesh;
mod multimap;
pub mod name;
pub mod k8s_sync;
pub mod pod;
pub mod policy_attachment;
mod rate_limits;
pub mod references;
pub mod revocation;
pub mod rollout;
pub mod slices;
pub mod snapshot;
pub mod state;
pub mod token;
pub mod trust;
pub mod upgrade;
pub mod vip;

use xds_api::node::LEVEL;

pub use codec::DecodeError;
pub use command::{Command, Proposal};
pub use endpoint::ServiceEndpoint;
pub use instance::{EnvoyListeners, Health, Instance, InstancePort, MeshMode, Owner, Protocol};
pub use issuance::IssuanceRecord;
pub use k8s_sync::{K8sSource, ManagedBy, Observe, ObservedObject};
pub use kinds::{AnyObject, Kind};
pub use mesh::{InstanceEntry, Mesh, MeshChange, ObjectEntry, ObjectTable};
pub use name::{Name, ObjectKey, in_namespace};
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
/// The range of feature levels that this binary implements. Proxies may be much older, so
/// translation supports every level in the range.
///
/// Every change to the replicated state needs a new level: a command, a field or a value, also
/// within objects, or different behaviour of `apply`. None of it is proposed until the mesh reaches
/// that level, because older controllers would diverge. [`kinds::feature_levels`] enforces this for
/// the fields and kinds of objects.
pub const LEVELS: std::ops::RangeInclusive<u32> = 1..=LEVEL;

/// The feature level from which the mesh follows kube-proxy in which endpoints a Kubernetes Service
/// has, and at which addresses it is reached.
pub const KUBE_PROXY_LEVEL: u32 = 2;

#[cfg(test)]
pub(crate) mod tests;
