//! The webhook's port: HTTP/1.1 over TLS, as the API server calls. Each question is answered from what this controller knows.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::Client;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use rustls::ServerConfig;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::events::{Events, Told};
use super::inject::{Injector, Outcome, Surroundings};
use super::limits::{BODY_TIMEOUT, Failure, Room};
use super::review::{self, Answer};
use super::settings::Problem;
use super::skip::Skip;
use super::update::keep_injected;
use crate::connection_limit::Guests;
use crate::k8s::{self, Namespaces, ResourcePolicies, ResourcePolicy, Validation};
use crate::model::State;
use crate::model::kinds::mesh_settings::VipRange;
use crate::supervise::Stage;
use crate::telemetry::Metrics;
use crate::tls::{self, AcceptLimits};

/// API servers keep their connections; a cluster has few of them.
const LIMITS: AcceptLimits = AcceptLimits {
    handshakes: 16,
    per_second: 100,
    burst: 200,
};
/// Connections at once. An API server has one for each question that it waits for, and keeps some.
const CONNECTIONS: usize = 1_024;
/// An idle connection is kept so long: pods are made in bursts.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);
/// For how long one is kept once this controller stops. The API server refuses the pod whose question crosses the connection's end.
const LEAVE: Duration = Duration::from_secs(1);

/// What became of a question.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    outcome: &'static str,
    reason: &'static str,
}

/// What is counted.
#[derive(Debug, Clone)]
pub struct AdmissionMetrics {
    answers: Family<Labels, Counter>,
    seconds: Histogram,
    dropped: Counter,
}

impl AdmissionMetrics {
    /// Registers them.
    pub fn new(metrics: &Metrics) -> Self {
        let buckets = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0];
        let own = Self {
            answers: Family::default(),
            seconds: Histogram::new(buckets),
            dropped: Counter::default(),
        };
        metrics.register(|registry| {
            let text = "Pod admission requests, by outcome and reason";
            registry.register("injections", text, own.answers.clone());
            let text = "Time taken to respond to a pod admission request";
            registry.register("injection_seconds", text, own.seconds.clone());
            let text =
                "Injection events dropped because too many were queued or recently published";
            registry.register("injection_events_dropped", text, own.dropped.clone());
        });
        own
    }
}

/// Answers the API server.
#[derive(Debug)]
pub struct Admission {
    injector: Injector,
    namespaces: Namespaces,
    resource_policies: ResourcePolicies,
    events: Events,
    state: watch::Receiver<Arc<State>>,
    metrics: AdmissionMetrics,
    room: Room,
}

impl Admission {
    /// Serves nobody yet. Events go out by `client`; what is written is looked at beside `state`.
    pub fn new(
        stage: &Stage,
        client: Client,
        injector: Injector,
        namespaces: Namespaces,
        resource_policies: ResourcePolicies,
        state: watch::Receiver<Arc<State>>,
        metrics: AdmissionMetrics,
    ) -> Self {
        Self {
            injector,
            namespaces,
            resource_policies,
            events: Events::start(stage, client, metrics.dropped.clone()),
            state,
            metrics,
            room: Room::new(),
        }
    }

    /// Serves until the stage stops.
    pub fn serve(self, stage: &Stage, listener: TcpListener, tls: Arc<ServerConfig>) {
        let mut connections = tls::accept(stage, "webhook", listener, tls, LIMITS);
        let (serving, admission) = (stage.clone(), Arc::new(self));
        let (mut guests, stopping) = (Guests::new(CONNECTIONS), stage.stopping());
        stage.vital("webhook port", async move {
            while let Some(connection) = connections.next().await {
                let Ok(connection) = connection else { continue };
                let admission = Arc::clone(&admission);
                let respond = move |request| {
                    let admission = Arc::clone(&admission);
                    async move { admission.respond(request).await }
                };
                let leaving = guests.enter(&stopping);
                serving.task("webhook connection", async move {
                    answer_all(connection, respond, leaving.clone()).await;
                    leaving.cancel();
                });
            }
        });
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let (status, kind, body) = match self.answer(request).await {
            Ok(answer) => (StatusCode::OK, "application/json", answer.written()),
            Err((status, text)) => {
                warn!(%status, text, "cannot process an admission request");
                (
                    status,
                    "text/plain; charset=utf-8",
                    format!("{text}\n").into(),
                )
            }
        };
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status;
        let kind = header::HeaderValue::from_static(kind);
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        response
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Answer, Failure> {
        let begun = Instant::now();
        if request.method() != Method::POST {
            let text = "only POST is allowed".to_owned();
            return Err((StatusCode::METHOD_NOT_ALLOWED, text));
        }
        let path = request.uri().path().to_owned();
        let (asked, _room) = self.room.read(request.into_body()).await?;
        match path.as_str() {
            "/inject" => {
                let answer = self.inject(&asked).await;
                self.metrics.seconds.observe(begun.elapsed().as_secs_f64());
                answer
            }
            "/update" => {
                let patch = keep_injected(&asked.old_object, &asked.object);
                Ok(asked.allow().with_patch(&patch))
            }
            "/validate" => Ok(self.validate(&asked)),
            _ => Err((StatusCode::NOT_FOUND, format!("unknown path {path}"))),
        }
    }

    /// What is deleted, or about to be, is nobody's concern any more.
    fn validate(&self, asked: &review::Request) -> Answer {
        let object = &asked.object;
        if object.is_null() || !object["metadata"]["deletionTimestamp"].is_null() {
            return asked.allow();
        }
        let told = match object["kind"].as_str() {
            Some("Namespace") => validate_namespace(&self.injector, &asked.old_object, object),
            _ => {
                let state = self.state.borrow().clone();
                k8s::validate(object, &state)
            }
        };
        let Validation { errors, warnings } = told;
        match errors.is_empty() {
            true => asked.allow().warn(warnings),
            false => asked.refuse(errors.join("; ")).warn(warnings),
        }
    }

    async fn inject(&self, asked: &review::Request) -> Result<Answer, Failure> {
        let known = self.namespaces.metadata(&asked.namespace).await;
        let now = self.namespaces.metadata_now(&asked.namespace);
        let state = self.state.borrow().clone();
        let settings = state.mesh().settings();
        let vip_range = settings.map(|entry| &entry.object.spec.vip_range);
        let policy = self.resource_policies.of(&asked.namespace);
        let outcome = decide(
            &self.injector,
            &asked.object,
            vip_range,
            &policy,
            known,
            now,
        )
        .await;
        let outcome = outcome.map_err(|error| {
            let text = format!("cannot look up namespace {}: {error}", asked.namespace);
            (StatusCode::SERVICE_UNAVAILABLE, text)
        })?;
        let pod = name(&asked.object);
        let tell = |what, text| {
            if asked.dry_run != Some(true) {
                self.events
                    .tell(&asked.namespace, &asked.object, what, text);
            }
        };
        let (answer, outcome, reason) = match outcome {
            Outcome::Injected {
                patch, warnings, ..
            } => {
                debug!(namespace = asked.namespace, pod, "injected");
                let text = ["sidecar injected"].into_iter().map(str::to_owned);
                tell(
                    Told::Injected,
                    text.chain(warnings.clone()).collect::<Vec<_>>().join("; "),
                );
                (
                    asked.allow().with_patch(&patch).warn(warnings),
                    "injected",
                    "",
                )
            }
            Outcome::Skipped(skip) => {
                let text = format!("sidecar not injected: {skip}");
                let surprise = skip.is_surprise().then_some(text);
                if let Some(text) = &surprise {
                    info!(namespace = asked.namespace, pod, text, "not injected");
                    tell(Told::Skipped, text.clone());
                }
                (asked.allow().warn(surprise), "skipped", skip.name())
            }
            Outcome::Refused(problems) => {
                let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
                let text = texts.join("; ");
                info!(namespace = asked.namespace, pod, text, "refused");
                (asked.refuse(text), "refused", "")
            }
        };
        let labels = Labels { outcome, reason };
        self.metrics.answers.get_or_create(&labels).inc();
        Ok(answer.note(outcome, reason))
    }
}

/// Answers what is asked on a connection until it ends, or is to end: this controller stops, or somebody else needs the place. Then the next answer tells the
/// API server to leave, and an idle connection ends soon.
async fn answer_all<F: Future<Output = Response<Full<Bytes>>>>(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request<Incoming>) -> F,
    stopping: CancellationToken,
) {
    let service = service_fn(|request| {
        respond(request).map(|mut answer| {
            if stopping.is_cancelled() {
                let close = header::HeaderValue::from_static("close");
                answer.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, Infallible>(answer)
        })
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .serve_connection(TokioIo::new(connection), service);
    let mut serving = pin!(serving);
    let leaving = stopping.cancelled().then(|()| tokio::time::sleep(LEAVE));
    let served = tokio::select! {
        served = serving.as_mut() => served,
        () = leaving => {
            serving.as_mut().graceful_shutdown();
            let served = tokio::time::timeout(BODY_TIMEOUT, serving).await;
            served.unwrap_or(Ok(()))
        }
    };
    if let Err(failure) = served {
        debug!(%failure, "webhook connection failed");
    }
}

/// What a namespace says anew of its pods is refused where they would be. What was wrong before is only told: somebody may be changing something else.
pub(super) fn validate_namespace(injector: &Injector, before: &Value, now: &Value) -> Validation {
    let known = injector.problems_of(&before["metadata"]);
    let problems = injector.problems_of(&now["metadata"]);
    let (old, new): (Vec<_>, Vec<_>) = problems.into_iter().partition(|one| known.contains(one));
    let texts = |problems: Vec<Problem>| problems.iter().map(ToString::to_string).collect();
    Validation {
        errors: texts(new),
        warnings: texts(old),
    }
}

/// What becomes of a pod in a namespace, by what is `known` of that. The API server asks only about pods that are to have a sidecar: where nobody seems to
/// want one, it has seen more than the watch has told, and is asked how things are `now`.
pub(super) async fn decide(
    injector: &Injector,
    pod: &Value,
    vip_range: Option<&VipRange>,
    resource_policy: &ResourcePolicy,
    known: Result<Value, String>,
    now: impl Future<Output = Result<Value, String>>,
) -> Result<Outcome, String> {
    let inject = |namespace: &Value| {
        let around = Surroundings {
            namespace,
            is_file: false,
            vip_range,
            resource_policy: Some(resource_policy),
        };
        injector.inject(pod, around)
    };
    match inject(&known?) {
        Outcome::Skipped(Skip::NotAsked | Skip::Disabled) => Ok(inject(&now.await?)),
        outcome => Ok(outcome),
    }
}

/// One that is made of a template has only the beginning of a name yet.
fn name(pod: &Value) -> &str {
    let metadata = &pod["metadata"];
    let name = metadata["name"]
        .as_str()
        .or(metadata["generateName"].as_str());
    name.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_connection_on_which_nothing_is_asked_ends_as_soon_as_this_controller_stops() {
        let (mut server, connection) = tokio::io::duplex(1024);
        let stopping = CancellationToken::new();
        let respond = async |_: Request<Incoming>| Response::new(Full::new(Bytes::from("done")));
        let answering = answer_all(connection, respond, stopping.clone());
        let asking = async {
            let question = b"POST / HTTP/1.1\r\nhost: webhook\r\ncontent-length: 0\r\n\r\n";
            server.write_all(question).await.unwrap();
            let mut answer = Vec::new();
            while !answer.ends_with(b"done") {
                server.read_buf(&mut answer).await.unwrap();
            }
            stopping.cancel();
        };
        let both = async { tokio::join!(answering, asking) };
        let ended = tokio::time::timeout(BODY_TIMEOUT / 2, both).await;
        assert!(ended.is_ok(), "it waits for another question");
    }

    #[tokio::test]
    async fn a_question_that_comes_just_after_the_end_is_answered_and_is_the_last() {
        let (mut server, connection) = tokio::io::duplex(1024);
        let stopping = CancellationToken::new();
        stopping.cancel();
        let respond = async |_: Request<Incoming>| Response::new(Full::new(Bytes::from("done")));
        let answering = answer_all(connection, respond, stopping);
        let asking = async {
            // The connection has seen that it is to end.
            tokio::task::yield_now().await;
            let question = b"POST / HTTP/1.1\r\nhost: webhook\r\ncontent-length: 0\r\n\r\n";
            server.write_all(question).await.unwrap();
            let mut answer = String::new();
            server.read_to_string(&mut answer).await.unwrap();
            answer
        };
        let ((), answer) = tokio::join!(answering, asking);
        assert!(answer.contains("connection: close\r\n"), "{answer}");
        assert!(answer.ends_with("done"), "{answer}");
    }
}
