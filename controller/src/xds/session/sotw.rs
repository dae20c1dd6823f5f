//! Session support for variants that the native proxy does not use: state-of-the-world (SotW) and
//! single-type streams.

use xds_api::conversation::Form;
use xds_api::envoy::service::discovery::v3::DiscoveryRequest;

use super::{
    ClientView, Refusal, ResourceCache, Response, Server, Session, SubscribedView, Verdict,
};

impl Session {
    /// Sets the protocol variant, before the first request. With `names_only`, an empty name list
    /// is not a wildcard.
    pub(crate) fn with_variant(mut self, variant: Form, names_only: bool) -> Self {
        let server = match variant {
            Form::Delta => Server::new(),
            Form::StateOfTheWorld => Server::of_the_world(),
        };
        self.server = if names_only {
            server.names_only()
        } else {
            server
        };
        self
    }

    /// Handles a state-of-the-world request.
    pub(crate) fn request_sotw(
        &mut self,
        cache: &ResourceCache,
        request: DiscoveryRequest,
    ) -> Result<Option<Verdict>, Refusal> {
        let request = self.server.differences(request);
        self.request(cache, request)
    }

    /// Returns the next response on a single-type stream. It never waits for parent resources,
    /// because those are requested on other streams.
    pub(crate) fn next_single_type(&mut self, cache: &ResourceCache) -> Option<Response> {
        let client_view = ClientView::new(cache, &self.published, &self.client);
        let view = SubscribedView {
            view: client_view,
            graph: &self.graph,
            listeners_open: true,
            old_routes: false,
        };
        let response = self.server.next(&view);
        self.track_progress(response.as_ref());
        response
    }
}
