//! Who stands behind a service account's token: asked of whoever issued it.

use std::fmt;

use futures_util::future::BoxFuture;

/// The audience that a token must be for: one that was given to another service must not be good here.
pub const AUDIENCE: &str = "maille";

/// A pod, as the issuer of its token vouches for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAccount {
    /// Its namespace.
    pub namespace: String,
    /// Its service account.
    pub name: String,
    /// Its own name.
    pub pod: String,
    /// What tells it from others that have had its name.
    pub uid: String,
}

/// A token proves nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenReviewError {
    /// No Kubernetes belongs to this mesh.
    #[error("this mesh is not connected to Kubernetes; use a join token")]
    NoKubernetes,
    /// It is not good.
    #[error("the service account token was rejected: {0}")]
    Rejected(String),
    /// It is good, and of somebody who may not use it so.
    #[error("the service account token belongs to {proved}, not {claimed}")]
    IdentityMismatch {
        /// Whom it proves.
        proved: String,
        /// Whom the caller says that it is.
        claimed: String,
    },
    /// Its namespace is one of hosts: who is whom there is said by join tokens.
    #[error("namespace `{0}` is not managed by Kubernetes; use a join token")]
    UnmanagedNamespace(String),
    /// The issuer does not answer.
    #[error("cannot verify the service account token: {0}")]
    Unavailable(String),
}

/// Who knows service accounts' tokens.
pub trait TokenReviewer: fmt::Debug + Send + Sync + 'static {
    /// Whose a token is. It must be for [`AUDIENCE`] and bound to a pod that is there.
    fn review(&self, token: String)
    -> BoxFuture<'static, Result<ServiceAccount, TokenReviewError>>;
}
