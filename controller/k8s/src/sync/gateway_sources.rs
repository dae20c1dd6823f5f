//! The event sources that only gateways need, apart from those of custom resources.

use std::fmt::Debug;

use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1 as core;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{Config, Event};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;

use super::pending::{ItemKey, ObservedItem};
use super::resource_index::{mesh_metadata, object_key};
use super::sources::{EventStream, WatchEvent, translate_events, watch};
use crate::client::watch::WatchedKind;
use crate::translate;
use controller_model::kinds::{NamespaceSpec, Object};
use controller_model::{Kind, ObservedObject};

/// Watches the labels of namespaces, by which listeners select routes.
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

/// Watches which objects of a kind change. The API server sends only their metadata, and none of it
/// is retained.
pub(super) fn touched<K>(client: Client, kind: Kind) -> EventStream
where
    K: Resource<DynamicType = ()> + 'static,
    PartialObjectMeta<K>: Clone + DeserializeOwned + Debug + Send,
{
    let convert = move |event: Event<PartialObjectMeta<K>>| match event {
        Event::Init | Event::InitApply(_) => Vec::new(),
        Event::InitDone => vec![WatchEvent::Touched(kind, None)],
        Event::Apply(object) | Event::Delete(object) => {
            vec![WatchEvent::Touched(kind, translate::name(&object.metadata))]
        }
    };
    let api = Api::<PartialObjectMeta<K>>::all(client);
    watch(api, Config::default(), WatchedKind::Objects(kind), convert)
}

/// Reports that a kind has no objects, which deletes those that were synced while gateways were
/// enabled.
pub(super) fn disabled(kind: Kind) -> EventStream {
    let empty = WatchEvent::List(WatchedKind::Objects(kind), Vec::new());
    stream::iter([vec![empty]]).chain(stream::pending()).boxed()
}
