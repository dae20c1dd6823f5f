//! Confines the controllers of peered meshes to the peering service. They pass the xDS port's TLS,
//! and the other services take any verified client for a member of this mesh.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use tonic::{Status, body::Body};
use tower_service::Service;
use xds_api::maille::v1::peering_link_server::SERVICE_NAME;

use controller_core::identity::controller_identity;
use controller_core::security::tls::Caller;

/// A service that rejects the other RPCs of foreign controllers.
#[derive(Debug, Clone)]
pub(crate) struct ForeignGuard<S> {
    trust_domain: Arc<str>,
    service: S,
}

impl<S> ForeignGuard<S> {
    pub(crate) fn new(trust_domain: &str, service: S) -> Self {
        Self {
            trust_domain: trust_domain.into(),
            service,
        }
    }
}

/// Returns the trust domain of a controller's SPIFFE ID.
pub(super) fn controller_domain(identity: &str) -> Option<&str> {
    let domain = identity.split('/').nth(2)?;
    (identity == controller_identity(domain)).then_some(domain)
}

impl<S> Service<http::Request<Body>> for ForeignGuard<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = Either<S::Future, Ready<Result<S::Response, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let caller = request.extensions().get::<Caller>();
        let domain = caller
            .and_then(Caller::spiffe_id)
            .and_then(controller_domain);
        let is_foreign = domain.is_some_and(|domain| *domain != *self.trust_domain);
        if is_foreign && request.uri().path().split('/').nth(1) != Some(SERVICE_NAME) {
            let denied =
                Status::permission_denied("a peered mesh may use only the peering service");
            return Either::Right(ready(Ok(denied.into_http())));
        }
        Either::Left(self.service.call(request))
    }
}
