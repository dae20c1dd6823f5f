//! A session in the forms that the native proxy does not use: the state of the world, and a stream of one type alone.

use xds_api::conversation::Form;
use xds_api::envoy::service::discovery::v3::DiscoveryRequest;

use super::{
    ClientView, Refusal, ResourceCache, Response, Server, Session, SubscribedView, Verdict,
};

impl Session {
    /// Settles how the stream speaks, before its first request. `names_only`: its client never means everything by
    /// naming nothing.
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

    /// Takes a request that names all that is wanted.
    pub(crate) fn request_sotw(
        &mut self,
        cache: &ResourceCache,
        request: DiscoveryRequest,
    ) -> Result<Option<Verdict>, Refusal> {
        let request = self.server.differences(request);
        self.request(cache, request)
    }

    /// The next response that may go out now on a stream of one type: what its names would be reached from is asked for
    /// elsewhere, so nothing waits for it.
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
