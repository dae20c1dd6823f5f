//! Kubernetes' own rules, by the word of its API server.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::Semaphore;

use crate::peer_ca::{Person, Question, Rules};
use crate::telemetry::full_text;

/// The API group of all that is asked for.
const GROUP: &str = "maille.dev";
/// A command asks the same several times within seconds, and one that goes on showing something every second. Whoever loses a right
/// has lost it after this, and whoever gets one has it.
const KEEP: Duration = Duration::from_secs(10);
/// Answers that are kept: of a few people who may see some of a thousand namespaces.
const KEPT: usize = 16_384;
/// A person waits meanwhile.
const LIMIT: Duration = Duration::from_secs(5);
/// Questions under way; others wait for their turn within the same limit. The API server answers the watches, too.
const AT_ONCE: usize = 16;

type Answers = HashMap<(Arc<Person>, Question), (bool, Instant)>;

/// Asks the API server, and keeps its answers for some seconds.
#[derive(Clone)]
pub struct ClusterRules {
    reviews: Api<SubjectAccessReview>,
    turns: Arc<Semaphore>,
    answers: Arc<Mutex<Answers>>,
}

impl ClusterRules {
    /// Asks by this client.
    pub fn new(client: Client) -> Self {
        Self {
            reviews: Api::all(client),
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            answers: Arc::default(),
        }
    }

    fn known(&self, asked: &(Arc<Person>, Question)) -> Option<bool> {
        let answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        let (allowed, at) = answers.get(asked)?;
        (at.elapsed() < KEEP).then_some(*allowed)
    }

    fn keep(&self, asked: (Arc<Person>, Question), allowed: bool) {
        let mut answers = self.answers.lock().unwrap_or_else(PoisonError::into_inner);
        if answers.len() >= KEPT {
            answers.retain(|_, (_, at)| at.elapsed() < KEEP);
        }
        if answers.len() < KEPT {
            answers.insert(asked, (allowed, Instant::now()));
        }
    }
}

impl std::fmt::Debug for ClusterRules {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ClusterRules").finish_non_exhaustive()
    }
}

impl Rules for ClusterRules {
    fn permit(
        &self,
        person: &Arc<Person>,
        question: Question,
    ) -> BoxFuture<'static, Result<bool, String>> {
        let (rules, asked) = (self.clone(), (Arc::clone(person), question));
        Box::pin(async move {
            if let Some(allowed) = rules.known(&asked) {
                return Ok(allowed);
            }
            let (create, review) = (PostParams::default(), review(&asked.0, &asked.1));
            let answer = tokio::time::timeout(LIMIT, async {
                let _turn = rules.turns.acquire().await;
                rules.reviews.create(&create, &review).await
            });
            let answer = answer.await;
            let answer = answer
                .map_err(|_| format!("no response within {LIMIT:?}"))?
                .map_err(|error| full_text(&error))?;
            let allowed = answer.status.is_some_and(|status| status.allowed);
            rules.keep(asked, allowed);
            Ok(allowed)
        })
    }
}

fn review(person: &Person, question: &Question) -> SubjectAccessReview {
    let attributes = ResourceAttributes {
        group: Some(GROUP.to_owned()),
        resource: Some(question.resource.to_owned()),
        verb: Some(question.verb.to_owned()),
        namespace: Some(question.namespace.clone()),
        ..ResourceAttributes::default()
    };
    SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: Some(person.name.clone()),
            uid: Some(person.uid.clone()),
            groups: Some(person.groups.clone()),
            extra: Some(person.extra.clone()),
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
    use crate::k8s::stub;

    type Asked = Arc<Mutex<Vec<Value>>>;

    /// The rules of an API server that permits only to look, and what it has been asked.
    fn rules(answers: StatusCode) -> (ClusterRules, Asked) {
        let asked = Asked::default();
        let notes = Arc::clone(&asked);
        let client = stub::client(move |_, mut review| {
            let verb = &review["spec"]["resourceAttributes"]["verb"];
            review["status"] = json!({"allowed": verb == "get"});
            notes.lock().unwrap().push(review["spec"].clone());
            (answers, review)
        });
        (ClusterRules::new(client), asked)
    }

    fn ann() -> Arc<Person> {
        Arc::new(Person {
            name: "ann".to_owned(),
            groups: vec!["shop".to_owned()],
            ..Person::default()
        })
    }

    fn question(verb: &'static str) -> Question {
        Question {
            verb,
            resource: "proxies",
            namespace: "shop".to_owned(),
        }
    }

    #[tokio::test]
    async fn the_api_server_is_asked_about_the_whole_person_and_once_for_the_same() {
        let (rules, asked) = rules(StatusCode::CREATED);
        for _ in 0..2 {
            for (verb, expected) in [("get", true), ("delete", false)] {
                let answer = rules.permit(&ann(), question(verb)).await;
                assert_eq!(answer, Ok(expected), "{verb}");
            }
        }
        let expected = ["get", "delete"].map(|verb| {
            let attributes = json!({"group": GROUP, "resource": "proxies", "verb": verb, "namespace": "shop"});
            json!({"user": "ann", "uid": "", "groups": ["shop"], "extra": {}, "resourceAttributes": attributes})
        });
        assert_eq!(*asked.lock().unwrap(), expected);
    }

    #[tokio::test]
    async fn an_api_server_that_is_away_permits_nothing_and_is_asked_again() {
        let (rules, asked) = rules(StatusCode::SERVICE_UNAVAILABLE);
        for _ in 0..2 {
            assert!(rules.permit(&ann(), question("get")).await.is_err());
        }
        assert_eq!(asked.lock().unwrap().len(), 2);
    }
}
