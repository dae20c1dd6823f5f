//! The replicated state machine: the mesh as one immutable value, and the commands that change it.
//!
//! Pure and deterministic: the same log yields the same bytes on every controller. Times, random
//! values and signatures are carried in the commands. IO, Raft, xDS, Kubernetes and manifest
//! parsing are elsewhere.
//!
//! [`State`] is the whole committed state. Its [`Mesh`] is the configuration, and changing it
//! advances the *mesh index*. Tokens, issuance records, sealed secrets, members and the cached
//! responses to writes do not.

pub(crate) mod response;
pub(crate) mod apply;
pub(crate) mod attachment;
pub(crate) mod policies;
pub(crate) mod change_log;
pub(crate) mod codec;
pub(crate) mod command;
pub(crate) mod services;
pub(crate) mod gateway;
pub(crate) mod security;
pub(crate) mod kinds;
pub(crate) mod limits;
pub(crate) mod mesh;
mod multimap;
pub(crate) mod name;
pub(crate) mod k8s_sync;
pub(crate) mod peering;
pub(crate) mod references;
pub(crate) mod rollout;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod upgrade;

use xds_api::node::LEVEL;

pub(crate) use codec::DecodeError;
pub(crate) use command::{Command, Proposal};
pub(crate) use k8s_sync::{K8sSource, ManagedBy, Observe, ObservedObject};
pub(crate) use kinds::{AnyObject, Kind};
pub(crate) use mesh::{InstanceEntry, Mesh, MeshChange, ObjectEntry, ObjectTable};
pub(crate) use name::{Name, ObjectKey, in_namespace};
pub(crate) use response::{
    ApplyResult, ObjectOutcome, ObjectProblem, Rejection, RejectionCode, WriteOutcome,
};
pub(crate) use rollout::Rollout;
pub(crate) use security::issuance::IssuanceRecord;
pub(crate) use security::revocation::{Revocation, Revocations};
pub(crate) use security::root_request::{EXTERNAL_CA_LEVEL, RootRequest, SetRootRequest};
pub(crate) use security::token::{InvalidToken, TokenPurpose, TokenRecord};
pub(crate) use security::trust::{Issuer, Root, RootPhase, SealedSecret};
pub(crate) use services::endpoint::ServiceEndpoint;
pub(crate) use services::instance::{
    EnvoyListeners, Health, Instance, InstancePort, MeshMode, Owner, Protocol,
};
pub(crate) use state::{Member, State};

/// The feature level of an empty state, and of clients that report none.
pub(crate) const FIRST_LEVEL: u32 = 1;
/// The range of feature levels that this binary implements. Proxies may be much older, so
/// translation supports every level in the range.
///
/// Every change to the replicated state needs a new level: a command, a field or a value, also
/// within objects, or different behaviour of `apply`. None of it is proposed until the mesh reaches
/// that level, because older controllers would diverge. [`kinds::feature_levels`] enforces this for
/// the fields and kinds of objects.
pub(crate) const LEVELS: std::ops::RangeInclusive<u32> = 1..=LEVEL;

/// The feature level from which the mesh follows kube-proxy in which endpoints a Kubernetes Service
/// has, and at which addresses it is reached.
pub(crate) const KUBE_PROXY_LEVEL: u32 = 2;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
