//! The admin pages. Each is a function of the proxy's state.

use super::certificates::certificates;
use super::destination;
use super::envoy::EnvoyScraper;
use super::envoy_config::EnvoyConfigReader;
use crate::xds::XdsHandle;
use ::http::request::Parts;
use ::http::{Method, Response, header};
use http_body_util::Full;
use hyper::body::Bytes;
use maille_process::logging::LogLevel;
use proxy_control::health::{ContainerProbes, ProbeFailure};
use proxy_control::identity::Identity;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::util::drain::DrainRequest;
use proxy_core::util::supervise::Readiness;
use proxy_rules::snapshot::DestinationResolver;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use xds_api::allow_list::hide_request_values;
use xds_api::envoy_admin::CONFIG_DUMP;
use xds_api::runtime::exposition::negotiate;

/// The set of pages that a client may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdminScope {
    /// All pages.
    Loopback,
    /// All pages except those that stop the proxy, which the kubelet or the node daemon does.
    Pod,
    /// All pages, read-only. Changes require root or the process's own user.
    Host,
    /// `/ready`, `/registered`, `/live`, `/metrics` and `/probe/…`.
    Public,
    /// The pages of `Public` without `/metrics`, which names routes and backends. A client with a
    /// private address gets `Public` instead.
    Edge,
}

/// The state that the admin pages show and change.
#[derive(Debug)]
pub(crate) struct Admin {
    /// The conditions that the process waits for before it is ready.
    pub readiness: Readiness,
    /// Pending until callers can be expected to know the workload's endpoints. Separate from
    /// `readiness`, which must hold without a controller and before the application starts.
    pub registration: Readiness,
    /// The process's metrics.
    pub metrics: Metrics,
    /// The Envoy that supplies the traffic metrics instead of this process.
    pub envoy: Option<EnvoyScraper>,
    /// The configuration of that Envoy.
    pub envoy_config: Option<EnvoyConfigReader>,
    /// A handle to the log level.
    pub log: LogLevel,
    /// The workloads that the proxy serves.
    pub workloads: AdminWorkloads,
    /// The resolved configuration, as YAML.
    pub configuration: String,
    /// Starts the drain, as SIGTERM does.
    pub drain: DrainRequest,
    /// The kubelet probes of the pod's other containers.
    pub probes: ContainerProbes,
}

/// The per-workload state that the pages show.
#[derive(Debug, Clone)]
pub(crate) struct AdminWorkload {
    /// The workload's certificate.
    pub identity: Identity,
    /// The config received from the control plane.
    pub xds: XdsHandle,
}

/// The workloads that the proxy serves.
#[derive(Debug, Clone)]
pub(crate) enum AdminWorkloads {
    /// A single workload, shown at the top level of each page.
    Single(AdminWorkload),
    /// Multiple workloads, shown by name under `workloads`.
    Multiple(BTreeMap<String, AdminWorkload>),
}

impl AdminWorkloads {
    fn show(&self, show: impl Fn(&AdminWorkload) -> Value) -> Value {
        match self {
            Self::Single(workload) => show(workload),
            Self::Multiple(workloads) => {
                let rendered = workloads.iter().map(|(name, it)| (name.clone(), show(it)));
                json!({ "workloads": rendered.collect::<Map<_, _>>() })
            }
        }
    }
}

type Page = Response<Full<Bytes>>;

/// Builds a plain text response.
pub(super) fn text(status: u16, text: impl Into<Bytes>) -> Page {
    page(status, "text/plain; charset=utf-8", text.into())
}

fn page(status: u16, content_type: &'static str, body: Bytes) -> Page {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content_type)
        .body(Full::new(body))
        .expect("the status and content type are valid constants")
}

fn json_page(value: &Value) -> Page {
    page(200, "application/json", format!("{value:#}\n").into())
}

fn readiness_page(readiness: &Readiness) -> Page {
    let missing = readiness.missing();
    if missing.is_empty() {
        text(200, "ready\n")
    } else {
        text(503, format!("waiting for: {}\n", missing.join(", ")))
    }
}

fn destination_page(body: &[u8]) -> Page {
    let Ok(dialled) = String::from_utf8_lossy(body).trim().parse() else {
        return text(400, "the body must be an IP address with a port\n");
    };
    match destination::observe(dialled) {
        Ok(seen) => text(200, format!("{seen}\n")),
        Err(error) => text(
            500,
            format!("cannot track a connection to {dialled}: {error}\n"),
        ),
    }
}

impl Admin {
    /// Handles a request. This may take as long as a probe of the application.
    pub(super) async fn handle(&self, scope: AdminScope, head: &Parts, body: &[u8]) -> Page {
        let path = head.uri.path();
        if let Some(probe) = self.probes.run(path) {
            return match probe.await {
                Ok(()) => text(200, "healthy\n"),
                Err(ProbeFailure { status, reason }) => text(status, format!("{reason}\n")),
            };
        }
        // Prevent CSRF: browsers send `Origin`, and command-line tools do not.
        if head.headers.contains_key(header::ORIGIN) {
            return text(403, "requests from web pages are not allowed\n");
        }
        let get = matches!(head.method, Method::GET | Method::HEAD);
        match (path, get) {
            ("/ready", true) => return readiness_page(&self.readiness),
            ("/registered", true) => return readiness_page(&self.registration),
            ("/live", true) => return text(200, "live\n"),
            ("/metrics", true) if scope == AdminScope::Edge => {
                return text(
                    403,
                    "a gateway serves its metrics only to private addresses\n",
                );
            }
            ("/metrics", true) => return self.metrics(head).await,
            _ => {}
        }
        if matches!(scope, AdminScope::Public | AdminScope::Edge) {
            return text(
                404,
                "not found; available paths: /ready, /registered, /live, /metrics and the configured probes\n",
            );
        }
        if scope == AdminScope::Host && !get {
            return text(
                403,
                "only root and the user of this process may make changes; identifying the caller requires the kernel modules inet_diag and tcp_diag\n",
            );
        }
        if scope == AdminScope::Pod && matches!(path, "/drain" | "/withdraw") {
            return text(
                403,
                "only a non-native sidecar accepts this request; this proxy stops with its pod\n",
            );
        }
        if let (CONFIG_DUMP, true, Some(envoy)) = (path, get, &self.envoy_config) {
            return match envoy.read(&head.uri).await {
                Ok(config) => json_page(&config),
                Err(error) => text(502, format!("cannot read Envoy's config: {error:#}\n")),
            };
        }
        match (path, &head.method) {
            ("/config", _) if get => json_page(&self.workloads.show(AdminWorkload::config_dump)),
            ("/status", _) if get => json_page(&self.status()),
            ("/settings", _) if get => {
                page(200, "application/yaml", self.configuration.clone().into())
            }
            ("/certificates", _) if get => {
                let show =
                    |workload: &AdminWorkload| certificates(workload.identity.current().as_deref());
                json_page(&self.workloads.show(show))
            }
            ("/log-level", &Method::PUT) => self.set_log_level(body),
            ("/log-level", _) if get => match self.log.get() {
                Ok(level) => text(200, format!("{level}\n")),
                Err(error) => text(500, format!("{error}\n")),
            },
            ("/destination", &Method::POST) => destination_page(body),
            ("/drain", &Method::POST) => {
                self.drain.request_shutdown();
                text(202, "draining\n")
            }
            ("/withdraw", &Method::POST) => {
                if self.drain.withdraw() {
                    text(200, "withdrawn; send a signal to stop this process\n")
                } else {
                    text(202, "withdrawing; repeat the request to check progress\n")
                }
            }
            ("/ready" | "/registered" | "/live" | "/metrics" | "/config" | "/status", _)
            | ("/destination", _)
            | ("/settings" | "/certificates" | "/log-level" | "/drain" | "/withdraw", _) => {
                text(405, "method not allowed\n")
            }
            _ => text(
                404,
                "not found; available paths: /config, /status, /settings, /certificates, /metrics, /log-level (GET, PUT), /destination (POST), /drain (POST), /withdraw (POST), /ready, /registered and /live\n",
            ),
        }
    }

    async fn metrics(&self, head: &Parts) -> Page {
        let accept = head.headers.get(http::header::ACCEPT);
        let traffic = match &self.envoy {
            Some(envoy) => envoy.scrape().await,
            None => None,
        };
        let traffic = traffic.as_ref().unwrap_or(&self.metrics);
        match self.metrics.encode_with(traffic) {
            Ok(metrics) => {
                let (kind, body) = negotiate(accept.map_or(&[], |it| it.as_bytes()), metrics);
                page(200, kind, body.into())
            }
            Err(error) => text(500, format!("cannot encode the metrics: {error}\n")),
        }
    }

    fn status(&self) -> Value {
        let mut status = self.workloads.show(AdminWorkload::status);
        if let Some(fields) = status.as_object_mut() {
            fields.insert("version".into(), env!("CARGO_PKG_VERSION").into());
            fields.insert("waitingFor".into(), self.readiness.missing().into());
        }
        status
    }

    fn set_log_level(&self, body: &[u8]) -> Page {
        let Ok(level) = str::from_utf8(body) else {
            return text(400, "the log level is not valid UTF-8\n");
        };
        match self.log.set(level.trim()) {
            Ok(()) => text(200, format!("{}\n", level.trim())),
            Err(error) => text(400, format!("{error}\n")),
        }
    }
}

impl AdminWorkload {
    fn config_dump(&self) -> Value {
        let mut config = json!(self.xds.current());
        hide_request_values(&mut config);
        config
    }

    fn status(&self) -> Value {
        let snapshot = self.xds.current();
        json!({
            "identity": self.identity.current().map(|current| current.identity.to_string()),
            "trouble": *self.identity.last_error().borrow(),
            "controlPlane": *self.xds.status().borrow(),
            "incarnation": snapshot.incarnation,
            "index": snapshot.index,
            "names": self.xds.subscription_count(),
        })
    }
}
