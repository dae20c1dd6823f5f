//! A simulated API server: lists, watches, status updates and token reviews.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures_util::stream;
use http::{Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::objects::{self, GATEWAY_API};
use super::store::ObjectStore;
use super::topology::{SimulatedPod, Topology, unix_millis};

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// A running API server. Dropping it stops the server.
#[derive(Debug)]
pub struct SimulatedApiServer {
    store: watch::Sender<ObjectStore>,
    /// By slot.
    pods: Mutex<Vec<SimulatedPod>>,
    kubeconfig: NamedTempFile,
    _task: AbortOnDropHandle<()>,
}

impl SimulatedApiServer {
    /// Starts a server that has all objects of `topology`. Fails if it cannot listen.
    pub async fn start(topology: Topology) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let kubeconfig = NamedTempFile::new()?;
        let server = format!("http://{}", listener.local_addr()?);
        let config = json!({
            "clusters": [{"name": "only", "cluster": {"server": server}}],
            "users": [{"name": "only", "user": {}}],
            "contexts": [{"name": "only", "context": {"cluster": "only", "user": "only"}}],
            "current-context": "only",
        });
        std::fs::write(&kubeconfig, config.to_string())?;
        let created = unix_millis();
        let pod = |slot| SimulatedPod {
            slot,
            generation: 0,
            created,
        };
        let pods: Vec<SimulatedPod> = (0..topology.pods).map(pod).collect();
        let mut store = ObjectStore::default();
        objects::populate(&mut store, topology);
        for pod in &pods {
            store.insert("pods", objects::pod(*pod));
        }
        let store = watch::Sender::new(store);
        let task = tokio::spawn(accept(listener, store.clone()));
        Ok(Self {
            store,
            pods: Mutex::new(pods),
            kubeconfig,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Returns the path for a controller's `kubernetes.kubeconfig`.
    pub fn kubeconfig(&self) -> PathBuf {
        self.kubeconfig.path().to_owned()
    }

    /// Creates an object beside those of the topology.
    pub fn create(&self, plural: &str, object: Value) {
        self.store.send_modify(|store| store.create(plural, object));
    }

    /// Returns the current pod of a slot.
    pub fn pod(&self, slot: u32) -> SimulatedPod {
        self.pods()[slot as usize]
    }

    /// Creates a ready pod in a slot, deletes the previous one, and returns the new one.
    pub fn replace(&self, slot: u32) -> SimulatedPod {
        let old = self.pod(slot);
        let new = SimulatedPod {
            slot,
            generation: old.generation + 1,
            created: unix_millis().max(old.created + 1),
        };
        self.pods()[slot as usize] = new;
        self.store.send_modify(|store| {
            store.create("pods", objects::pod(new));
            store.delete("pods", objects::pod(old));
        });
        new
    }

    /// Rejects new watches of pods from any earlier version, as a restarted server does.
    pub fn forget_history(&self) {
        self.store
            .send_modify(|store| store.oldest_version = store.version);
    }

    /// Delays the pages of a list of pods, by this much in total.
    pub fn set_pod_list_time(&self, time: Duration) {
        let pods = self.pods().len() as u32;
        self.store
            .send_modify(|store| store.time_per_pod = time / pods);
    }

    /// Returns the number of complete lists of pods so far.
    pub fn pod_lists(&self) -> u64 {
        self.store.borrow().pod_lists.load(Ordering::Relaxed)
    }

    /// Returns the number of routes that are not accepted yet, and of policies that are not live.
    pub fn pending_statuses(&self) -> usize {
        let store = self.store.borrow();
        store.count_without("httproutes", r#""reason":"Accepted""#)
            + store.count_without("authorizationpolicies", r#""reason":"Acknowledged""#)
    }

    fn pods(&self) -> MutexGuard<'_, Vec<SimulatedPod>> {
        self.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn accept(listener: TcpListener, store: watch::Sender<ObjectStore>) {
    let mut connections = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        socket.set_nodelay(true).ok();
        let store = store.clone();
        let service = service_fn(move |request| handle(request, store.clone()));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

async fn handle(
    request: Request<Incoming>,
    store: watch::Sender<ObjectStore>,
) -> anyhow::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let path: Vec<&str> = head.uri.path().split('/').collect();
    let group_version = format!("{GATEWAY_API}/v1");
    let response = match path[..] {
        [.., plural] if parameter(&head.uri, "watch") == Some(true) => {
            return Ok(Response::new(events(
                store.subscribe(),
                plural.to_owned(),
                &head.uri,
            )));
        }
        [.., "apis"] => {
            let version = json!({"groupVersion": group_version, "version": "v1"});
            json!({"groups": [{"name": GATEWAY_API, "versions": [version]}]}).to_string()
        }
        [.., GATEWAY_API, "v1"] => {
            json!({"groupVersion": group_version, "resources": [{"name": "httproutes"}]})
                .to_string()
        }
        [.., "tokenreviews"] => review(serde_json::from_slice(&body)?).to_string(),
        [.., plural, name, "status"] => {
            let status = serde_json::from_slice::<Value>(&body)?["status"].take();
            let mut patched = None;
            store.send_modify(|store| patched = store.set_status(plural, name, status));
            patched.context("no such object")?
        }
        [.., plural] => {
            let token: String = parameter(&head.uri, "continue").unwrap_or_default();
            let limit = parameter(&head.uri, "limit").unwrap_or(usize::MAX);
            let time_per_pod = store.borrow().time_per_pod;
            if plural == "pods" && !time_per_pod.is_zero() {
                sleep(time_per_pod * u32::try_from(limit).unwrap_or_default()).await;
            }
            store.borrow().list(plural, &token, limit)
        }
        [] => anyhow::bail!("the request has no path"),
    };
    Ok(Response::new(Full::from(response).boxed_unsync()))
}

/// Streams the events after the request's resource version until its timeout, and then a bookmark.
fn events(store: watch::Receiver<ObjectStore>, plural: String, uri: &Uri) -> Body {
    let seen: u64 = parameter(uri, "resourceVersion").unwrap_or_default();
    if plural == "pods" && seen < store.borrow().oldest_version {
        let status =
            json!({"kind": "Status", "status": "Failure", "reason": "Expired", "code": 410});
        let event = json!({"type": "ERROR", "object": status});
        return Full::from(format!("{event}\n")).boxed_unsync();
    }
    let timeout = Duration::from_secs(parameter(uri, "timeoutSeconds").unwrap_or(60));
    let deadline = Instant::now() + timeout;
    let batches = stream::unfold(Some((store, plural, seen)), move |state| async move {
        let (mut store, plural, seen) = state?;
        let has_events = |store: &ObjectStore| store.events_after(&plural, seen).next().is_some();
        let waiting = timeout_at(deadline, store.wait_for(has_events));
        let is_open = matches!(waiting.await, Ok(Ok(_))) && Instant::now() < deadline;
        let current = store.borrow();
        let mut lines: String = current.events_after(&plural, seen).collect();
        let seen = current.version;
        drop(current);
        if !is_open {
            let metadata = json!({"resourceVersion": seen.to_string()});
            let object = json!({"apiVersion": "v1", "kind": plural, "metadata": metadata});
            lines += &format!("{}\n", json!({"type": "BOOKMARK", "object": object}));
        }
        let next = is_open.then_some((store, plural, seen));
        Some((Ok(Frame::data(Bytes::from(lines))), next))
    });
    StreamBody::new(batches).boxed_unsync()
}

fn parameter<T: std::str::FromStr>(uri: &Uri, name: &str) -> Option<T> {
    let mut pairs = uri.query()?.split('&').filter_map(|it| it.split_once('='));
    pairs.find(|(key, _)| *key == name)?.1.parse().ok()
}

/// Accepts any token of the form `<namespace>:<service account>/<pod>`.
fn review(mut review: Value) -> Value {
    let token = review["spec"]["token"].as_str().unwrap_or_default();
    let (account, pod) = token.split_once('/').unwrap_or_default();
    let extra = json!({
        "authentication.kubernetes.io/pod-name": [pod],
        "authentication.kubernetes.io/pod-uid": [pod],
    });
    review["status"] = json!({
        "authenticated": true,
        "audiences": review["spec"]["audiences"],
        "user": {"username": format!("system:serviceaccount:{account}"), "extra": extra},
    });
    review
}
