//! An API server that answers as a test wants it.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use serde_json::Value;
use tower_service::Service;

/// By the path and what was sent there. A watch has its list's path and `?watch`, and sends how many seconds it is to last. None: the caller waits for ever.
type StubHandler = dyn Fn(&str, Value) -> Option<(StatusCode, Value)> + Send + Sync;

#[derive(Clone)]
struct StubApiServer(Arc<StubHandler>);

/// A client of such a server.
pub(crate) fn client(
    handler: impl Fn(&str, Value) -> (StatusCode, Value) + Send + Sync + 'static,
) -> Client {
    stalling_client(move |path, body| Some(handler(path, body)))
}

/// A client of a server that does not answer everything.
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
            let body = match &*body.expect("it is all there") {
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
