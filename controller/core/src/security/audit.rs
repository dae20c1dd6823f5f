//! The audit log of denied RPCs: caller, port, method and reason. It covers all services by
//! inspecting the response status, whose size it limits first.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower_service::Service;
use tracing::warn;

use crate::security::tls::Caller;
use crate::util::status_size::limit_status;
use crate::util::telemetry::Metrics;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PortLabels {
    port: &'static str,
}

/// The counter and logger of denied RPCs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Audit {
    denials: Family<PortLabels, Counter>,
}

impl Audit {
    /// Registers the counter.
    pub fn new(metrics: &Metrics) -> Self {
        let denials: Family<PortLabels, Counter> = Family::default();
        let help = "RPCs denied as unauthenticated or unauthorized, by port";
        metrics.register(|registry| registry.register("refusals", help, denials.clone()));
        Self { denials }
    }

    /// Wraps a service of a port for auditing.
    pub fn wrap<S>(&self, port: &'static str, service: S) -> Audited<S> {
        Audited {
            service,
            port,
            denied: self.denials.get_or_create(&PortLabels { port }).clone(),
        }
    }
}

/// A service whose denials are audited.
#[derive(Clone)]
pub struct Audited<S> {
    service: S,
    port: &'static str,
    denied: Counter,
}

impl<S> fmt::Debug for Audited<S> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Audited({})", self.port)
    }
}

impl<S: NamedService> NamedService for Audited<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Audited<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (port, denied) = (self.port, self.denied.clone());
        let caller = request.extensions().get::<Caller>().cloned();
        let method = request.uri().path().to_owned();
        let future = self.service.call(request);
        Box::pin(async move {
            let response = limit_status(future.await?);
            if let Some(status) = denial(&response) {
                denied.inc();
                let who = caller.as_ref().map(Caller::describe).unwrap_or_default();
                warn!(
                    target: "audit",
                    port, who, method,
                    code = ?status.code(),
                    why = status.message(),
                    "denied a request"
                );
            }
            Ok(response)
        })
    }
}

/// Returns the status of an authentication or authorization failure, from a trailers-only response.
fn denial(response: &http::Response<Body>) -> Option<Status> {
    let status = Status::from_header_map(response.headers())?;
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    )
    .then_some(status)
}
