//! What the client was sent, and what it said to it.

use std::sync::Arc;

use xds_api::conversation::Stand;
use xds_api::delta::View;
use xds_api::envoy::config::core::v3::Node;
use xds_api::resource::Resource;

use super::{ClientView, ResourceCache, Session, SubscribedView};

impl Session {
    /// Who the client says it is; `None` before its first request.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.server.node()
    }

    /// Where everything stands that the client holds or has asked for by name.
    pub(crate) fn resource_states(&self) -> Vec<Stand> {
        self.server.stands()
    }

    /// The resource in the version that the client was sent. `None` where the mesh has moved on since: old versions are not kept.
    pub(crate) fn sent_resource(
        &self,
        cache: &ResourceCache,
        state: &Stand,
    ) -> Option<Arc<Resource>> {
        let view = SubscribedView {
            view: ClientView::new(cache, &self.published, &self.client),
            graph: &self.graph,
            listeners_open: true,
            old_routes: false,
        };
        let (kind, name) = (state.kind, &*state.name);
        let found = view
            .get(kind, name)
            .or_else(|| view.placeholder(kind, name));
        found.filter(|resource| Some(resource.version()) == state.version)
    }
}
