//! Kubernetes integration. The leader lists and watches the cluster, and proposes the differences
//! from the committed state.
//!
//! - `translate` (pure) converts built-in objects; `topology` (pure) resolves topology-aware
//!   routing.
//! - `resource_index` (pure) indexes custom resources. `routes` reads Gateway API routes, as
//!   `reference_grant` permit, in the API version that `versions` (pure) selects.
//! - `pending` (pure) diffs observed objects against the committed state.
//! - `watch` lists and watches; `etcd_restore` detects an etcd restore; `timeout` adds request
//!   timeouts.
//! - `sync` runs this sync loop, on the leader only.
//! - `token_review` reviews tokens, and `access_review` checks a user's RBAC permissions.
//! - `cache` caches small kinds on every controller.
//! - `reconcile` reconciles the objects that the leader maintains; `secrets` stores the cluster's
//!   secrets; `replicas` reads the desired number of controllers.
//! - `status` (pure) computes the status of an object, and `writer` writes it.
//!
//! Only a complete list or a delete event removes an object, and a mass deletion needs a second
//! list to confirm it. An unreachable or failing API server only pauses updates. Certificates
//! (`identity`) and sidecar injection (`admission`) are elsewhere.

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
pub use kube::Client;
pub use reconcile::{ROOTS_CONFIG_MAP, start_reconcilers};
pub use replicas::{ControllerStatefulSet, DesiredReplicas};
pub use resource_policy::{ResourcePolicies, ResourcePolicy};
pub use secrets::{EnsureSecretsError, ensure_secrets};
pub use sync::{K8sSyncMetrics, K8sSyncer};
pub use token_review::K8sTokenReviewer;
pub use validate::{ValidationResult, validate};
pub use writer::AckSource;
