//! Stub API server for tests.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use serde_json::Value;
use tower_service::Service;

/// Handles a request, given its path and body. A watch has `?watch` appended to the path, and its
/// timeout in seconds as the body. `None` never responds.
type StubHandler = dyn Fn(&str, Value) -> Option<(StatusCode, Value)> + Send + Sync;

#[derive(Clone)]
struct StubApiServer(Arc<StubHandler>);

/// Creates a client of a stub that always responds.
pub(crate) fn client(
    handler: impl Fn(&str, Value) -> (StatusCode, Value) + Send + Sync + 'static,
) -> Client {
    stalling_client(move |path, body| Some(handler(path, body)))
}

/// Creates a client of a stub that may never respond.
pub(super) fn stalling_client(
    handler: impl Fn(&str, Value) -> Option<(StatusCode, Value)> + Send + Sync + 'static,
) -> Client {
    Client::new(StubApiServer(Arc::new(handler)), "default")
}

impl Service<Request<Body>> for StubApiServer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let handler = Arc::clone(&self.0);
        Box::pin(async move {
            let mut path = request.uri().path().to_owned();
            let query = request.uri().query().unwrap_or_default();
            if query.contains("watch=true") {
                path += "?watch";
            }
            let mut query = query.split('&');
            let timeout = query.find_map(|param| param.strip_prefix("timeoutSeconds="));
            let timeout = timeout.map_or(Value::Null, Value::from);
            let body = request.into_body().collect_bytes().await;
            let body = match &*body.expect("the body is in memory") {
                [] => timeout,
                json => serde_json::from_slice(json).expect("JSON"),
            };
            let Some((status, object)) = handler(&path, body) else {
                return std::future::pending().await;
            };
            let mut response = Response::new(Body::from(object.to_string().into_bytes()));
            *response.status_mut() = status;
            Ok(response)
        })
    }
}
