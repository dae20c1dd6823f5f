//! Watch-backed cache (reflector) of a small kind, for lookups without a request.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use http::StatusCode;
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

use super::watch::{has_status, list_and_watch};
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::error_chain;
use controller_model::kinds::StringFormat;

/// Short, because a pod's admission waits for the lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Objects by the key that the watch derives from each.
pub(crate) type CachedObjects<K> = OrdMap<String, Arc<K>>;

/// Cache of the objects of one kind.
#[derive(Debug, Clone)]
pub struct WatchCache<K: Clone>(watch::Receiver<CachedObjects<K>>);

impl<K> WatchCache<K>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    /// Watches until the stage stops. `key_fn` returns an object's key, or `None` to skip the
    /// object.
    pub(crate) fn start(
        stage: &Stage,
        client: Client,
        config: watcher::Config,
        key_fn: fn(&K) -> Option<String>,
    ) -> Self
    where
        K: Resource<DynamicType = ()>,
    {
        Self::start_with(stage, Api::all(client), config, key_fn)
    }

    /// Like [`Self::start`], for a kind whose CRD may not be installed.
    pub(crate) fn start_with(
        stage: &Stage,
        api: Api<K>,
        config: watcher::Config,
        key_fn: fn(&K) -> Option<String>,
    ) -> Self {
        let (sender, receiver) = watch::channel(CachedObjects::new());
        let name = format!("kubernetes: {}", plural(&api));
        stage.spawn_until_stopped(&name, reflect(api, config, key_fn, sender));
        Self(receiver)
    }

    /// Returns the cached objects.
    pub(crate) fn snapshot(&self) -> CachedObjects<K> {
        self.0.borrow().clone()
    }

    /// Returns a stream that yields on every change.
    pub fn changes(&self) -> impl Stream<Item = ()> + Send + use<K> {
        WatchStream::from_changes(self.0.clone()).map(drop)
    }
}

fn plural<K: Resource>(api: &Api<K>) -> String {
    api.resource_url()
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// Publishes the objects after each complete list and each change, until the future is dropped.
pub(crate) async fn reflect<K>(
    api: Api<K>,
    config: watcher::Config,
    key_fn: fn(&K) -> Option<String>,
    sender: watch::Sender<CachedObjects<K>>,
) where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let kind = plural(&api);
    let mut events = std::pin::pin!(list_and_watch(api, config));
    let mut listed = CachedObjects::new();
    let mut is_failing = false;
    while let Some(event) = events.next().await {
        let event = match event {
            Ok(event) => event,
            // The CRD is not installed.
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => continue,
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    let error = error_chain(&error);
                    warn!(kind, %error, "cannot watch this kind in Kubernetes; keeping the cached objects");
                }
                continue;
            }
        };
        if std::mem::take(&mut is_failing) {
            info!(kind, "watch resumed");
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
                    sender.send_modify(|objects| drop(objects.insert(key, Arc::new(object))));
                }
            }
            Event::Delete(object) => {
                if let Some(key) = key_fn(&object) {
                    sender.send_modify(|objects| drop(objects.remove(&key)));
                }
            }
        }
    }
}

/// Cache of the cluster's namespaces. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NamespaceCache {
    api: Api<Namespace>,
    pub cache: WatchCache<Namespace>,
}

impl NamespaceCache {
    /// Watches namespaces until the stage stops.
    pub fn start(stage: &Stage, client: Client) -> Self {
        let config = watcher::Config::default();
        let key_fn = |namespace: &Namespace| Some(namespace.name_any());
        Self {
            api: Api::all(client.clone()),
            cache: WatchCache::start(stage, client, config, key_fn),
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
        let result = tokio::time::timeout(LOOKUP_TIMEOUT, self.api.get(name)).await;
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
    use crate::stub;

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
        let namespaces = NamespaceCache {
            api: Api::all(client),
            cache,
        };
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
