//! Watch-backed cache (reflector) of a small kind, for lookups without a request.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use imbl::OrdMap;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tracing::{info, warn};

use super::watch::list_and_watch;
use crate::model::kinds::StringFormat;
use crate::supervise::Stage;
use crate::telemetry::error_chain;

/// Short, because a pod's admission waits for the lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Objects by the key that the watch derives from each.
pub(super) type CachedObjects<K> = OrdMap<String, Arc<K>>;

/// Cache of the objects of one kind.
#[derive(Debug)]
pub(super) struct WatchCache<K: Clone>(watch::Receiver<CachedObjects<K>>);

impl<K: Clone> Clone for WatchCache<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> WatchCache<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    /// Watches until the stage stops. `key_fn` returns an object's key, or `None` to skip the
    /// object.
    pub(super) fn start(
        stage: &Stage,
        client: Client,
        config: watcher::Config,
        key_fn: fn(&K) -> Option<String>,
    ) -> Self {
        let (sender, receiver) = watch::channel(CachedObjects::new());
        let stopping = stage.stopping();
        stage.spawn_critical(&format!("kubernetes: {}", K::plural(&())), async move {
            tokio::select! {
                () = stopping.cancelled() => {}
                () = reflect(Api::all(client), config, key_fn, sender) => {}
            }
        });
        Self(receiver)
    }

    /// Returns the cached objects.
    pub(super) fn snapshot(&self) -> CachedObjects<K> {
        self.0.borrow().clone()
    }

    /// Returns a stream that yields on every change.
    pub(super) fn changes(&self) -> impl Stream<Item = ()> + Send + use<K> {
        WatchStream::from_changes(self.0.clone()).map(drop)
    }
}

async fn reflect<K>(
    api: Api<K>,
    config: watcher::Config,
    key_fn: fn(&K) -> Option<String>,
    sender: watch::Sender<CachedObjects<K>>,
) where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut events = std::pin::pin!(list_and_watch(api, config));
    let mut listed = CachedObjects::new();
    let mut is_failing = false;
    while let Some(event) = events.next().await {
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    let error = error_chain(&error);
                    warn!(kind = &*K::plural(&()), %error, "cannot watch this kind in Kubernetes; keeping the cached objects");
                }
                continue;
            }
        };
        if std::mem::take(&mut is_failing) {
            info!(kind = &*K::plural(&()), "watch resumed");
        }
        match event {
            Event::Init => listed = CachedObjects::new(),
            Event::InitApply(object) => {
                if let Some(key) = key_fn(&object) {
                    listed.insert(key, Arc::new(object));
                }
            }
            Event::InitDone => drop(sender.send_replace(std::mem::take(&mut listed))),
            Event::Apply(object) => {
                if let Some(key) = key_fn(&object) {
                    sender.send_modify(|sender| drop(sender.insert(key, Arc::new(object))));
                }
            }
            Event::Delete(object) => {
                if let Some(key) = key_fn(&object) {
                    sender.send_modify(|sender| drop(sender.remove(&key)));
                }
            }
        }
    }
}

/// Cache of the cluster's namespaces. Cheap to clone.
#[derive(Clone)]
pub struct NamespaceCache {
    client: Client,
    pub(super) cache: WatchCache<Namespace>,
}

impl std::fmt::Debug for NamespaceCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Namespaces")
    }
}

impl NamespaceCache {
    /// Watches namespaces until the stage stops.
    pub fn start(stage: &Stage, client: Client) -> Self {
        let config = watcher::Config::default();
        let key_fn = |namespace: &Namespace| Some(namespace.name_any());
        let sender = WatchCache::start(stage, client.clone(), config, key_fn);
        Self {
            client,
            cache: sender,
        }
    }

    /// Returns a namespace's metadata. On a cache miss, fetches it from the API server.
    ///
    /// Fails if the namespace does not exist or the API server does not respond.
    pub async fn metadata(&self, name: &str) -> Result<Value, String> {
        let cached = self.cache.snapshot().get(name).cloned();
        match cached {
            Some(cached) => metadata_json(&cached),
            None => self.fetch_metadata(name).await,
        }
    }

    /// Like [`Self::metadata`], but bypasses the cache, which may lag.
    pub async fn fetch_metadata(&self, name: &str) -> Result<Value, String> {
        // The name becomes part of the request path, and any client of the webhook can choose it:
        // controllers may read `maille-system/secrets/…`, for example. kube also panics on an
        // overlong name if the server's URL has a path.
        StringFormat::Label.check(name)?;
        let api: Api<Namespace> = Api::all(self.client.clone());
        let result = tokio::time::timeout(LOOKUP_TIMEOUT, api.get(name)).await;
        let result = result.map_err(|_| "the request to the API server timed out".to_owned())?;
        metadata_json(&result.map_err(|error| error_chain(&error))?)
    }
}

fn metadata_json(namespace: &Namespace) -> Result<Value, String> {
    let metadata = ObjectMeta {
        managed_fields: None,
        ..namespace.metadata.clone()
    };
    serde_json::to_value(metadata).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::k8s::stub;

    #[tokio::test]
    async fn only_valid_namespace_names_are_looked_up() {
        let client = stub::client(|path, _| {
            assert_eq!(path, "/api/v1/namespaces/shop");
            let metadata = json!({"name": "shop"});
            let shop = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
            (StatusCode::OK, shop)
        });
        let (_, receiver) = watch::channel(CachedObjects::new());
        let cache = WatchCache(receiver);
        let namespaces = NamespaceCache { client, cache };
        assert!(namespaces.metadata("shop").await.is_ok());
        for other in [
            "maille-system/secrets/maille-secrets",
            "shop/status",
            "shop?pretty=true",
            "..",
            "",
            "a".repeat(64).as_str(),
        ] {
            assert!(namespaces.metadata(other).await.is_err(), "{other}");
        }
    }
}
