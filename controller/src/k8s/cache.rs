//! What there is of a small kind, kept up to date by a watch, for those who must know at once.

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
use crate::manifest::format::StringFormat;
use crate::supervise::Stage;
use crate::telemetry::error_chain;

/// A pod waits for it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Objects by the key that the watch derives from each.
pub(super) type CachedObjects<K> = OrdMap<String, Arc<K>>;

/// Objects of one kind.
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
    /// Watches until the stage stops. Each object is known `by` something of its own; one without that is left out.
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

    /// What there is by now.
    pub(super) fn snapshot(&self) -> CachedObjects<K> {
        self.0.borrow().clone()
    }

    /// Says whenever something has changed.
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

/// The cluster's namespaces. Cheap to clone.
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
    /// Watches them until the stage stops.
    pub fn start(stage: &Stage, client: Client) -> Self {
        let config = watcher::Config::default();
        let key_fn = |namespace: &Namespace| Some(namespace.name_any());
        let sender = WatchCache::start(stage, client.clone(), config, key_fn);
        Self {
            client,
            cache: sender,
        }
    }

    /// The metadata of one. One that is not known yet, or no longer, is asked for.
    ///
    /// # Errors
    /// There is none of the name, or the API server does not answer.
    pub async fn metadata(&self, name: &str) -> Result<Value, String> {
        let cached = self.cache.snapshot().get(name).cloned();
        match cached {
            Some(cached) => metadata_json(&cached),
            None => self.fetch_metadata(name).await,
        }
    }

    /// The same as the API server has it, however little time the watch had to tell of it.
    ///
    /// # Errors
    /// As above.
    pub async fn fetch_metadata(&self, name: &str) -> Result<Value, String> {
        // It becomes a part of the path that is asked for, and whoever reaches the webhook chooses it: `maille-system/secrets/…` is one that controllers may read.
        // Of one that is too long for a path kube makes no error where the server's own address has a path: it panics.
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
