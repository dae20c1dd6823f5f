//! A simulated API server: lists and watches of pods, Services, namespaces and nodes, and token
//! reviews. All other kinds have no objects.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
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
use tokio_util::task::AbortOnDropHandle;

use super::topology::{SimulatedPod, SimulatedService, Topology, namespace, unix_millis};

const ZONES: u32 = 3;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// A running API server. Dropping it stops the server.
#[derive(Debug)]
pub struct SimulatedApiServer {
    objects: watch::Sender<Objects>,
    kubeconfig: NamedTempFile,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Objects {
    topology: Topology,
    /// Each slot's pod and its resource version.
    pods: Vec<(SimulatedPod, usize)>,
    /// The pods' watch events. The resource version of each is its position plus two.
    events: Vec<(&'static str, SimulatedPod)>,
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
        let objects = watch::Sender::new(Objects {
            topology,
            pods: (0..topology.pods).map(|slot| (pod(slot), 1)).collect(),
            events: Vec::new(),
        });
        let task = tokio::spawn(accept(listener, objects.subscribe()));
        Ok(Self {
            objects,
            kubeconfig,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Returns the path for a controller's `kubernetes.kubeconfig`.
    pub fn kubeconfig(&self) -> PathBuf {
        self.kubeconfig.path().to_owned()
    }

    /// Returns the current pod of a slot.
    pub fn pod(&self, slot: u32) -> SimulatedPod {
        self.objects.borrow().pods[slot as usize].0
    }

    /// Creates a ready pod in a slot, deletes the previous one, and returns the new one.
    pub fn replace(&self, slot: u32) -> SimulatedPod {
        let old = self.pod(slot);
        let new = SimulatedPod {
            slot,
            generation: old.generation + 1,
            created: unix_millis().max(old.created + 1),
        };
        self.objects.send_modify(|objects| {
            objects.events.push(("ADDED", new));
            objects.pods[slot as usize] = (new, objects.version());
            objects.events.push(("DELETED", old));
        });
        new
    }
}

impl Objects {
    fn version(&self) -> usize {
        self.events.len() + 1
    }

    /// Returns one page of a list. Its `continue` token is `<resource version>-<offset>`.
    fn list(&self, plural: &str, uri: &Uri) -> Value {
        let token = parameter::<String>(uri, "continue").unwrap_or_default();
        let (version, first) = match token.split_once('-') {
            Some((version, first)) => (version.to_owned(), first.parse().unwrap_or(0)),
            None => (self.version().to_string(), 0),
        };
        let (count, object): (u32, &dyn Fn(u32) -> Value) = match plural {
            "pods" => (self.topology.pods, &|slot| {
                let (stored, version) = self.pods[slot as usize];
                pod(stored, version)
            }),
            "services" => (self.topology.services(), &|it| {
                service(SimulatedService(it))
            }),
            "namespaces" => (
                self.topology.namespaces(),
                &|it| json!({"metadata": {"name": namespace(it), "resourceVersion": "1"}}),
            ),
            "nodes" => (self.topology.nodes(), &node),
            _ => (0, &|_| Value::Null),
        };
        let end = count.min(first + parameter(uri, "limit").unwrap_or(count));
        let next = (end < count).then(|| format!("{version}-{end}"));
        let mut page = json!({"metadata": {"resourceVersion": version, "continue": next}});
        page["items"] = (first..end).map(object).collect();
        page
    }
}

async fn accept(listener: TcpListener, objects: watch::Receiver<Objects>) {
    let (objects, mut connections) = (Arc::new(objects), JoinSet::new());
    while let Ok((socket, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        socket.set_nodelay(true).ok();
        let objects = Arc::clone(&objects);
        let service = service_fn(move |request| handle(request, (*objects).clone()));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

async fn handle(
    request: Request<Incoming>,
    objects: watch::Receiver<Objects>,
) -> anyhow::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    let plural = head.uri.path().rsplit('/').next().unwrap_or_default();
    let response = match plural {
        _ if parameter(&head.uri, "watch") == Some(true) => {
            return Ok(Response::new(events(objects, plural == "pods", &head.uri)));
        }
        "apis" => json!({"groups": []}),
        "tokenreviews" => review(serde_json::from_slice(&body.collect().await?.to_bytes())?),
        _ => objects.borrow().list(plural, &head.uri),
    };
    let body = Full::from(serde_json::to_vec(&response)?);
    Ok(Response::new(body.boxed_unsync()))
}

/// Streams the events after the request's resource version, until its timeout. Only pods have any.
fn events(objects: watch::Receiver<Objects>, is_for_pods: bool, uri: &Uri) -> Body {
    let seen: usize = parameter(uri, "resourceVersion").unwrap_or(1);
    let batches = stream::unfold((objects, seen), move |(mut objects, seen)| async move {
        let has_events = |objects: &Objects| is_for_pods && objects.version() > seen;
        let events = objects.wait_for(has_events).await.ok()?.events[seen - 1..].to_vec();
        let lines = events
            .iter()
            .zip(seen + 1..)
            .map(|((kind, object), version)| {
                json!({"type": kind, "object": pod(*object, version)}).to_string() + "\n"
            });
        let frame = Frame::data(Bytes::from(lines.collect::<String>()));
        Some((Ok(frame), (objects, seen + events.len())))
    });
    let timeout = Duration::from_secs(parameter(uri, "timeoutSeconds").unwrap_or(60));
    StreamBody::new(batches.take_until(tokio::time::sleep(timeout))).boxed_unsync()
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

fn node(number: u32) -> Value {
    let labels = json!({
        "topology.kubernetes.io/region": "earth",
        "topology.kubernetes.io/zone": format!("zone-{}", number % ZONES),
    });
    json!({"metadata": {"name": format!("node-{number}"), "resourceVersion": "1", "labels": labels}})
}

fn service(service: SimulatedService) -> Value {
    let name = service.name();
    json!({
        "metadata": {"name": name, "namespace": service.namespace(), "uid": name, "resourceVersion": "1"},
        "spec": {
            "selector": {"app": name},
            "clusterIPs": [service.cluster_ip()],
            "ports": [{"name": "http", "port": 80, "targetPort": "http", "appProtocol": "http"}],
        },
    })
}

fn pod(pod: SimulatedPod, version: usize) -> Value {
    let (name, app) = (pod.name(), pod.service().name());
    let owner = json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true,
        "name": format!("{app}-7d4b9c6f58"), "uid": app,
    });
    json!({
        "metadata": {
            "name": name, "namespace": pod.service().namespace(), "uid": name,
            "resourceVersion": version.to_string(),
            "labels": {"app": app, "version": "v1", "pod-template-hash": "7d4b9c6f58"},
            "annotations": {"maille.dev/injected": "native"},
            "ownerReferences": [owner],
        },
        "spec": {
            "nodeName": format!("node-{}", pod.node()), "serviceAccountName": app,
            "containers": [{"name": "app", "ports": [{"name": "http", "containerPort": 8080}]}],
        },
        "status": {
            "phase": "Running", "podIPs": [{"ip": pod.ip()}],
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    })
}
