//! xDS as a plain HTTP service, so that response bodies can share bytes. It wraps the port's other
//! services rather than joining their router: tonic's routes box each body three times, and every
//! update to every client would pass through those boxes.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower_service::Service;
use xds_api::services;

use super::XdsShared;
use super::open::open;

/// Serves xDS, and passes other requests to the port's remaining services. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DiscoveryService {
    pub(super) shared: Arc<XdsShared>,
    pub(super) fallback: Routes,
}

impl Service<http::Request<Body>> for DiscoveryService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.fallback, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        let found = services::Service::find(path);
        if found.is_none() && !services::Service::is_xds_path(path) {
            return Box::pin(self.fallback.call(request));
        }
        let shared = self.shared.clone();
        Box::pin(async move {
            let response = match found {
                Some((service, variant)) => open(shared, service, variant, request).await,
                None => Err(Status::unimplemented(format!(
                    "{} is not implemented; use the streaming methods",
                    request.uri().path()
                ))),
            };
            Ok(response.unwrap_or_else(Status::into_http))
        })
    }
}
