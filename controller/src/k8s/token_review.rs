//! Service accounts' tokens are reviewed by the API server that issued them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::Semaphore;

use crate::identity::{AUDIENCE, Account, AccountError, Accounts};
use crate::telemetry::full_text;

/// How the API server names a service account, before its namespace and name.
const USER: &str = "system:serviceaccount:";
/// Where it names the pod that a token is bound to.
const POD: &str = "authentication.kubernetes.io/pod-name";
/// And its UID, always beside it.
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";
/// For one answer. A pod waits for its certificate meanwhile; it asks again.
const LIMIT: Duration = Duration::from_secs(5);
/// For one's turn before. Both together are over before a pod gives this controller up, after ten seconds.
const PATIENCE: Duration = Duration::from_secs(4);

/// Reviews under way; others wait for their turn. Whoever reaches the port can ask, and the API server answers the watches, too.
const AT_ONCE: usize = 16;

/// Asks the API server.
#[derive(Clone)]
pub struct Reviewer {
    client: Client,
    turns: Arc<Semaphore>,
}

impl Reviewer {
    /// Asks by this client.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            turns: Arc::new(Semaphore::new(AT_ONCE)),
        }
    }
}

impl std::fmt::Debug for Reviewer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Reviewer").finish_non_exhaustive()
    }
}

impl Accounts for Reviewer {
    fn review(&self, token: String) -> BoxFuture<'static, Result<Account, AccountError>> {
        let reviews: Api<TokenReview> = Api::all(self.client.clone());
        let turns = Arc::clone(&self.turns);
        Box::pin(async move {
            let asked = TokenReview {
                spec: TokenReviewSpec {
                    audiences: Some(vec![AUDIENCE.to_owned()]),
                    token: Some(token),
                },
                ..TokenReview::default()
            };
            let create = PostParams::default();
            let question = reviews.create(&create, &asked);
            let answer = in_turn(&turns, PATIENCE, question).await?;
            let status = answer.status.unwrap_or_default();
            if status.authenticated != Some(true) {
                let why = status.error.filter(|error| !error.is_empty());
                let why =
                    why.unwrap_or_else(|| "the API server did not authenticate it".to_owned());
                return Err(AccountError::Refused(why));
            }
            // An API server without audiences answers without them; it has not looked at whom the token is for.
            let audiences = status.audiences.unwrap_or_default();
            if !audiences.iter().any(|one| one == AUDIENCE) {
                let why = format!("it was not issued for the audience `{AUDIENCE}`");
                return Err(AccountError::Refused(why));
            }
            account(&status.user.unwrap_or_default())
        })
    }
}

/// The answer to a question, whose time begins with its turn. If the wait counted, too, nobody would get an answer where more ask than the API server can take:
/// each would have its turn just before its time is up. So it is where a whole cluster starts at once.
async fn in_turn<T>(
    turns: &Semaphore,
    patience: Duration,
    question: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, AccountError> {
    let turn = tokio::time::timeout(patience, turns.acquire()).await;
    let _turn = turn.map_err(|_| {
        AccountError::Unavailable(format!(
            "too many concurrent token reviews: timed out after {patience:?} in the queue"
        ))
    })?;
    let answer = tokio::time::timeout(LIMIT, question).await;
    answer
        .map_err(|_| AccountError::Unavailable(format!("no response within {LIMIT:?}")))?
        .map_err(|error| AccountError::Unavailable(full_text(&error)))
}

fn account(user: &UserInfo) -> Result<Account, AccountError> {
    let name = user.username.as_deref().unwrap_or_default();
    let parts = name
        .strip_prefix(USER)
        .and_then(|rest| rest.split_once(':'));
    let Some((namespace, account)) = parts else {
        let why = format!("`{name}` is not a service account");
        return Err(AccountError::Refused(why));
    };
    let extra = |key: &str| user.extra.as_ref()?.get(key)?.first();
    let (Some(pod), Some(uid)) = (extra(POD), extra(POD_UID)) else {
        let why =
            "it is not bound to a pod; mount a token with a projected `serviceAccountToken` volume"
                .to_owned();
        return Err(AccountError::Refused(why));
    };
    Ok(Account {
        namespace: namespace.to_owned(),
        name: account.to_owned(),
        pod: pod.clone(),
        uid: uid.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Mutex;
    use std::task::{Context, Poll};

    use futures_util::future::join_all;
    use http::{Request, Response, StatusCode};
    use kube::client::Body;
    use tokio::sync::oneshot;
    use tower_service::Service;

    use super::*;

    /// An API server that takes its time, and notes how many ask at once.
    #[derive(Clone, Default)]
    struct Slow(Arc<Mutex<Load>>);

    #[derive(Debug, Default, PartialEq, Eq)]
    struct Load {
        now: usize,
        most: usize,
        all: usize,
    }

    impl Service<Request<Body>> for Slow {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            let load = Arc::clone(&self.0);
            Box::pin(async move {
                let change = |change: fn(&mut Load)| change(&mut load.lock().expect("whole"));
                change(|load| {
                    load.now += 1;
                    load.all += 1;
                    load.most = load.most.max(load.now);
                });
                for _ in 0..100 {
                    tokio::task::yield_now().await;
                }
                change(|load| load.now -= 1);
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                Ok(response)
            })
        }
    }

    #[tokio::test]
    async fn however_many_ask_the_api_server_is_asked_by_a_few_at_once() {
        let server = Slow::default();
        let reviewer = Reviewer::new(Client::new(server.clone(), "default"));
        let all = (0..3 * AT_ONCE).map(|_| reviewer.review("a token".to_owned()));
        let answers = join_all(all).await;
        let unavailable = |answer: &Result<Account, AccountError>| {
            matches!(answer, Err(AccountError::Unavailable(_)))
        };
        assert!(answers.iter().all(unavailable), "{answers:?}");
        let expected = Load {
            now: 0,
            most: AT_ONCE,
            all: 3 * AT_ONCE,
        };
        assert_eq!(*server.0.lock().expect("whole"), expected);
    }

    #[tokio::test]
    async fn an_answer_may_take_longer_than_anybody_waits_for_a_turn() {
        let (turns, patience) = (Semaphore::new(1), Duration::from_millis(5));
        let (answer, answered) = oneshot::channel();
        let first = in_turn(&turns, patience, async {
            answered.await.expect("the API server answers");
            Ok(())
        });
        // When this one has lost patience, the first would have long before.
        let second = async {
            let late = in_turn(&turns, 10 * patience, async { Ok(()) }).await;
            answer.send(()).expect("the first still waits");
            late
        };
        let (first, second) = tokio::join!(first, second);
        assert!(first.is_ok(), "{first:?}");
        assert!(second.is_err(), "there was one turn only");
    }
}
