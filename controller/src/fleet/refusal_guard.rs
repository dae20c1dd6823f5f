//! Closes the services of the xDS port to the hosts of another mesh, and to all clients of a mesh
//! that this version does not serve. Records refused streams.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, ready};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Code, Status};
use xds_api::maille::v1::refused_proxy::Reason;
use xds_api::mesh_version::AHEAD_PREFIX;

use controller_core::identity::{Authority, controller_identity};
use controller_core::security::pki::CertificateInfo;
use controller_core::security::tls::Caller;

/// The RPC with which every sidecar and agent subscribes.
const ADS_PATH: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";

/// The RPCs with which a controller joins.
const JOIN_PATHS: [&str; 2] = ["/maille.v1.Identity/Bundle", "/maille.v1.Identity/Secrets"];

/// The services of the xDS port.
#[derive(Debug, Clone)]
pub(crate) struct RefusalGuard<S> {
    authority: Authority,
    service: S,
}

impl<S> RefusalGuard<S> {
    pub(crate) fn new(authority: Authority, service: S) -> Self {
        Self { authority, service }
    }
}

impl<S> Service<http::Request<Body>> for RefusalGuard<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<S::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let authority = self.authority.clone();
        let states = authority.consensus().state();
        let state = states.borrow().clone();
        if let Err(unserved) = state.check_served()
            && !JOIN_PATHS.contains(&request.uri().path())
        {
            return refuse(unserved);
        }
        let leaf = request
            .extensions()
            .get::<Caller>()
            .and_then(|caller| caller.leaf.clone());
        let Some(leaf) = leaf.filter(|leaf| !is_controller(leaf)) else {
            return Box::pin(self.service.call(request));
        };
        if let Err(error) = authority.refusals().check_mesh(&state, &leaf) {
            return refuse(error);
        }
        let is_ads = request.uri().path() == ADS_PATH;
        let responding = self.service.call(request);
        Box::pin(async move {
            let response = responding.await?;
            if is_ads
                && let Some(status) = Status::from_header_map(response.headers())
                && let Some(reason) = lasting_reason(&status, &leaf)
            {
                let state = states.borrow().clone();
                authority
                    .refusals()
                    .record(&state, &leaf, reason, status.message());
            }
            Ok(response)
        })
    }
}

/// Responds with a code after which a proxy keeps its configuration, and tries other controllers.
fn refuse(reason: impl ToString) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
    let status = Status::unavailable(reason.to_string());
    Box::pin(ready(Ok(status.into_http())))
}

/// Returns whether the caller is a controller, which comes from a peered mesh.
fn is_controller(leaf: &CertificateInfo) -> bool {
    let identity = leaf.spiffe_id().unwrap_or_default();
    identity
        .split('/')
        .nth(2)
        .is_some_and(|domain| identity == controller_identity(domain))
}

/// Returns `None` for an error that passes without an operator.
fn lasting_reason(status: &Status, leaf: &CertificateInfo) -> Option<Reason> {
    match status.code() {
        Code::Unavailable if status.message().starts_with(AHEAD_PREFIX) => Some(Reason::Ahead),
        Code::FailedPrecondition => Some(Reason::Outdated),
        // A pod is denied for a moment while its name still belongs to its predecessor.
        Code::PermissionDenied if !leaf.is_pod() => Some(Reason::Other),
        _ => None,
    }
}
