//! The event sources that only gateways need, apart from those of custom resources.

use std::fmt::Debug;

use futures_util::{StreamExt, stream};
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{Config, Event};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;

use super::sources::{EventStream, WatchEvent, watch};
use crate::client::watch::WatchedKind;
use crate::translate;
use controller_model::Kind;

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
