//! Request timeouts for the Kubernetes client. An API server can vanish without closing its
//! connections, and the kernel takes 15 minutes to drop them.

use std::error::Error;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use tower_service::Service;

/// Timeout of a request, including the response body. A timeout also drops the connection, so the
/// next request uses a new one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for response headers, long enough for the slowest lists. A watch can be sent on a dead
/// connection.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(30);

/// Wraps a client for all requests but watches, whose responses never end.
pub(crate) fn with_request_timeout(client: &Client) -> Client {
    with_timeout(REQUEST_TIMEOUT, true, client)
}

/// Wraps a client that can also watch: only the response headers have a timeout.
pub(crate) fn with_headers_timeout(client: &Client) -> Client {
    with_timeout(HEADERS_TIMEOUT, false, client)
}

fn with_timeout(limit: Duration, include_body: bool, client: &Client) -> Client {
    let namespace = client.default_namespace();
    let service = TimeoutService {
        client: client.clone(),
        limit,
        include_body,
    };
    Client::new(service, namespace)
}

struct TimeoutService {
    client: Client,
    limit: Duration,
    /// Whether the timeout also covers the response body.
    include_body: bool,
}

impl Service<Request<Body>> for TimeoutService {
    type Response = Response<Body>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (client, limit, include_body) = (self.client.clone(), self.limit, self.include_body);
        let response = async move {
            let response = client.send(request).await?;
            if !include_body {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let body = body.collect_bytes().await?;
            Ok::<_, Self::Error>(Response::from_parts(head, Body::from(body)))
        };
        Box::pin(async move {
            let result = tokio::time::timeout(limit, response).await;
            result.unwrap_or_else(|_| Err("the request to the API server timed out".into()))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::StatusCode;
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::Api;
    use kube::api::{Patch, PatchParams, WatchParams};
    use serde_json::json;

    use super::*;
    use crate::stub;

    #[tokio::test]
    async fn unanswered_request_times_out_and_the_next_succeeds() {
        let server = stub::stalling_client(|path, sent| {
            let responds = !path.ends_with("/silent");
            responds.then_some((StatusCode::OK, sent))
        });
        let write = async |client: Client, name: &str| {
            let maps: Api<ConfigMap> = Api::default_namespaced(client);
            let patch = Patch::Merge(json!({"data": {"key": "written"}}));
            maps.patch(name, &PatchParams::default(), &patch).await
        };
        let error = write(with_timeout(Duration::ZERO, true, &server), "silent").await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains("timed out"), "{error}");
        let written = write(with_request_timeout(&server), "heard").await.unwrap();
        assert_eq!(written.data.unwrap()["key"], "written");
    }

    #[tokio::test]
    async fn watch_that_never_starts_times_out() {
        let server = stub::stalling_client(|_, _| None);
        let client = with_timeout(Duration::ZERO, false, &server);
        let maps: Api<ConfigMap> = Api::default_namespaced(client);
        let watch = maps.watch(&WatchParams::default(), "0").await;
        let error = watch.err().unwrap().to_string();
        assert!(error.contains("timed out"), "{error}");
    }
}
