//! The xDS protocol variants. A stream's variant is fixed by the gRPC method that opened it.

use crate::xds::type_url::TypeUrl;

/// The xDS protocol variant of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum XdsVariant {
    /// Requests and responses carry only changes.
    #[default]
    Delta,
    /// Every request lists the complete subscription.
    StateOfTheWorld,
}

impl XdsVariant {
    /// Returns whether a response must contain all of the client's resources, because the client
    /// deletes those omitted. For other types, only changed resources are required.
    pub(super) fn requires_full_state(self, kind: TypeUrl) -> bool {
        self == Self::StateOfTheWorld && matches!(kind, TypeUrl::Cluster | TypeUrl::Listener)
    }
}
