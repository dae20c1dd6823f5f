//! Token review: verifies service account tokens with the Kubernetes TokenReview API.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::Semaphore;

use controller_core::identity::{AUDIENCE, ServiceAccount, TokenReviewError, TokenReviewer};
use controller_core::util::telemetry::error_chain;

/// Prefix of a service account's user name, before `<namespace>:<name>`.
const USERNAME_PREFIX: &str = "system:serviceaccount:";
/// Key in the user's `extra` for the name of the pod that the token is bound to.
const POD_NAME_KEY: &str = "authentication.kubernetes.io/pod-name";
/// Key for the pod's UID, which always accompanies the name.
const POD_UID_KEY: &str = "authentication.kubernetes.io/pod-uid";
/// Timeout of one review. The pod is waiting for its certificate, and retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for acquiring a permit. Both timeouts together stay below the pod's ten-second timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(4);

/// Concurrency limit. Any client can trigger a review, and the API server must also serve the
/// watches.
const MAX_CONCURRENT: usize = 16;

/// Token reviewer backed by the API server.
#[derive(Debug, Clone)]
pub struct K8sTokenReviewer {
    reviews: Api<TokenReview>,
    permits: Arc<Semaphore>,
}

impl K8sTokenReviewer {
    pub fn new(client: Client) -> Self {
        Self {
            reviews: Api::all(client),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT)),
        }
    }
}

impl TokenReviewer for K8sTokenReviewer {
    fn review(
        &self,
        token: String,
    ) -> BoxFuture<'static, Result<ServiceAccount, TokenReviewError>> {
        let Self { reviews, permits } = self.clone();
        Box::pin(async move {
            let review = TokenReview {
                spec: TokenReviewSpec {
                    audiences: Some(vec![AUDIENCE.to_owned()]),
                    token: Some(token),
                },
                ..TokenReview::default()
            };
            let create = PostParams::default();
            let request = reviews.create(&create, &review);
            let response = with_permit(&permits, QUEUE_TIMEOUT, request).await?;
            let status = response.status.unwrap_or_default();
            if status.authenticated != Some(true) {
                let reason = status.error.filter(|error| !error.is_empty());
                let reason =
                    reason.unwrap_or_else(|| "the API server did not authenticate it".to_owned());
                return Err(TokenReviewError::Rejected(reason));
            }
            // An API server without audience support returns none: it has not checked the token's
            // audience.
            let audiences = status.audiences.unwrap_or_default();
            if !audiences.iter().any(|audience| audience == AUDIENCE) {
                let reason = format!("it was not issued for the audience `{AUDIENCE}`");
                return Err(TokenReviewError::Rejected(reason));
            }
            service_account(&status.user.unwrap_or_default())
        })
    }
}

/// Runs a request under a permit, with separate timeouts for the queue and the request. With one
/// timeout, no request would succeed under overload, such as a whole cluster starting: each would
/// get its permit just before its deadline.
async fn with_permit<T>(
    permits: &Semaphore,
    queue_timeout: Duration,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, TokenReviewError> {
    let permit = tokio::time::timeout(queue_timeout, permits.acquire()).await;
    let _permit = permit.map_err(|_| {
        TokenReviewError::Unavailable(format!(
            "too many concurrent token reviews: timed out after {queue_timeout:?} in the queue"
        ))
    })?;
    let response = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
    response
        .map_err(|_| {
            TokenReviewError::Unavailable(format!("no response within {REQUEST_TIMEOUT:?}"))
        })?
        .map_err(|error| TokenReviewError::Unavailable(error_chain(&error)))
}

fn service_account(user: &UserInfo) -> Result<ServiceAccount, TokenReviewError> {
    let name = user.username.as_deref().unwrap_or_default();
    let parts = name
        .strip_prefix(USERNAME_PREFIX)
        .and_then(|rest| rest.split_once(':'));
    let Some((namespace, account)) = parts else {
        let reason = format!("`{name}` is not a service account");
        return Err(TokenReviewError::Rejected(reason));
    };
    let extra = |key: &str| user.extra.as_ref()?.get(key)?.first();
    let (Some(pod), Some(uid)) = (extra(POD_NAME_KEY), extra(POD_UID_KEY)) else {
        let reason =
            "it is not bound to a pod; mount a token with a projected `serviceAccountToken` volume"
                .to_owned();
        return Err(TokenReviewError::Rejected(reason));
    };
    Ok(ServiceAccount {
        namespace: namespace.to_owned(),
        name: account.to_owned(),
        pod: pod.clone(),
        uid: uid.clone(),
    })
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use std::convert::Infallible;
    use std::task::{Context, Poll};

    use futures_util::future::join_all;
    use http::{Request, Response, StatusCode};
    use kube::client::Body;
    use tokio::sync::oneshot;
    use tower_service::Service;

    use super::*;

    /// A slow API server that counts concurrent requests.
    #[derive(Clone, Default)]
    struct SlowServer(Arc<Mutex<RequestCounts>>);

    #[derive(Debug, Default, PartialEq, Eq)]
    struct RequestCounts {
        in_flight: usize,
        peak: usize,
        total: usize,
    }

    impl Service<Request<Body>> for SlowServer {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            let counts = Arc::clone(&self.0);
            Box::pin(async move {
                let change = |change: fn(&mut RequestCounts)| change(&mut counts.lock());
                change(|counts| {
                    counts.in_flight += 1;
                    counts.total += 1;
                    counts.peak = counts.peak.max(counts.in_flight);
                });
                for _ in 0..100 {
                    tokio::task::yield_now().await;
                }
                change(|counts| counts.in_flight -= 1);
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                Ok(response)
            })
        }
    }

    #[tokio::test]
    async fn concurrent_reviews_are_limited() {
        let server = SlowServer::default();
        let reviewer = K8sTokenReviewer::new(Client::new(server.clone(), "default"));
        let reviews = (0..3 * MAX_CONCURRENT).map(|_| reviewer.review("a token".to_owned()));
        let results = join_all(reviews).await;
        let unavailable = |response: &Result<ServiceAccount, TokenReviewError>| {
            matches!(response, Err(TokenReviewError::Unavailable(_)))
        };
        assert!(results.iter().all(unavailable), "{results:?}");
        let expected = RequestCounts {
            in_flight: 0,
            peak: MAX_CONCURRENT,
            total: 3 * MAX_CONCURRENT,
        };
        assert_eq!(*server.0.lock(), expected);
    }

    #[tokio::test]
    async fn request_may_outlast_the_queue_timeout() {
        let (permits, queue_timeout) = (Semaphore::new(1), Duration::from_millis(5));
        let (response, received) = oneshot::channel();
        let first = with_permit(&permits, queue_timeout, async {
            received.await.expect("the API server responds");
            Ok(())
        });
        // This times out long after the first request's queue timeout would have.
        let second = async {
            let late = with_permit(&permits, 10 * queue_timeout, async { Ok(()) }).await;
            response
                .send(())
                .expect("the first request is still waiting");
            late
        };
        let (first, second) = tokio::join!(first, second);
        assert!(first.is_ok(), "{first:?}");
        assert!(second.is_err(), "there is only one permit");
    }
}
