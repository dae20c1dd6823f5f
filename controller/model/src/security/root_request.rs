//! The pending request for the next root, which waits for an external CA's signature.

use std::sync::Arc;

use crate::{ApplyResult, Rejection, RejectionCode, SealedSecret, State};

/// The key of a future root, and the progress of its signing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RootRequest {
    /// The start of the public key's SHA-256, in hex.
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub key: SealedSecret,
    /// In Unix seconds.
    #[prost(int64, tag = "3")]
    pub created_at: i64,
    /// Why the last attempt yielded no root. Empty before the first one.
    #[prost(string, tag = "4")]
    pub failure: String,
}

/// Creates, updates or removes the pending request.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SetRootRequest {
    /// Precondition on the pending request's ID. Empty requires that there is none.
    #[prost(string, tag = "1")]
    pub expected_id: String,
    #[prost(message, optional, tag = "2")]
    pub request: Option<RootRequest>,
}

impl State {
    /// Returns the request that waits for an external CA, if there is one.
    pub fn root_request(&self) -> Option<&RootRequest> {
        self.root_request.as_deref()
    }

    pub(crate) fn set_root_request(
        &mut self,
        command: &SetRootRequest,
    ) -> Result<ApplyResult, Rejection> {
        if command.expected_id != self.root_request().map_or("", |request| &request.id) {
            let message = "the request for the next root CA has just changed; try again";
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        self.root_request = command.request.clone().map(Arc::new);
        Ok(ApplyResult::default())
    }
}
