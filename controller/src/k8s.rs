//! Kubernetes as a source of the mesh: the controller that leads lists and watches, and proposes the differences from what is agreed on.
//!
//! `translate` (pure) turns Kubernetes' own objects into ours; `topology` (pure) decides what a service leaves to the cluster; `catalogue` (pure) holds those
//! that the mesh's own language describes, of which `routes` reads Gateway API's by what `grants` permit, in the version that `versions` (pure) chooses;
//! `book` (pure) compares what was seen with the agreed state and makes observations of it; `watch` is the conversation with the API server, and `storage`
//! notices that its storage was restored; `observer` lets the controller that leads do all this, and nobody else.
//!
//! Nothing is deleted but by a complete list or by the API server's own word, and not much at once without a second list that agrees. An API server
//! that is away, or refuses, stops changes and nothing else. `accounts` asks it whose a token
//! is, and `rules` what its rules permit a person; `bounded` gives up a call that nobody answers; `known` is what there is of small kinds, at every controller; `upkeep` is what the leader keeps there, `secrets` what the cluster has of its own,
//! `replicas` how many controllers it wants.
//! `status` (pure) says what the status of an object shall be, and `reporter` writes it. Absent: who may have which certificate (`identity`), what a pod
//! with a sidecar looks like (`admission`).

mod token_review;
mod pending;
mod timeout;
mod resource_index;
mod client;
mod exposure;
mod reference_grant;
mod cache;
mod sync;
mod replicas;
mod writer;
mod resource_policy;
mod routes;
mod access_review;
mod secrets;
mod endpoint_slices;
mod status;
mod etcd_restore;
#[cfg(test)]
pub(crate) mod stub;
mod topology;
mod translate;
mod reconcile;
mod validate;
mod versions;
mod watch;

pub use access_review::AccessReviewer;
pub use cache::NamespaceCache;
pub use client::{K8sClientError, connect};
pub use reconcile::{ROOTS_CONFIG_MAP, start_reconcilers};
pub use replicas::{ControllerStatefulSet, DesiredReplicas};
pub use resource_policy::{ResourcePolicies, ResourcePolicy};
pub use secrets::{EnsureSecretsError, ensure_secrets};
pub use sync::{K8sSyncMetrics, K8sSyncer};
pub use token_review::K8sTokenReviewer;
pub use validate::{ValidationResult, validate};
pub use writer::AckSource;
