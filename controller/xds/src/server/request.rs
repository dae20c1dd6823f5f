//! Decodes discovery requests in the protocol variant of the stream's method.

use prost::Message;
use tonic::Status;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DiscoveryRequest};
use xds_api::server::XdsVariant;
use xds_api::services::Service;

/// A delta or state-of-the-world request.
#[derive(Debug)]
pub(super) enum XdsRequest {
    Delta(DeltaDiscoveryRequest),
    Sotw(DiscoveryRequest),
}

impl XdsRequest {
    pub(super) fn decode(variant: XdsVariant, bytes: &[u8]) -> Result<Self, Status> {
        let decoded = match variant {
            XdsVariant::Delta => DeltaDiscoveryRequest::decode(bytes).map(Self::Delta),
            XdsVariant::StateOfTheWorld => DiscoveryRequest::decode(bytes).map(Self::Sotw),
        };
        decoded.map_err(|error| {
            Status::invalid_argument(format!("invalid discovery request: {error}"))
        })
    }

    pub(super) fn node(&self) -> Option<&Node> {
        match self {
            Self::Delta(request) => request.node.as_ref(),
            Self::Sotw(request) => request.node.as_ref(),
        }
    }

    pub(super) fn type_url(&self) -> &str {
        match self {
            Self::Delta(request) => &request.type_url,
            Self::Sotw(request) => &request.type_url,
        }
    }

    /// Returns whether the client has resources from an earlier stream.
    pub(super) fn has_prior_state(&self) -> bool {
        match self {
            Self::Delta(request) => !request.initial_resource_versions.is_empty(),
            Self::Sotw(request) => !request.version_info.is_empty(),
        }
    }

    /// Returns the number of resource names in the request.
    pub(super) fn name_count(&self) -> usize {
        match self {
            Self::Delta(request) => {
                request.resource_names_subscribe.len()
                    + request.resource_names_unsubscribe.len()
                    + request.initial_resource_versions.len()
            }
            Self::Sotw(request) => request.resource_names.len(),
        }
    }

    /// Fills in the type URL that a single-type service implies, and rejects any other.
    pub(super) fn fill_type_url(&mut self, service: &Service) -> Result<(), Status> {
        let Some(kind) = service.kind else {
            return Ok(());
        };
        let url = match self {
            Self::Delta(request) => &mut request.type_url,
            Self::Sotw(request) => &mut request.type_url,
        };
        if url.is_empty() {
            kind.as_str().clone_into(url);
        }
        if url == kind.as_str() {
            return Ok(());
        }
        Err(Status::invalid_argument(format!(
            "{} serves only {kind}; request {url:?} on an aggregated (ADS) stream",
            service.name
        )))
    }
}
