//! The conversation with the API server: one list and one watch for each kind, begun again by kube's own watcher where they break off.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http::StatusCode;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::endpoint_slices::{self, Slices};
use super::pending::{Key, Seen, Watched};
use super::reference_grant::GATEWAY_API;
use super::topology::{self, Zones};
use super::translate;
use super::versions::{Served, names};
use crate::model::{Instance, Kind, Name, ObjectKey};
use crate::telemetry::full_text;

/// Objects in one page of a list.
const PAGE: u32 = 500;
/// Seconds that a watch lasts; the next one goes on where it has ended. A server whose host has died is as silent as one that has nothing to say, and nobody
/// hears of pods until the next watch.
const LASTS: u32 = 30;
/// Between two looks at which versions there are. Definitions are upgraded under a controller that watches.
const LOOK: Duration = Duration::from_secs(30);
/// After a look that saw nothing.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// Between two complaints about one kind.
const COMPLAIN_EVERY: Duration = Duration::from_secs(30);

/// What a watch says.
#[derive(Debug)]
pub(super) enum Sight {
    /// A complete list.
    List(Watched, Vec<Seen>),
    /// One that is new or has changed.
    Saw(Seen),
    /// One that is gone, or is nothing to the mesh any more.
    Lost(Key),
    /// Where a pod runs; none: it is gone.
    PodAt(Name, Option<String>),
    /// Where a node stands.
    NodeAt(String, String),
    /// What there is in each zone.
    Zones(Zones),
    /// Of a kind that `catalogue` reads: a complete list.
    Found(Watched, Vec<DynamicObject>),
    /// One that is new or has changed.
    Put(Watched, Box<DynamicObject>),
    /// One that is gone.
    Gone(Watched, Box<DynamicObject>),
    /// Kubernetes has no such kind.
    NoKind(Watched),
    /// The versions of Gateway API's kinds that there are.
    Served(Served),
}

/// Where nodes stand, `<region>/<zone>` by name: pods are translated by it.
pub(super) type Localities = Arc<Mutex<BTreeMap<String, String>>>;

/// Nodes. Pods may be listed before them: those that are known stay where they were, others get their locality later.
pub(super) fn nodes(client: Client, localities: Localities) -> BoxStream<'static, Vec<Sight>> {
    let api = Api::<core::Node>::all(client);
    let mut nodes = topology::Nodes::default();
    let mut listed = BTreeSet::<String>::new();
    events(api, Watched::Nodes, move |event| {
        let zones = nodes.take(&event).map(Sight::Zones);
        let mut sights: Vec<Sight> = zones.into_iter().collect();
        let mut known = localities.lock().unwrap_or_else(PoisonError::into_inner);
        match &event {
            Event::Init => listed.clear(),
            Event::InitApply(node) => listed.extend([node.name_any()]),
            // Some may have gone while nobody watched.
            Event::InitDone => known.retain(|name, _| listed.contains(name)),
            Event::Delete(node) => drop(known.remove(&node.name_any())),
            Event::Apply(_) => {}
        }
        let (Event::Apply(node) | Event::InitApply(node)) = event else {
            return sights;
        };
        if let Some(name) = node.metadata.name.clone() {
            let locality = translate::locality(&node);
            let before = known.insert(name.clone(), locality.clone());
            if before.as_ref() != Some(&locality) {
                sights.push(Sight::NodeAt(name, locality));
            }
        }
        sights
    })
}

/// Namespaces.
pub(super) fn namespaces(client: Client) -> BoxStream<'static, Vec<Sight>> {
    listed::<core::Namespace>(client, Watched::Namespaces, |namespace| {
        let name = namespace.metadata.name.clone()?;
        Some((Key::Namespace(name.clone()), Some(Seen::Namespace(name))))
    })
}

/// Services.
pub(super) fn services(client: Client) -> BoxStream<'static, Vec<Sight>> {
    let watched = Watched::Objects(Kind::Service);
    listed::<core::Service>(client, watched, |service| {
        let name = translate::name(&service.metadata)?;
        let left_out = translate::ports_left_out(service);
        if left_out > 0 {
            tracing::warn!(service = %name, left_out, "a Service has more ports than the mesh supports; traffic to its last ports is sent in plaintext. Split the Service");
        }
        let seen = match topology::is_auto(&service.metadata) {
            true => topology::both(service).map(Seen::Auto),
            false => translate::service(service).map(Seen::Object),
        };
        Some((Key::Object(ObjectKey::new(Kind::Service, name)), seen))
    })
}

/// Pods.
pub(super) fn pods(
    client: Client,
    trust_domain: String,
    localities: Localities,
) -> BoxStream<'static, Vec<Sight>> {
    let read = move |pod: &core::Pod| {
        let name = translate::name(&pod.metadata)?;
        let known = localities.lock().unwrap_or_else(PoisonError::into_inner);
        let locality = translate::node(pod).and_then(|node| known.get(node));
        let locality = locality.map_or("", String::as_str);
        let seen = translate::pod(pod, &trust_domain, locality);
        Some((Key::Pod(name), seen.map(|pod| Seen::Pod(Box::new(pod)))))
    };
    let mut listing = Listing::new(Watched::Pods, read);
    let api = Api::<core::Pod>::all(client);
    events(api, Watched::Pods, move |event| {
        let place = match &event {
            Event::Apply(pod) => {
                let name = translate::name(&pod.metadata);
                name.map(|name| Sight::PodAt(name, translate::node(pod).map(str::to_owned)))
            }
            Event::Delete(pod) => {
                translate::name(&pod.metadata).map(|name| Sight::PodAt(name, None))
            }
            // The list says it.
            Event::Init | Event::InitApply(_) | Event::InitDone => None,
        };
        let mut sights = listing.take(event);
        sights.extend(place);
        sights
    })
}

/// Endpoints that are written down, not made of pods.
pub(super) fn slices(client: Client) -> BoxStream<'static, Vec<Sight>> {
    let mut known = Slices::default();
    let mut list = None;
    let seen = |pod: Instance| Seen::Pod(Box::new(pod));
    let api = Api::<EndpointSlice>::all(client);
    let config = watcher::Config::default().labels(endpoint_slices::WRITTEN);
    let watched = Watched::Slices;
    events_by(api, config, watched, move |event| {
        let lost =
            |names: BTreeSet<Name>| names.into_iter().map(|name| Sight::Lost(Key::Pod(name)));
        match event {
            Event::Init => {
                known = Slices::default();
                list = Some(Vec::new());
                Vec::new()
            }
            Event::InitApply(slice) => {
                let (all, _) = known.put(&slice);
                list.get_or_insert_default()
                    .extend(all.into_iter().map(seen));
                Vec::new()
            }
            Event::InitDone => vec![Sight::List(watched, list.take().unwrap_or_default())],
            Event::Apply(slice) => {
                let (all, gone) = known.put(&slice);
                let all = all.into_iter().map(|pod| Sight::Saw(seen(pod)));
                all.chain(lost(gone)).collect()
            }
            Event::Delete(slice) => lost(known.remove(&slice)).collect(),
        }
    })
}

fn listed<K>(
    client: Client,
    kind: Watched,
    read: impl FnMut(&K) -> Option<(Key, Option<Seen>)> + Send + 'static,
) -> BoxStream<'static, Vec<Sight>>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut listing = Listing::new(kind, read);
    let api = Api::<K>::all(client);
    events(api, kind, move |event| listing.take(event))
}

/// The versions of Gateway API's kinds, again and again.
pub(super) fn served(client: Client) -> BoxStream<'static, Vec<Sight>> {
    let mut complaints = Complaints::default();
    let looks = stream::unfold((client, Duration::ZERO), |(client, pause)| async move {
        tokio::time::sleep(pause).await;
        let asked = tokio::time::timeout(LOOK, served_now(&client)).await;
        let seen = asked.unwrap_or_else(|late| Err(kube::Error::Service(Box::new(late))));
        let pause = if seen.is_ok() { LOOK } else { LOOK_AGAIN };
        Some((seen, (client, pause)))
    });
    let sights = looks.map(move |seen| match seen {
        Ok(served) => {
            complaints.end(GATEWAY_API);
            vec![Sight::Served(served)]
        }
        Err(error) => {
            complaints.complain(GATEWAY_API, &error);
            Vec::new()
        }
    });
    sights.boxed()
}

async fn served_now(client: &Client) -> Result<Served, kube::Error> {
    let groups = client.list_api_groups().await?.groups.into_iter();
    let mut served = Served::new();
    for group in groups.filter(|group| group.name == GATEWAY_API) {
        for version in group.versions {
            let kinds = client.list_api_group_resources(&version.group_version);
            let kinds = kinds.await?.resources.into_iter().map(|kind| kind.name);
            served.insert(version.version, kinds.collect());
        }
    }
    Ok(served)
}

/// Objects of a kind that the cluster may have or not: what the mesh's own language describes, and what stands beside it.
pub(super) fn described(
    client: Client,
    watched: Watched,
    api_version: &str,
) -> BoxStream<'static, Vec<Sight>> {
    let objects = Api::<DynamicObject>::all_with(client, &resource(watched, api_version));
    let mut list = Vec::new();
    let read = move |event| match event {
        Event::Init => {
            list.clear();
            Vec::new()
        }
        Event::InitApply(object) => {
            list.push(object);
            Vec::new()
        }
        Event::InitDone => vec![Sight::Found(watched, std::mem::take(&mut list))],
        Event::Apply(object) => vec![Sight::Put(watched, Box::new(object))],
        Event::Delete(object) => vec![Sight::Gone(watched, Box::new(object))],
    };
    events(objects, watched, read)
}

/// How the API server is asked for a kind.
pub(super) fn resource(watched: Watched, api_version: &str) -> ApiResource {
    let (kind, plural) = names(watched);
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), plural)
}

/// Every event of one kind, in all namespaces, as sights. Errors are told, and tried over.
fn events<K>(
    api: Api<K>,
    watched: Watched,
    read: impl FnMut(Event<K>) -> Vec<Sight> + Send + 'static,
) -> BoxStream<'static, Vec<Sight>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    events_by(api, watcher::Config::default(), watched, read)
}

/// The same of those that the configuration chooses.
fn events_by<K>(
    api: Api<K>,
    config: watcher::Config,
    watched: Watched,
    mut read: impl FnMut(Event<K>) -> Vec<Sight> + Send + 'static,
) -> BoxStream<'static, Vec<Sight>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let events = watching(api, config.page_size(PAGE));
    let mut complaints = Complaints::default();
    let plural = watched.name();
    let sights = events.map(move |event| match event {
        Ok(event) => {
            complaints.end(plural);
            read(event)
        }
        // Its definition is not installed, or not any more.
        Err(error) if has_status(&error, StatusCode::NOT_FOUND) => {
            complaints.miss(plural);
            vec![Sight::NoKind(watched)]
        }
        Err(error) => {
            complaints.complain(plural, &error);
            Vec::new()
        }
    });
    sights.boxed()
}

/// Lists and watches without an end, and pauses after errors. The API server may have forgotten what a watch is to go on from: where an event says so,
/// kube's own watcher lists anew; where the answer's status does, it would ask for the same for ever, and is begun again.
pub(super) fn watching<K>(
    api: Api<K>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    type Begun<K> = BoxStream<'static, watcher::Result<Event<K>>>;
    let config = config.timeout(LASTS);
    let events = stream::unfold(None, move |begun: Option<Begun<K>>| {
        let begin = || watcher::watcher(api.clone(), config.clone()).boxed();
        let mut events = begun.unwrap_or_else(begin);
        async move {
            let event = events.next().await?;
            let is_gone = |error| has_status(error, StatusCode::GONE);
            let is_over = event.as_ref().is_err_and(is_gone);
            Some((event, (!is_over).then_some(events)))
        }
    });
    // kube says that a list begins before it has asked for one. Here it begins with the first answer: a refused one is no sign that all is well again.
    let mut begins = false;
    events.default_backoff().flat_map(move |event| {
        let is_first = std::mem::replace(&mut begins, matches!(event, Ok(Event::Init)));
        let first = (is_first && event.is_ok()).then_some(Ok(Event::Init));
        let event = Some(event).filter(|event| !matches!(event, Ok(Event::Init)));
        stream::iter(first.into_iter().chain(event))
    })
}

/// Whether the API server has answered with this status.
fn has_status(error: &watcher::Error, code: StatusCode) -> bool {
    use watcher::Error::{InitialListFailed, WatchFailed, WatchStartFailed};
    let (InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error)) = error else {
        return false;
    };
    matches!(error, kube::Error::Api(status) if status.code == code.as_u16())
}

/// Gathers a list until it is complete.
struct Listing<F> {
    kind: Watched,
    read: F,
    list: Option<Vec<Seen>>,
}

impl<F> Listing<F> {
    const fn new(kind: Watched, read: F) -> Self {
        Self {
            kind,
            read,
            list: None,
        }
    }

    fn take<K>(&mut self, event: Event<K>) -> Vec<Sight>
    where
        F: FnMut(&K) -> Option<(Key, Option<Seen>)>,
    {
        match event {
            Event::Init => {
                self.list = Some(Vec::new());
                Vec::new()
            }
            Event::InitApply(object) => {
                let seen = (self.read)(&object).and_then(|(_, seen)| seen);
                self.list.get_or_insert_default().extend(seen);
                Vec::new()
            }
            Event::InitDone => {
                let list = self.list.take().unwrap_or_default();
                vec![Sight::List(self.kind, list)]
            }
            Event::Apply(object) => match (self.read)(&object) {
                Some((_, Some(seen))) => vec![Sight::Saw(seen)],
                Some((key, None)) => vec![Sight::Lost(key)],
                None => Vec::new(),
            },
            Event::Delete(object) => {
                let read = (self.read)(&object);
                read.map(|(key, _)| Sight::Lost(key)).into_iter().collect()
            }
        }
    }
}

/// Says that a kind cannot be watched: once at first, then seldom; and that it can again.
#[derive(Default)]
struct Complaints {
    last: Option<Instant>,
    is_missing: bool,
}

impl Complaints {
    fn complain(&mut self, plural: &str, error: &dyn std::error::Error) {
        let due = self
            .last
            .is_none_or(|last| last.elapsed() >= COMPLAIN_EVERY);
        if due {
            self.last = Some(Instant::now());
            let error = full_text(error);
            tracing::warn!(kind = plural, %error, "cannot watch this kind in Kubernetes; keeping the cached objects");
        }
    }

    fn miss(&mut self, plural: &str) {
        if !std::mem::replace(&mut self.is_missing, true) {
            tracing::info!(
                kind = plural,
                "this kind is not installed in Kubernetes; checking again periodically"
            );
        }
    }

    fn end(&mut self, plural: &str) {
        let was_missing = std::mem::take(&mut self.is_missing);
        if self.last.take().is_some() || was_missing {
            tracing::info!(kind = plural, "watch resumed");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicU32, Ordering};

    use serde_json::{Value, json};
    use tokio::sync::mpsc;

    use super::*;
    use crate::k8s::stub;

    /// How many services are in each of the first two lists, where the first watch is answered like this. Each list has one more.
    async fn listed_twice(status: StatusCode, answer: Value) -> [usize; 2] {
        let lists = AtomicU32::new(0);
        let client = stub::silent_client(move |path, _| match path {
            "/api/v1/services" => {
                let service = |number: u32| {
                    json!({
                        "metadata": {"namespace": "shop", "name": format!("web-{number}"), "uid": "u", "resourceVersion": "1"},
                        "spec": {"ports": [{"port": 80}]},
                    })
                };
                let numbers = 0..=lists.fetch_add(1, Ordering::Relaxed);
                let items: Vec<Value> = numbers.map(service).collect();
                let list = json!({
                    "apiVersion": "v1", "kind": "ServiceList", "metadata": {"resourceVersion": "1"}, "items": items,
                });
                Some((StatusCode::OK, list))
            }
            "/api/v1/services?watch" if lists.load(Ordering::Relaxed) == 1 => {
                Some((status, answer.clone()))
            }
            _ => None,
        });
        let sights = services(client).flat_map(stream::iter);
        let counts = sights.take(2).map(|sight| match sight {
            Sight::List(_, seen) => seen.len(),
            other => panic!("{other:?}"),
        });
        let counts = tokio::time::timeout(Duration::from_secs(30), counts.collect::<Vec<_>>());
        counts.await.unwrap().try_into().unwrap()
    }

    /// What the API server says of a watch that it cannot go on with.
    fn forgotten() -> Value {
        json!({
            "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure", "reason": "Expired", "code": 410,
            "message": "too old resource version: 1 (7)",
        })
    }

    #[tokio::test]
    async fn what_the_api_server_has_forgotten_is_listed_anew_and_nothing_is_lost_meanwhile() {
        let forgotten = forgotten();
        let event = json!({"type": "ERROR", "object": forgotten});
        let (by_event, by_status) = tokio::join!(
            listed_twice(StatusCode::OK, event),
            listed_twice(StatusCode::GONE, forgotten)
        );
        assert_eq!([by_event, by_status], [[1, 2]; 2]);
    }

    #[tokio::test]
    async fn a_watch_ends_before_a_server_that_has_died_has_hidden_much() {
        let (notes, mut asked) = mpsc::unbounded_channel();
        let client = stub::silent_client(move |path, sent| match path {
            "/api/v1/services?watch" => {
                notes.send(sent).unwrap();
                None
            }
            _ => {
                let list = json!({
                    "apiVersion": "v1", "kind": "ServiceList", "metadata": {"resourceVersion": "1"}, "items": [],
                });
                Some((StatusCode::OK, list))
            }
        });
        let watching = services(client).for_each(|_| std::future::ready(()));
        let seconds = tokio::select! {
            () = watching => panic!("it is watched no longer"),
            seconds = asked.recv() => seconds.unwrap(),
        };
        assert_eq!(seconds, "30");
    }

    #[tokio::test]
    async fn a_list_begins_where_there_is_one() {
        let asked = AtomicU32::new(0);
        let client = stub::silent_client(move |path, _| match path {
            "/api/v1/services" => Some(match asked.fetch_add(1, Ordering::Relaxed) {
                0 => (StatusCode::NOT_FOUND, json!({})),
                _ => {
                    let list = json!({
                        "apiVersion": "v1", "kind": "ServiceList", "metadata": {"resourceVersion": "1"}, "items": [],
                    });
                    (StatusCode::OK, list)
                }
            }),
            _ => None,
        });
        let services = Api::<core::Service>::all(client);
        let events = watching(services, watcher::Config::default()).take(3);
        let events = events.map(|event| match event {
            Ok(Event::Init) => "begins",
            Ok(Event::InitDone) => "is whole",
            Ok(other) => panic!("{other:?}"),
            Err(_) => "is refused",
        });
        let limit = Duration::from_secs(30);
        let events = tokio::time::timeout(limit, events.collect::<Vec<_>>());
        let events = events.await.unwrap();
        assert_eq!(events, ["is refused", "begins", "is whole"]);
    }

    #[tokio::test]
    async fn a_node_that_went_while_nobody_watched_is_forgotten() {
        let lists = AtomicU32::new(0);
        let client = stub::silent_client(move |path, _| match path {
            "/api/v1/nodes" => {
                let name = format!("node-{}", lists.fetch_add(1, Ordering::Relaxed));
                let list = json!({
                    "apiVersion": "v1", "kind": "NodeList", "metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": name}}],
                });
                Some((StatusCode::OK, list))
            }
            "/api/v1/nodes?watch" if lists.load(Ordering::Relaxed) == 1 => {
                Some((StatusCode::GONE, forgotten()))
            }
            _ => None,
        });
        let localities = Localities::default();
        let mut sights = nodes(client, localities.clone());
        let only_the_new_one = async {
            while !localities.lock().unwrap().keys().eq(["node-1"]) {
                sights.next().await;
            }
        };
        let limit = Duration::from_secs(30);
        let seen = tokio::time::timeout(limit, only_the_new_one).await;
        seen.unwrap();
    }
}
