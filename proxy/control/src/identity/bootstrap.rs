//! Identity bootstrap: how a workload authenticates the request for its first certificate.

use super::pod::PodIdentity;
use super::renewal::IdentityError;
use xds_api::join_token::JoinToken;

/// A source of join tokens, which is read each time a token is needed.
pub trait TokenSource: Send + Sync + std::fmt::Debug {
    /// Returns the current token, if there is one.
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn std::error::Error + Send + Sync>>;
}

/// The way to obtain the first certificate.
#[derive(Debug)]
pub enum JoinMethod {
    /// With a fixed join token. The process exits if the token is unusable.
    Token(Option<JoinToken>),
    /// With a join token that may appear later. Other workloads keep running if this one fails.
    Source(Box<dyn TokenSource>),
    /// As a Kubernetes pod, without a join token.
    Pod(PodIdentity),
}

impl JoinMethod {
    /// Returns whether another token may appear later.
    pub(super) fn can_retry(&self) -> bool {
        matches!(self, Self::Source(_))
    }

    /// Returns the current token, if there is one.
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
