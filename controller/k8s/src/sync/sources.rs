//! The event sources of the sync loop: one stream of translated watch events per kind.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::StatusCode;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::DynamicObject;
use kube::runtime::watcher::{Config, Event};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::pending::{ItemKey, ObservedItem, is_policy_input};
use super::pod_order::PodChange;
use super::resource_index::{mesh_metadata, object_key};
use crate::client::versions::ServedVersions;
use crate::client::watch::{WatchedKind, api_resource, has_status};
use crate::client::watch::{is_interruption, list_again_after, list_and_watch};
use crate::translate;
use crate::translate::endpoint_slices::{self, SliceIndex};
use crate::translate::reference_grant::GATEWAY_API;
use crate::translate::topology::{self, ZoneCapacity};
use controller_core::util::rate_limit::{Rate, TokenBucket};
use controller_core::util::telemetry::error_chain;
use controller_model::kinds::{NamespaceSpec, Object};
use controller_model::{Instance, Kind, Name, ObjectKey, ObservedObject};

pub(super) const PAGE_SIZE: u32 = 500;
/// Interval of API version discovery. CRDs can be upgraded while the controller is watching.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a failed discovery.
const DISCOVERY_RETRY: Duration = Duration::from_secs(1);
/// Rate limit for the error logs of one kind.
const LOG_RATE: Rate = Rate::new(1, Duration::from_secs(30));

/// An event from a watch.
#[derive(Debug)]
pub(super) enum WatchEvent {
    /// A complete list.
    List(WatchedKind, Vec<ObservedItem>),
    Pod(PodEvent),
    /// A new or changed object.
    Upserted(ObservedItem),
    /// An object that was deleted or has stopped being relevant to the mesh.
    Deleted(ItemKey),
    /// A node's locality.
    NodeLocality(String, String),
    /// The capacity of each zone.
    Zones(ZoneCapacity),
    /// The start of a list of a custom resource kind. An unfinished one is abandoned.
    ResourceListStarted(WatchedKind),
    /// A resource of that list.
    ResourceListed(WatchedKind, Box<DynamicObject>),
    /// That list is complete.
    ResourceListEnded(WatchedKind),
    /// A new or changed custom resource.
    ResourceUpserted(WatchedKind, Box<DynamicObject>),
    /// A deleted custom resource.
    ResourceDeleted(WatchedKind, Box<DynamicObject>),
    /// A Secret or a ConfigMap changed or was deleted. Without a name, any of them may have.
    Touched(Kind, Option<Name>),
    /// The cluster does not serve this kind.
    KindNotServed(WatchedKind),
    /// Changes of an input of the policies may be missed until its next list.
    Interrupted(WatchedKind),
    /// The Gateway API versions that the cluster serves.
    ServedVersions(ServedVersions),
}

/// An event from the list or the watch of pods.
#[derive(Debug)]
pub(super) enum PodEvent {
    Watched(PodChange),
    /// The watch has delivered every event up to this version.
    Bookmark(u64),
    /// The watch continues at this version, and has lost events before it.
    Skipped(u64),
    /// A list is about to be requested.
    ListStarted,
    /// A pod of the list at `version`.
    Listed {
        version: u64,
        pod: Box<Instance>,
    },
    /// The list at this version is complete.
    ListEnded(u64),
}

impl WatchEvent {
    pub(super) const fn ends_list(&self) -> bool {
        matches!(
            self,
            Self::List(..) | Self::Pod(PodEvent::ListEnded(_)) | Self::ResourceListEnded(_)
        )
    }
}

/// The events of one watch, in batches.
pub(super) type EventStream = BoxStream<'static, Vec<WatchEvent>>;

/// Each node's `<region>/<zone>`, for translating pods.
pub(super) type Localities = Arc<Mutex<BTreeMap<String, String>>>;

/// Watches nodes. If pods arrive first, known ones keep their locality and new ones get it
/// later.
pub(super) fn nodes(client: Client, localities: Localities) -> EventStream {
    let api = Api::<core::Node>::all(client);
    let mut nodes = topology::NodeCapacities::default();
    let mut listed = BTreeSet::<String>::new();
    watch(api, Config::default(), WatchedKind::Nodes, move |event| {
        let zones = nodes.handle_event(&event).map(WatchEvent::Zones);
        let mut out: Vec<WatchEvent> = zones.into_iter().collect();
        let mut by_node = localities.lock();
        match &event {
            Event::Init => listed.clear(),
            Event::InitApply(node) => listed.extend([node.name_any()]),
            // Nodes may have been deleted while no watch was running.
            Event::InitDone => by_node.retain(|name, _| listed.contains(name)),
            Event::Delete(node) => drop(by_node.remove(&node.name_any())),
            Event::Apply(_) => {}
        }
        let (Event::Apply(node) | Event::InitApply(node)) = event else {
            return out;
        };
        if let Some(name) = node.metadata.name.clone() {
            let locality = translate::locality(&node);
            let before = by_node.insert(name.clone(), locality.clone());
            if before.as_ref() != Some(&locality) {
                out.push(WatchEvent::NodeLocality(name, locality));
            }
        }
        out
    })
}

/// Watches namespaces.
pub(super) fn namespaces(client: Client) -> EventStream {
    let watched = WatchedKind::Namespaces;
    let handler = translate_events(watched, |namespace: &core::Namespace| {
        let name = namespace.metadata.name.clone()?;
        let item = ObservedItem::Namespace(name.clone());
        Some((ItemKey::Namespace(name), Some(item)))
    });
    watch(Api::all(client), Config::default(), watched, handler)
}

/// Watches the labels of namespaces, by which listeners and mesh-wide policies select them.
pub(super) fn namespace_labels(client: Client) -> EventStream {
    let watched = WatchedKind::Objects(Kind::Namespace);
    let handler = translate_events(watched, |namespace: &core::Namespace| {
        let key = object_key(Kind::Namespace, &namespace.metadata);
        let object = Object {
            metadata: mesh_metadata(&key, &namespace.metadata),
            spec: NamespaceSpec {},
        };
        let observed = ObservedObject {
            key: key.clone(),
            json: object.to_json(),
            source: translate::source(&namespace.metadata)?,
            manager: String::new(),
        };
        Some((ItemKey::Object(key), Some(ObservedItem::Object(observed))))
    });
    watch(Api::all(client), Config::default(), watched, handler)
}

/// Watches Services.
pub(super) fn services(client: Client) -> EventStream {
    let watched = WatchedKind::Objects(Kind::Service);
    let handler = translate_events(watched, |service: &core::Service| {
        let name = translate::name(&service.metadata)?;
        let dropped = translate::dropped_ports(service);
        if dropped > 0 {
            tracing::warn!(service = %name, left_out = dropped, "a Service has more ports than the mesh supports; traffic to its last ports is sent in plaintext. Split the Service");
        }
        let item = if topology::is_auto(&service.metadata) {
            topology::variants(service).map(ObservedItem::Auto)
        } else {
            translate::service(service).map(ObservedItem::Object)
        };
        Some((ItemKey::Object(ObjectKey::new(Kind::Service, name)), item))
    });
    watch(Api::all(client), Config::default(), watched, handler)
}

/// Watches manually managed EndpointSlices.
pub(super) fn slices(client: Client) -> EventStream {
    let mut index = SliceIndex::default();
    let mut list = Vec::new();
    let to_item = |pod: Instance| ObservedItem::Pod(Box::new(pod));
    let api = Api::<EndpointSlice>::all(client);
    let config = Config::default().labels(endpoint_slices::MANUAL_SLICES);
    let watched = WatchedKind::Slices;
    watch(api, config, watched, move |event| {
        let deleted = |name| WatchEvent::Deleted(ItemKey::Pod(name));
        match event {
            Event::Init => {
                index = SliceIndex::default();
                list.clear();
                Vec::new()
            }
            Event::InitApply(slice) => {
                let (endpoints, _) = index.put(&slice);
                list.extend(endpoints.into_iter().map(to_item));
                Vec::new()
            }
            Event::InitDone => vec![WatchEvent::List(watched, std::mem::take(&mut list))],
            Event::Apply(slice) => {
                let (endpoints, removed) = index.put(&slice);
                let endpoints = endpoints
                    .into_iter()
                    .map(|pod| WatchEvent::Upserted(to_item(pod)));
                endpoints.chain(removed.into_iter().map(deleted)).collect()
            }
            Event::Delete(slice) => index.remove(&slice).into_iter().map(deleted).collect(),
        }
    })
}

/// Polls the Gateway API versions that the cluster serves.
pub(super) fn poll_versions(client: Client) -> EventStream {
    let mut error_log = WatchErrorLog::default();
    let polls = stream::unfold((client, Duration::ZERO), |(client, delay)| async move {
        tokio::time::sleep(delay).await;
        let response = tokio::time::timeout(DISCOVERY_INTERVAL, discover_versions(&client)).await;
        let result =
            response.unwrap_or_else(|elapsed| Err(kube::Error::Service(Box::new(elapsed))));
        let delay = if result.is_ok() {
            DISCOVERY_INTERVAL
        } else {
            DISCOVERY_RETRY
        };
        Some((result, (client, delay)))
    });
    let out = polls.map(move |result| match result {
        Ok(served) => {
            error_log.on_success(GATEWAY_API);
            vec![WatchEvent::ServedVersions(served)]
        }
        Err(error) => {
            error_log.on_error(GATEWAY_API, &error);
            Vec::new()
        }
    });
    out.boxed()
}

async fn discover_versions(client: &Client) -> Result<ServedVersions, kube::Error> {
    let groups = client.list_api_groups().await?.groups.into_iter();
    let mut served = ServedVersions::new();
    for group in groups.filter(|group| group.name == GATEWAY_API) {
        for version in group.versions {
            let kinds = client.list_api_group_resources(&version.group_version);
            let kinds = kinds.await?.resources.into_iter().map(|kind| kind.name);
            served.insert(version.version, kinds.collect());
        }
    }
    Ok(served)
}

/// Watches a custom resource kind, whose CRD may not be installed.
pub(super) fn custom_resources(
    client: Client,
    watched: WatchedKind,
    api_version: &str,
) -> EventStream {
    let objects = Api::<DynamicObject>::all_with(client, &api_resource(watched, api_version));
    let convert = move |event| {
        vec![match event {
            Event::Init => WatchEvent::ResourceListStarted(watched),
            Event::InitApply(object) => WatchEvent::ResourceListed(watched, Box::new(object)),
            Event::InitDone => WatchEvent::ResourceListEnded(watched),
            Event::Apply(object) => WatchEvent::ResourceUpserted(watched, Box::new(object)),
            Event::Delete(object) => WatchEvent::ResourceDeleted(watched, Box::new(object)),
        }]
    };
    watch(objects, Config::default(), watched, convert)
}

/// Watches the objects that `config` selects and converts their events. Errors are logged and
/// retried.
pub(super) fn watch<K>(
    api: Api<K>,
    config: Config,
    watched: WatchedKind,
    mut convert: impl FnMut(Event<K>) -> Vec<WatchEvent> + Send + 'static,
) -> EventStream
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (config, is_policy_input) = (config.page_size(PAGE_SIZE), is_policy_input(watched));
    // A resumed watch does not show when it has caught up, so only a list ends an interruption.
    let events = if is_policy_input {
        list_again_after(api, config, is_interruption).boxed()
    } else {
        list_and_watch(api, config).boxed()
    };
    let mut error_log = WatchErrorLog::default();
    let plural = watched.name();
    let out = events.map(move |event| match event {
        Ok(event) => {
            error_log.on_success(plural);
            convert(event)
        }
        // The CRD is not installed.
        Err(error) if has_status(&error, StatusCode::NOT_FOUND) => {
            error_log.on_missing(plural);
            vec![WatchEvent::KindNotServed(watched)]
        }
        Err(error) => {
            error_log.on_error(plural, &error);
            let is_interrupted = is_policy_input && is_interruption(&error);
            Vec::from_iter(is_interrupted.then_some(WatchEvent::Interrupted(watched)))
        }
    });
    out.boxed()
}

/// Returns a handler that translates each object with `convert`, and collects the pages of a list
/// until it is complete.
pub(super) fn translate_events<K>(
    kind: WatchedKind,
    convert: impl Fn(&K) -> Option<(ItemKey, Option<ObservedItem>)>,
) -> impl FnMut(Event<K>) -> Vec<WatchEvent> {
    let mut list = Vec::new();
    move |event| {
        let translated = match event {
            Event::Init => {
                list.clear();
                None
            }
            Event::InitApply(object) => {
                list.extend(convert(&object).and_then(|(_, item)| item));
                None
            }
            Event::InitDone => Some(WatchEvent::List(kind, std::mem::take(&mut list))),
            Event::Apply(object) => convert(&object)
                .map(|(key, item)| item.map_or(WatchEvent::Deleted(key), WatchEvent::Upserted)),
            Event::Delete(object) => convert(&object).map(|(key, _)| WatchEvent::Deleted(key)),
        };
        translated.into_iter().collect()
    }
}

/// Rate-limited logging of a watch's errors and its recovery.
#[derive(Default)]
pub(super) struct WatchErrorLog {
    /// `None` unless the watch is failing.
    errors: Option<TokenBucket>,
    is_missing: bool,
}

impl WatchErrorLog {
    pub(super) fn on_error(&mut self, plural: &str, error: &dyn std::error::Error) {
        let errors = self.errors.get_or_insert_default();
        if errors.try_acquire(LOG_RATE, Instant::now()).is_ok() {
            let error = error_chain(error);
            tracing::warn!(kind = plural, %error, "cannot watch this kind in Kubernetes; keeping the cached objects");
        }
    }

    fn on_missing(&mut self, plural: &str) {
        if !std::mem::replace(&mut self.is_missing, true) {
            tracing::info!(
                kind = plural,
                "this kind is not installed in Kubernetes; checking again periodically"
            );
        }
    }

    pub(super) fn on_success(&mut self, plural: &str) {
        let was_missing = std::mem::take(&mut self.is_missing);
        if self.errors.take().is_some() || was_missing {
            tracing::info!(kind = plural, "watch resumed");
        }
    }
}

#[cfg(test)]
mod tests;
