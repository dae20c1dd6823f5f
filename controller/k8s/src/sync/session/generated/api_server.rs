//! A mock API server whose pods, events and pages advance only as far as a test permits.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode, Uri};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::watch;
use tower_service::Service;

/// A server may return fewer objects than a request permits.
const PAGE_SIZE: usize = 4;
/// The locality of the only node.
pub(super) const LOCALITY: &str = "eu/a";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MockPod {
    pub(super) uid: String,
    pub(super) is_meshed: bool,
    pub(super) is_ready: bool,
    pub(super) label: String,
}

/// The objects of the cluster, and the permissions to send them.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    version: u64,
    /// The pods that have not terminated.
    pub(super) live: BTreeMap<String, MockPod>,
    /// The JSON of all pods, by name.
    objects: BTreeMap<String, Value>,
    events: Vec<(u64, Value)>,
    /// Watches and continue tokens from before this version get `410 Gone`.
    oldest: u64,
    /// The pods of each list so far, with its version.
    snapshots: Vec<(u64, Vec<Value>)>,
    /// The number of events that watches may still send.
    pub(super) permitted_events: usize,
    /// The number of pages of pods that may still be sent.
    pub(super) permitted_pages: usize,
    pub(super) permits_policies: bool,
    pub(super) permits_nodes: bool,
    /// The version of the last watch that had not expired.
    pub(super) watched_from: Option<u64>,
}

impl Cluster {
    /// Creates or changes a pod.
    pub(super) fn put(&mut self, name: &str, pod: MockPod) {
        let injected = if pod.is_meshed { "native" } else { "" };
        let ready = if pod.is_ready { "True" } else { "False" };
        let object = json!({
            "metadata": {
                "name": name, "namespace": "shop", "uid": pod.uid,
                "labels": {"app": pod.label}, "annotations": {"maille.dev/injected": injected},
            },
            "spec": {"nodeName": "n1", "containers": []},
            "status": {
                "podIPs": [{"ip": "10.0.0.7"}],
                "conditions": [{"type": "Ready", "status": ready}],
            },
        });
        let kind = match self.live.insert(name.to_owned(), pod) {
            Some(_) => "MODIFIED",
            None => "ADDED",
        };
        let object = self.record(kind, object);
        self.objects.insert(name.to_owned(), object);
    }

    /// Terminates a pod, which stays in lists.
    pub(super) fn terminate(&mut self, name: &str) {
        if let Some(mut object) = self.objects.remove(name) {
            object["status"]["phase"] = "Failed".into();
            let object = self.record("MODIFIED", object);
            self.objects.insert(name.to_owned(), object);
            self.live.remove(name);
        }
    }

    pub(super) fn delete(&mut self, name: &str) {
        if let Some(object) = self.objects.remove(name) {
            self.record("DELETED", object);
            self.live.remove(name);
        }
    }

    /// Changes an object of another kind, which advances the version without an event.
    pub(super) fn change_other_kind(&mut self) {
        self.version += 1;
    }

    pub(super) fn add_bookmark(&mut self) {
        self.record("BOOKMARK", json!({"apiVersion": "v1", "kind": "Pod"}));
    }

    pub(super) fn forget_history(&mut self) {
        self.oldest = self.version;
    }

    /// Returns whether a watch is running whose version has not expired.
    pub(super) fn is_watched(&self) -> bool {
        self.watched_from.is_some_and(|from| from >= self.oldest)
    }

    fn record(&mut self, kind: &str, mut object: Value) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        let event = json!({"type": kind, "object": object});
        self.events.push((self.version, event));
        object
    }

    fn events_after(&self, version: u64) -> &[(u64, Value)] {
        &self.events[self.events.partition_point(|(it, _)| *it <= version)..]
    }
}

#[derive(Clone, Default)]
pub(super) struct MockApiServer(pub(super) watch::Sender<Cluster>);

impl MockApiServer {
    pub(super) fn client(&self) -> Client {
        Client::new(self.clone(), "default")
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Cluster) -> T) -> T {
        let mut output = None;
        self.0.send_modify(|cluster| output = Some(change(cluster)));
        output.unwrap()
    }

    pub(super) async fn wait_for(&self, condition: impl Fn(&Cluster) -> bool) {
        self.0.subscribe().wait_for(condition).await.unwrap();
    }

    async fn respond(&self, uri: &Uri) -> Response<Body> {
        let is_watch = parameter(uri, "watch").is_some();
        let items = match uri.path().rsplit('/').next().unwrap() {
            "pods" if is_watch => return self.watch_pods(uri).await,
            _ if is_watch => return std::future::pending().await,
            "pods" if parameter(uri, "limit") != Some("1") => return self.list_pods(uri).await,
            "apis" => return response(StatusCode::OK, json!({"groups": []})),
            "namespaces" => json!([{"metadata": {"name": "shop"}}]),
            "nodes" => {
                self.wait_for(|cluster| cluster.permits_nodes).await;
                let (region, zone) = LOCALITY.split_once('/').unwrap();
                let labels = json!({
                    "topology.kubernetes.io/region": region, "topology.kubernetes.io/zone": zone,
                });
                json!([{"metadata": {"name": "n1", "labels": labels}}])
            }
            "authorizationpolicies" => {
                self.wait_for(|cluster| cluster.permits_policies).await;
                json!([])
            }
            _ => json!([]),
        };
        let metadata = json!({"resourceVersion": self.0.borrow().version.to_string()});
        response(
            StatusCode::OK,
            json!({"metadata": metadata, "items": items}),
        )
    }

    /// Sends the permitted events and closes the watch, as a server may at any time.
    async fn watch_pods(&self, uri: &Uri) -> Response<Body> {
        let from: u64 = parameter(uri, "resourceVersion").unwrap().parse().unwrap();
        self.change(|cluster| cluster.watched_from = Some(from));
        self.wait_for(|cluster| {
            from < cluster.oldest
                || (cluster.permitted_events > 0 && !cluster.events_after(from).is_empty())
        })
        .await;
        self.change(|cluster| {
            // A server reports an expired version in either of two ways.
            if from < cluster.oldest && from.is_multiple_of(2) {
                return response(StatusCode::GONE, expired());
            }
            if from < cluster.oldest {
                let event = json!({"type": "ERROR", "object": expired()});
                return response(StatusCode::OK, event);
            }
            let events = cluster.events_after(from).iter();
            let events = events.take(cluster.permitted_events);
            let lines = Vec::from_iter(events.map(|(_, event)| event.to_string()));
            cluster.permitted_events -= lines.len();
            response(StatusCode::OK, lines.join("\n"))
        })
    }

    /// Sends a page of a snapshot. The continue token is `<snapshot>_<offset>`.
    async fn list_pods(&self, uri: &Uri) -> Response<Body> {
        let token = parameter(uri, "continue").and_then(|token| token.split_once('_'));
        let (snapshot, offset) = match token {
            Some((snapshot, offset)) => (snapshot.parse().unwrap(), offset.parse().unwrap()),
            None => self.change(|cluster| {
                let pods = cluster.objects.values().cloned().collect();
                cluster.snapshots.push((cluster.version, pods));
                (cluster.snapshots.len() - 1, 0)
            }),
        };
        self.wait_for(|cluster| cluster.permitted_pages > 0).await;
        self.change(|cluster| {
            cluster.permitted_pages = cluster.permitted_pages.saturating_sub(1);
            let (version, pods) = &cluster.snapshots[snapshot];
            if offset > 0 && *version < cluster.oldest {
                return response(StatusCode::GONE, expired());
            }
            let end = pods.len().min(offset + PAGE_SIZE);
            let next = (end < pods.len()).then(|| format!("{snapshot}_{end}"));
            let metadata = json!({"resourceVersion": version.to_string(), "continue": next});
            let page = json!({"metadata": metadata, "items": pods[offset..end]});
            response(StatusCode::OK, page)
        })
    }
}

impl Service<Request<Body>> for MockApiServer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let server = self.clone();
        let uri = request.uri().clone();
        Box::pin(async move { Ok(server.respond(&uri).await) })
    }
}

fn parameter<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    let mut pairs = uri.query()?.split('&').filter_map(|it| it.split_once('='));
    Some(pairs.find(|(key, _)| *key == name)?.1)
}

fn response(status: StatusCode, body: impl ToString) -> Response<Body> {
    let mut response = Response::new(Body::from(body.to_string().into_bytes()));
    *response.status_mut() = status;
    response
}

fn expired() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "Expired", "code": 410,
        "message": "too old resource version",
    })
}
