//! A client that waits for no answer for ever: an API server may go without closing its connections, and the kernel gives those up after a quarter of an hour.

use std::error::Error;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use tower_service::Service;

/// For one call, until its answer is whole. What is given up takes its connection along, so that the next call has another.
const LIMIT: Duration = Duration::from_secs(10);
/// Until an answer begins, as long as the API server's longest lists are to take. A watch may be asked for on a connection whose other end has died.
const BEGINNING: Duration = Duration::from_secs(30);

/// The same client for everything but watches, whose answers have no end.
pub(super) fn bounded(client: &Client) -> Client {
    within(LIMIT, true, client)
}

/// The same client for watches, too: only the beginning of an answer has a limit.
pub(super) fn beginning(client: &Client) -> Client {
    within(BEGINNING, false, client)
}

fn within(limit: Duration, is_whole: bool, client: &Client) -> Client {
    let namespace = client.default_namespace();
    let bounded = Bounded {
        client: client.clone(),
        limit,
        is_whole,
    };
    Client::new(bounded, namespace)
}

struct Bounded {
    client: Client,
    limit: Duration,
    /// Whether the limit is for a whole answer.
    is_whole: bool,
}

impl Service<Request<Body>> for Bounded {
    type Response = Response<Body>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (client, limit, is_whole) = (self.client.clone(), self.limit, self.is_whole);
        let answer = async move {
            let answer = client.send(request).await?;
            if !is_whole {
                return Ok(answer);
            }
            let (head, body) = answer.into_parts();
            let body = body.collect_bytes().await?;
            Ok::<_, Self::Error>(Response::from_parts(head, Body::from(body)))
        };
        Box::pin(async move {
            let answered = tokio::time::timeout(limit, answer).await;
            answered.unwrap_or_else(|_| Err("the request to the API server timed out".into()))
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
    use crate::k8s::stub;

    #[tokio::test]
    async fn a_call_that_nobody_answers_is_given_up_and_the_next_one_arrives() {
        let server = stub::silent_client(|path, sent| {
            let is_answered = !path.ends_with("/silent");
            is_answered.then_some((StatusCode::OK, sent))
        });
        let write = async |client: Client, name: &str| {
            let maps: Api<ConfigMap> = Api::default_namespaced(client);
            let patch = Patch::Merge(json!({"data": {"key": "written"}}));
            maps.patch(name, &PatchParams::default(), &patch).await
        };
        let given_up = write(within(Duration::ZERO, true, &server), "silent").await;
        let given_up = given_up.unwrap_err().to_string();
        assert!(given_up.contains("timed out"), "{given_up}");
        let written = write(bounded(&server), "heard").await.unwrap();
        assert_eq!(written.data.unwrap()["key"], "written");
    }

    #[tokio::test]
    async fn a_watch_that_never_begins_is_given_up() {
        let server = stub::silent_client(|_, _| None);
        let client = within(Duration::ZERO, false, &server);
        let maps: Api<ConfigMap> = Api::default_namespaced(client);
        let begun = maps.watch(&WatchParams::default(), "0").await;
        let given_up = begun.err().unwrap().to_string();
        assert!(given_up.contains("timed out"), "{given_up}");
    }
}
