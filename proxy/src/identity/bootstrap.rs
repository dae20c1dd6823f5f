//! How the first certificate is got: by a join token, once, or by whichever is there when one is needed; a pod's by what Kubernetes has
//! mounted.

use super::pod::PodIdentity;
use super::renewal::IdentityError;
use xds_api::join_token::JoinToken;

/// Where a join token is found each time that one is needed.
pub trait TokenSource: Send + Sync + std::fmt::Debug {
    /// The token that is there now.
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn std::error::Error + Send + Sync>>;
}

/// How the first certificate is got.
#[derive(Debug)]
pub enum JoinMethod {
    /// By this token. Where it is of no use there is no use in going on: the process ends.
    Token(Option<JoinToken>),
    /// By the token that is there, now or later: others serve on, whatever becomes of this workload.
    Source(Box<dyn TokenSource>),
    /// As a Kubernetes pod, without a join token.
    Pod(PodIdentity),
}

impl JoinMethod {
    /// Whether a token may come later.
    pub(super) fn can_retry(&self) -> bool {
        matches!(self, Self::Source(_))
    }

    /// The token that is there now.
    pub(super) fn token(&self) -> Result<Option<JoinToken>, IdentityError> {
        match self {
            Self::Token(token) => Ok(token.clone()),
            Self::Pod(_) => Ok(None),
            Self::Source(source) => {
                let result = source.read();
                result.map_err(|error| IdentityError::TokenUnreadable(error.to_string()))
            }
        }
    }
}
