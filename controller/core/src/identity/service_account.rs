//! The interface through which the CA verifies a service account token. `k8s::auth::token_review`
//! implements it with the Kubernetes TokenReview API.

use std::fmt;

use futures_util::future::BoxFuture;

/// The required token audience, so that tokens meant for other services are rejected.
pub const AUDIENCE: &str = "maille";

/// The pod identity that a token proves.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ServiceAccount {
    pub namespace: String,
    /// Name of the service account.
    pub name: String,
    /// Name of the pod.
    pub pod: String,
    /// UID of the pod, which distinguishes it from earlier pods of the same name.
    pub uid: String,
}

/// Why a service account token was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenReviewError {
    #[error("this mesh is not connected to Kubernetes; use a join token")]
    NoKubernetes,
    #[error("the service account token was rejected: {0}")]
    Rejected(String),
    /// The token is valid, but not for the claimed identity.
    #[error("the service account token belongs to {proved}, not {claimed}")]
    IdentityMismatch { proved: String, claimed: String },
    /// The namespace is for hosts, whose identities come from join tokens.
    #[error("namespace `{0}` is not managed by Kubernetes; use a join token")]
    UnmanagedNamespace(String),
    /// The issuer is unavailable.
    #[error("cannot verify the service account token: {0}")]
    Unavailable(String),
}

/// Verifier of service account tokens.
pub trait TokenReviewer: fmt::Debug + Send + Sync + 'static {
    /// Returns the owner of a token, which must be for [`AUDIENCE`] and bound to an existing pod.
    fn review(&self, token: String)
    -> BoxFuture<'static, Result<ServiceAccount, TokenReviewError>>;
}
