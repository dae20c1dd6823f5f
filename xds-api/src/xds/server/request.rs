//! Discovery request limits, validation and outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;

use thiserror::Error;

use crate::envoy::service::discovery::v3::ResourceLocator;
use crate::xds::type_url::TypeUrl;

/// The subscription limit per stream, over all types. The native proxy has at most 2,048 listeners;
/// the rest is headroom for clients that name every resource. Implicitly subscribed resources do
/// not count, because the mesh bounds them.
pub(super) const MAX_NAMES: usize = 100_000;

/// The limit on names per type that wait for a response. It allows one full subscribe and
/// unsubscribe cycle, so only a client that repeats this without ACKing reaches it. The initial
/// resource versions of a new stream count too.
pub(super) const MAX_PENDING: usize = 2 * MAX_NAMES;

/// The longest resource name. Maille's names consist of two DNS names and a port.
const MAX_NAME_BYTES: usize = 1024;

/// A client's ACK or NACK of a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AckResult {
    /// ACK.
    Accepted,
    /// NACK. The client may still have applied part of the response. Nothing is resent until it
    /// changes.
    Rejected(String),
}

/// The effect of a discovery request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The resource type. `None` for an unsupported type, which is ignored without an error.
    pub kind: Option<TypeUrl>,
    /// Names newly subscribed to.
    pub subscribed: Vec<Arc<str>>,
    /// Names unsubscribed from.
    pub unsubscribed: Vec<Arc<str>>,
    /// The ACK or NACK of the response in flight, if any.
    pub verdict: Option<AckResult>,
}

impl Request {
    /// Returns the outcome for an unsupported type.
    pub(super) fn unknown() -> Self {
        Self {
            kind: None,
            subscribed: vec![],
            unsubscribed: vec![],
            verdict: None,
        }
    }
}

/// An invalid request, which closes the stream with INVALID_ARGUMENT.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RequestError {
    /// An aggregated stream has no implied type.
    #[error("the request has no type_url: every request on an aggregated stream needs one")]
    NoType,
    /// The first request must identify the client.
    #[error("the stream's first request has no node")]
    NoNode,
    /// The subscription limit is exceeded.
    #[error("a stream may subscribe to at most {MAX_NAMES} names: unsubscribe from some first")]
    TooManyNames,
    /// The request has too many initial resource versions.
    #[error(
        "the request has more than {MAX_PENDING} initial_resource_versions: omit them to receive all resources again"
    )]
    TooManyHeld,
    /// The client changes its subscription faster than it acknowledges responses.
    #[error(
        "more than {MAX_PENDING} resource names are waiting for a response: acknowledge the earlier responses first"
    )]
    TooManyWaiting,
    /// A resource name is too long.
    #[error(
        "a resource name may have at most {MAX_NAME_BYTES} bytes, but one in the request has {0}"
    )]
    LongName(usize),
}

/// Returns whether a locator is only a name. No supported type uses dynamic parameters.
pub(crate) fn is_plain(locator: &ResourceLocator) -> bool {
    locator.dynamic_parameters.is_empty()
}

/// Validates and deduplicates the names and locators of a request.
pub(super) fn collect_names(
    names: Vec<String>,
    locators: Vec<ResourceLocator>,
) -> Result<BTreeSet<Arc<str>>, RequestError> {
    let plain = locators
        .into_iter()
        .filter(is_plain)
        .map(|locator| locator.name);
    let merged = names.into_iter().chain(plain);
    merged
        .map(|name| {
            if name.len() > MAX_NAME_BYTES {
                Err(RequestError::LongName(name.len()))
            } else {
                Ok(name.into())
            }
        })
        .collect()
}
