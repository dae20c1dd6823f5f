//! Kubernetes RBAC checks through the SubjectAccessReview API.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::Semaphore;

use controller_core::security::peer_ca::{AccessRequest, K8sRbac, K8sUser};
use controller_core::util::prune::prune_before_growth;
use controller_core::util::telemetry::error_chain;

/// The API group of all reviewed resources.
const GROUP: &str = "maille.dev";
/// A CLI command repeats a check within seconds, or every second in watch mode. RBAC changes take
/// effect after at most this long.
const CACHE_TTL: Duration = Duration::from_secs(10);
/// Enough for a few users with access to some of a thousand namespaces.
const CACHE_CAPACITY: usize = 16_384;
/// Short, because a user is waiting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrency limit, because the API server must also serve the watches. Queueing counts against
/// the timeout.
const MAX_CONCURRENT: usize = 16;

type DecisionCache = HashMap<(Arc<K8sUser>, AccessRequest), (bool, Instant)>;

/// RBAC authorizer that queries the API server and caches its decisions for a few seconds.
#[derive(Debug, Clone)]
pub struct AccessReviewer {
    reviews: Api<SubjectAccessReview>,
    permits: Arc<Semaphore>,
    cache: Arc<Mutex<DecisionCache>>,
}

impl AccessReviewer {
    pub fn new(client: Client) -> Self {
        Self {
            reviews: Api::all(client),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT)),
            cache: Arc::default(),
        }
    }

    fn cached(&self, key: &(Arc<K8sUser>, AccessRequest)) -> Option<bool> {
        let cache = self.cache.lock();
        let (allowed, cached_at) = cache.get(key)?;
        (cached_at.elapsed() < CACHE_TTL).then_some(*allowed)
    }

    fn insert(&self, key: (Arc<K8sUser>, AccessRequest), allowed: bool) {
        let mut cache = self.cache.lock();
        let is_live = |(_, cached_at): &mut (bool, Instant)| cached_at.elapsed() < CACHE_TTL;
        prune_before_growth(&mut cache, CACHE_CAPACITY, is_live);
        if cache.len() < CACHE_CAPACITY {
            cache.insert(key, (allowed, Instant::now()));
        }
    }
}

impl K8sRbac for AccessReviewer {
    fn is_allowed(
        &self,
        user: &Arc<K8sUser>,
        access: AccessRequest,
    ) -> BoxFuture<'static, Result<bool, String>> {
        let (reviewer, key) = (self.clone(), (Arc::clone(user), access));
        Box::pin(async move {
            if let Some(allowed) = reviewer.cached(&key) {
                return Ok(allowed);
            }
            let (create, review) = (PostParams::default(), build_review(&key.0, &key.1));
            let response = tokio::time::timeout(REQUEST_TIMEOUT, async {
                let _permit = reviewer.permits.acquire().await;
                reviewer.reviews.create(&create, &review).await
            });
            let response = response.await;
            let response = response
                .map_err(|_| format!("no response within {REQUEST_TIMEOUT:?}"))?
                .map_err(|error| error_chain(&error))?;
            let allowed = response.status.is_some_and(|status| status.allowed);
            reviewer.insert(key, allowed);
            Ok(allowed)
        })
    }
}

fn build_review(user: &K8sUser, access: &AccessRequest) -> SubjectAccessReview {
    let attributes = ResourceAttributes {
        group: Some(GROUP.to_owned()),
        resource: Some(access.resource.to_owned()),
        verb: Some(access.verb.to_owned()),
        namespace: Some(access.namespace.clone()),
        ..ResourceAttributes::default()
    };
    SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: Some(user.name.clone()),
            uid: Some(user.uid.clone()),
            groups: Some(user.groups.clone()),
            extra: Some(user.extra.clone()),
            resource_attributes: Some(attributes),
            ..SubjectAccessReviewSpec::default()
        },
        ..SubjectAccessReview::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::StatusCode;
    use serde_json::{Value, json};

    use super::*;
    use crate::stub;

    type RequestLog = Arc<Mutex<Vec<Value>>>;

    /// Returns a reviewer whose API server allows only `get`, and the requests that the server
    /// receives.
    fn stub_reviewer(status: StatusCode) -> (AccessReviewer, RequestLog) {
        let requests = RequestLog::default();
        let recorded = Arc::clone(&requests);
        let client = stub::client(move |_, mut review| {
            let verb = &review["spec"]["resourceAttributes"]["verb"];
            review["status"] = json!({"allowed": verb == "get"});
            recorded.lock().push(review["spec"].clone());
            (status, review)
        });
        (AccessReviewer::new(client), requests)
    }

    fn ann() -> Arc<K8sUser> {
        Arc::new(K8sUser {
            name: "ann".to_owned(),
            groups: vec!["shop".to_owned()],
            ..K8sUser::default()
        })
    }

    fn access_request(verb: &'static str) -> AccessRequest {
        AccessRequest {
            verb,
            resource: "proxies",
            namespace: "shop".to_owned(),
        }
    }

    #[tokio::test]
    async fn review_includes_the_full_user_and_is_cached() {
        let (reviewer, requests) = stub_reviewer(StatusCode::CREATED);
        for _ in 0..2 {
            for (verb, expected) in [("get", true), ("delete", false)] {
                let response = reviewer.is_allowed(&ann(), access_request(verb)).await;
                assert_eq!(response, Ok(expected), "{verb}");
            }
        }
        let expected = ["get", "delete"].map(|verb| {
            let attributes = json!({"group": GROUP, "resource": "proxies", "verb": verb, "namespace": "shop"});
            json!({"user": "ann", "uid": "", "groups": ["shop"], "extra": {}, "resourceAttributes": attributes})
        });
        assert_eq!(*requests.lock(), expected);
    }

    #[tokio::test]
    async fn api_server_failure_denies_and_is_not_cached() {
        let (reviewer, requests) = stub_reviewer(StatusCode::SERVICE_UNAVAILABLE);
        for _ in 0..2 {
            assert!(
                reviewer
                    .is_allowed(&ann(), access_request("get"))
                    .await
                    .is_err()
            );
        }
        assert_eq!(requests.lock().len(), 2);
    }
}
