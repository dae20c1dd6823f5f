//! The admission webhook server: HTTP/1.1 over TLS. Responds from this controller's local state.

mod daemon_pod;
pub(super) mod events;
mod advice;
mod opt_out;
pub(super) mod validation;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use xds_api::enrolment::STEP_LABEL;
use xds_api::network_policy::{CutOff, CutOffCause};
use xds_api::port_set::PortSet;

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use rustls::ServerConfig;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::annotations::REDIRECTED_PORTS;
use super::inject::{InjectOutcome, InjectionContext, Injector};
use super::limits::{BODY_TIMEOUT, HttpError, RequestLimiter};
use super::review::{AdmissionRequest, AdmissionResponse};
use super::settings::predates_uid_range;
use super::skip::SkipReason;
use super::update::keep_injected;
use controller_core::consensus::Consensus;
use controller_core::security::tls;
use controller_core::security::tls::AcceptLimits;
use controller_core::util::connection_limit::ConnectionLimiter;
use controller_core::util::health::{response, text_response};
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::Metrics;
use controller_k8s::{
    self as k8s, AccessReviewer, AckSource, Client, EventPublisher, InjectionEventKind,
    NamespaceCache, NetworkPolicies, NodeApi, ResourcePolicies, ResourcePolicy,
};
use controller_model::State;
use controller_model::kinds::mesh_settings::VipRange;

/// A cluster has few API servers, and they reuse their connections.
const ACCEPT_LIMITS: AcceptLimits = AcceptLimits {
    handshakes: 16,
    per_second: 100,
    burst: 200,
};
/// An API server uses one connection per request in flight, and keeps some idle.
const MAX_CONNECTIONS: usize = 1_024;
/// Long, because pods are created in bursts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a connection stays open after shutdown starts. The API server rejects a pod whose
/// request races with the close.
const DRAIN_DELAY: Duration = Duration::from_secs(1);

/// The time for the warnings of one request. The API server waits two seconds for them.
const ADVICE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The outcome of an injection request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InjectionLabels {
    outcome: &'static str,
    reason: &'static str,
}

/// The metrics of the admission webhook.
#[derive(Debug, Clone)]
pub struct AdmissionMetrics {
    injections: Family<InjectionLabels, Counter>,
    seconds: Histogram,
    dropped: Counter,
}

impl AdmissionMetrics {
    /// Registers the metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let buckets = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0];
        let this = Self {
            injections: Family::default(),
            seconds: Histogram::new(buckets),
            dropped: Counter::default(),
        };
        metrics.register(|registry| {
            let text = "Pod admission requests, by outcome and reason";
            registry.register("injections", text, this.injections.clone());
            let text = "Time taken to respond to a pod admission request";
            registry.register("injection_seconds", text, this.seconds.clone());
            let text =
                "Injection events dropped because too many were queued or recently published";
            registry.register("injection_events_dropped", text, this.dropped.clone());
        });
        this
    }
}

/// The mesh that objects are validated against.
#[derive(Debug)]
pub struct MeshView {
    pub state: watch::Receiver<Arc<State>>,
    /// For the changes that keep an upgrade from being finalized.
    pub consensus: Arc<dyn Consensus>,
    pub proxies: Arc<dyn AckSource>,
}

/// The admission webhook.
#[derive(Debug)]
pub struct AdmissionServer {
    injector: Injector,
    namespaces: NamespaceCache,
    resource_policies: ResourcePolicies,
    network_policies: NetworkPolicies,
    nodes: NodeApi,
    events: EventPublisher,
    rbac: AccessReviewer,
    ingresses: k8s::IngressReviewer,
    mesh: MeshView,
    metrics: AdmissionMetrics,
    limiter: RequestLimiter,
    /// For the requests that wait for advice, so that they cannot use up the capacity for pods.
    advice_limiter: RequestLimiter,
}

impl AdmissionServer {
    /// Creates the webhook without serving yet. `client` publishes events and reviews access.
    pub fn new(
        stage: &Stage,
        client: Client,
        injector: Injector,
        namespaces: NamespaceCache,
        (resource_policies, network_policies): (ResourcePolicies, NetworkPolicies),
        mesh: MeshView,
        metrics: AdmissionMetrics,
    ) -> Self {
        Self {
            injector,
            namespaces,
            resource_policies,
            network_policies,
            nodes: NodeApi::new(client.clone()),
            rbac: AccessReviewer::new(client.clone()),
            ingresses: k8s::IngressReviewer::new(stage, &client),
            events: EventPublisher::start(stage, client, metrics.dropped.clone()),
            mesh,
            metrics,
            limiter: RequestLimiter::new(),
            advice_limiter: RequestLimiter::new(),
        }
    }

    /// Serves until the stage stops.
    pub fn serve(self, stage: &Stage, listener: TcpListener, tls: Arc<ServerConfig>) {
        let mut connections = tls::accept(stage, "webhook", listener, tls, ACCEPT_LIMITS);
        let (spawner, admission) = (stage.clone(), Arc::new(self));
        let (mut connection_limit, stopping) =
            (ConnectionLimiter::new(MAX_CONNECTIONS), stage.stopping());
        stage.spawn_critical("webhook port", async move {
            while let Some(connection) = connections.next().await {
                let Ok(connection) = connection else { continue };
                let admission = Arc::clone(&admission);
                let respond = move |request| {
                    let admission = Arc::clone(&admission);
                    async move { admission.respond(request).await }
                };
                let closing = connection_limit.admit(&stopping);
                spawner.spawn("webhook connection", async move {
                    serve_connection(connection, respond, closing.clone()).await;
                    closing.cancel();
                });
            }
        });
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        match self.handle(request).await {
            Ok(reply) => response(StatusCode::OK, "application/json", reply.into_json()),
            Err((status, text)) => {
                warn!(%status, text, "cannot process an admission request");
                text_response(status, format!("{text}\n"))
            }
        }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<AdmissionResponse, HttpError> {
        let started = Instant::now();
        if request.method() != Method::POST {
            let text = "only POST is allowed".to_owned();
            return Err((StatusCode::METHOD_NOT_ALLOWED, text));
        }
        let path = request.uri().path().to_owned();
        let limiter = match path.as_str() {
            "/validate" | "/protection" => &self.advice_limiter,
            _ => &self.limiter,
        };
        let (review, _permit) = limiter.read(request.into_body()).await?;
        let deadline = started + ADVICE_TIMEOUT;
        match path.as_str() {
            "/inject" => {
                let reply = self.inject(&review).await;
                let elapsed = started.elapsed();
                self.metrics.seconds.observe(elapsed.as_secs_f64());
                reply
            }
            "/update" => {
                let patch = keep_injected(&review.old_object, &review.object);
                Ok(review.allow().with_patch(&patch))
            }
            "/node-daemon" => daemon_pod::admit(&review, &self.nodes).await,
            "/validate" => Ok(self.validate(&review, deadline).await),
            "/guard" => Ok(review.allow()),
            "/protection" => Ok(review
                .allow()
                .warn(self.protection_warnings(&review, deadline).await)),
            _ => Err((StatusCode::NOT_FOUND, format!("unknown path {path}"))),
        }
    }

    async fn inject(&self, review: &AdmissionRequest) -> Result<AdmissionResponse, HttpError> {
        let cached = self.namespaces.metadata(&review.namespace).await;
        let fresh = self.namespaces.fetch_metadata(&review.namespace);
        let state = self.mesh.state.borrow().clone();
        let settings = state.mesh().settings();
        let vip_range = settings.map(|entry| &entry.object.spec.vip_range);
        let policy = self.resource_policies.for_namespace(&review.namespace);
        let (injector, object) = (&self.injector, &review.object);
        let outcome =
            inject_with_fallback(injector, object, vip_range, &policy, cached, fresh).await;
        let outcome = outcome.map_err(|error| {
            let text = format!("cannot look up namespace {}: {error}", review.namespace);
            (StatusCode::SERVICE_UNAVAILABLE, text)
        })?;
        let pod = pod_name(&review.object);
        let publish = |kind, text| {
            if review.dry_run != Some(true) {
                self.events.publish(&review.namespace, object, kind, text);
            }
        };
        let cut_off = match &outcome {
            InjectOutcome::Injected { pod, .. } => {
                let (policies, redirected) = (&self.network_policies, redirected_ports(pod));
                policies.cut_off(&review.namespace, pod, redirected.as_ref(), state.mesh())
            }
            _ => None,
        };
        let obstacle = cut_off.as_ref().filter(|it| prevents_enrolment(it));
        let (reply, outcome, reason) = match outcome {
            InjectOutcome::Injected { pod: injected, .. }
                if let Some(obstacle) = obstacle.filter(|_| is_for_node_daemon(&injected)) =>
            {
                info!(namespace = review.namespace, pod, %obstacle, "refused");
                (review.deny(obstacle.to_string()), "refused", "")
            }
            InjectOutcome::Injected {
                pod: injected,
                patch,
                mut warnings,
            } => {
                debug!(namespace = review.namespace, pod, "injected");
                let mut notes = vec![summary(&injected).to_owned()];
                notes.extend_from_slice(&warnings);
                publish(InjectionEventKind::Injected, notes.join("; "));
                if let Some(cut_off) = &cut_off {
                    publish(InjectionEventKind::CutOff, cut_off.to_string());
                    warnings.push(cut_off.to_string());
                }
                let reply = review.allow().with_patch(&patch).warn(warnings);
                (reply, "injected", "")
            }
            InjectOutcome::Skipped(skip) => {
                let text = format!("sidecar not injected: {skip}");
                let warning = skip.is_unexpected().then_some(text);
                if let Some(text) = &warning {
                    info!(namespace = review.namespace, pod, text, "not injected");
                    publish(InjectionEventKind::Skipped, text.clone());
                }
                (review.allow().warn(warning), "skipped", skip.name())
            }
            InjectOutcome::Rejected(problems) => {
                let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
                let text = texts.join("; ");
                info!(namespace = review.namespace, pod, text, "refused");
                (review.deny(text), "refused", "")
            }
        };
        let labels = InjectionLabels { outcome, reason };
        self.metrics.injections.get_or_create(&labels).inc();
        Ok(reply.with_audit(outcome, reason))
    }
}

/// Serves a connection until it closes or `stopping` fires, on shutdown or eviction. After that,
/// the next response carries `Connection: close`, and an idle connection is closed shortly.
async fn serve_connection<F: Future<Output = Response<Full<Bytes>>>>(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request<Incoming>) -> F,
    stopping: CancellationToken,
) {
    let service = service_fn(|request| {
        respond(request).map(|mut reply| {
            if stopping.is_cancelled() {
                let close = header::HeaderValue::from_static("close");
                reply.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, Infallible>(reply)
        })
    });
    let http = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(connection), service);
    let mut http = pin!(http);
    let drain = stopping
        .cancelled()
        .then(|()| tokio::time::sleep(DRAIN_DELAY));
    let served = tokio::select! {
        served = http.as_mut() => served,
        () = drain => {
            http.as_mut().graceful_shutdown();
            let served = tokio::time::timeout(BODY_TIMEOUT, http).await;
            served.unwrap_or(Ok(()))
        }
    };
    if let Err(failure) = served {
        debug!(%failure, "webhook connection failed");
    }
}

/// Injects a pod using the cached namespace metadata, `cached`. The API server calls the webhook
/// only for pods that opt in, so if this one seems not to, the cache is stale and `fresh` is
/// fetched. It is also fetched if the cache lacks OpenShift's user IDs.
pub(super) async fn inject_with_fallback(
    injector: &Injector,
    pod: &Value,
    vip_range: Option<&VipRange>,
    resource_policy: &ResourcePolicy,
    cached: Result<Value, String>,
    fresh: impl Future<Output = Result<Value, String>>,
) -> Result<InjectOutcome, String> {
    let inject = |namespace: &Value| {
        let context = InjectionContext {
            namespace,
            is_file: false,
            vip_range,
            resource_policy: Some(resource_policy),
        };
        injector.inject(pod, context)
    };
    let cached = cached?;
    if predates_uid_range(&cached, pod) {
        return Ok(inject(&fresh.await?));
    }
    match inject(&cached) {
        InjectOutcome::Skipped(SkipReason::NotRequested | SkipReason::Disabled) => {
            Ok(inject(&fresh.await?))
        }
        outcome => Ok(outcome),
    }
}

fn summary(injected: &Value) -> &'static str {
    if is_for_node_daemon(injected) {
        "the node daemon will run the proxy"
    } else {
        "sidecar injected"
    }
}

fn is_for_node_daemon(injected: &Value) -> bool {
    injected["metadata"]["labels"].get(STEP_LABEL).is_some()
}

/// Returns the ports on which a pod's proxy will accept mesh TLS, unless it knows only the mesh
/// port. The node mode's pods get the annotation later, unless they have no such port.
fn redirected_ports(injected: &Value) -> Option<PortSet> {
    let listed = injected["metadata"]["annotations"][REDIRECTED_PORTS].as_str();
    let listed = listed.and_then(|ports| ports.parse().ok());
    listed.or_else(|| is_for_node_daemon(injected).then(PortSet::all))
}

/// Returns whether a new pod of the node mode is rejected, as a running one would not be enrolled.
/// Admitting it outside the mesh would leave it without policies.
fn prevents_enrolment(cut_off: &CutOff) -> bool {
    cut_off.cause == CutOffCause::MeshPort
}

/// Returns a pod's name. A pod from a template has only a `generateName` prefix yet.
fn pod_name(pod: &Value) -> &str {
    let metadata = &pod["metadata"];
    let prefix = metadata["generateName"].as_str();
    metadata["name"].as_str().or(prefix).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn idle_connection_closes_on_shutdown() {
        let (mut api_server, connection) = tokio::io::duplex(1024);
        let stopping = CancellationToken::new();
        let respond = async |_: Request<Incoming>| Response::new(Full::new(Bytes::from("done")));
        let server_side = serve_connection(connection, respond, stopping.clone());
        let client_side = async {
            let request = b"POST / HTTP/1.1\r\nhost: webhook\r\ncontent-length: 0\r\n\r\n";
            api_server.write_all(request).await.unwrap();
            let mut reply = Vec::new();
            while !reply.ends_with(b"done") {
                api_server.read_buf(&mut reply).await.unwrap();
            }
            stopping.cancel();
        };
        let both = async { tokio::join!(server_side, client_side) };
        let finished = tokio::time::timeout(BODY_TIMEOUT / 2, both).await;
        assert!(
            finished.is_ok(),
            "the connection is still waiting for a request"
        );
    }

    #[tokio::test]
    async fn request_just_after_shutdown_is_served_and_closes_the_connection() {
        let (mut api_server, connection) = tokio::io::duplex(1024);
        let stopping = CancellationToken::new();
        stopping.cancel();
        let respond = async |_: Request<Incoming>| Response::new(Full::new(Bytes::from("done")));
        let server_side = serve_connection(connection, respond, stopping);
        let client_side = async {
            // Let the connection observe the cancellation.
            tokio::task::yield_now().await;
            let request = b"POST / HTTP/1.1\r\nhost: webhook\r\ncontent-length: 0\r\n\r\n";
            api_server.write_all(request).await.unwrap();
            let mut reply = String::new();
            api_server.read_to_string(&mut reply).await.unwrap();
            reply
        };
        let ((), reply) = tokio::join!(server_side, client_side);
        assert!(reply.contains("connection: close\r\n"), "{reply}");
        assert!(reply.ends_with("done"), "{reply}");
    }
}
