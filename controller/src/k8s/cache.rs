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

use super::watch::watching;
use crate::manifest::format::Format;
use crate::supervise::Stage;
use crate::telemetry::full_text;

/// A pod waits for it.
const LOOK_UP_LIMIT: Duration = Duration::from_secs(2);

/// Objects by the key that the watch derives from each.
pub(super) type Objects<K> = OrdMap<String, Arc<K>>;

/// Objects of one kind.
#[derive(Debug)]
pub(super) struct Known<K: Clone>(watch::Receiver<Objects<K>>);

impl<K: Clone> Clone for Known<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> Known<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    /// Watches until the stage stops. Each object is known `by` something of its own; one without that is left out.
    pub(super) fn follow(
        stage: &Stage,
        client: Client,
        config: watcher::Config,
        by: fn(&K) -> Option<String>,
    ) -> Self {
        let (known, seen) = watch::channel(Objects::new());
        let stopping = stage.stopping();
        stage.vital(&format!("kubernetes: {}", K::plural(&())), async move {
            tokio::select! {
                () = stopping.cancelled() => {}
                () = follow(Api::all(client), config, by, known) => {}
            }
        });
        Self(seen)
    }

    /// What there is by now.
    pub(super) fn now(&self) -> Objects<K> {
        self.0.borrow().clone()
    }

    /// Says whenever something has changed.
    pub(super) fn changes(&self) -> impl Stream<Item = ()> + Send + use<K> {
        WatchStream::from_changes(self.0.clone()).map(drop)
    }
}

async fn follow<K>(
    api: Api<K>,
    config: watcher::Config,
    by: fn(&K) -> Option<String>,
    known: watch::Sender<Objects<K>>,
) where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut events = std::pin::pin!(watching(api, config));
    let mut listed = Objects::new();
    let mut is_broken = false;
    while let Some(event) = events.next().await {
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                if !std::mem::replace(&mut is_broken, true) {
                    let error = full_text(&error);
                    warn!(kind = &*K::plural(&()), %error, "cannot watch this kind in Kubernetes; keeping the cached objects");
                }
                continue;
            }
        };
        if std::mem::take(&mut is_broken) {
            info!(kind = &*K::plural(&()), "watch resumed");
        }
        match event {
            Event::Init => listed = Objects::new(),
            Event::InitApply(object) => {
                if let Some(key) = by(&object) {
                    listed.insert(key, Arc::new(object));
                }
            }
            Event::InitDone => drop(known.send_replace(std::mem::take(&mut listed))),
            Event::Apply(object) => {
                if let Some(key) = by(&object) {
                    known.send_modify(|known| drop(known.insert(key, Arc::new(object))));
                }
            }
            Event::Delete(object) => {
                if let Some(key) = by(&object) {
                    known.send_modify(|known| drop(known.remove(&key)));
                }
            }
        }
    }
}

/// The cluster's namespaces. Cheap to clone.
#[derive(Clone)]
pub struct Namespaces {
    client: Client,
    pub(super) known: Known<Namespace>,
}

impl std::fmt::Debug for Namespaces {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Namespaces")
    }
}

impl Namespaces {
    /// Watches them until the stage stops.
    pub fn follow(stage: &Stage, client: Client) -> Self {
        let config = watcher::Config::default();
        let by = |namespace: &Namespace| Some(namespace.name_any());
        let known = Known::follow(stage, client.clone(), config, by);
        Self { client, known }
    }

    /// The metadata of one. One that is not known yet, or no longer, is asked for.
    ///
    /// # Errors
    /// There is none of the name, or the API server does not answer.
    pub async fn metadata(&self, name: &str) -> Result<Value, String> {
        let known = self.known.now().get(name).cloned();
        match known {
            Some(known) => written(&known),
            None => self.metadata_now(name).await,
        }
    }

    /// The same as the API server has it, however little time the watch had to tell of it.
    ///
    /// # Errors
    /// As above.
    pub async fn metadata_now(&self, name: &str) -> Result<Value, String> {
        // It becomes a part of the path that is asked for, and whoever reaches the webhook chooses it: `maille-system/secrets/…` is one that controllers may read.
        // Of one that is too long for a path kube makes no error where the server's own address has a path: it panics.
        Format::Label.check(name)?;
        let all: Api<Namespace> = Api::all(self.client.clone());
        let asked = tokio::time::timeout(LOOK_UP_LIMIT, all.get(name)).await;
        let asked = asked.map_err(|_| "the request to the API server timed out".to_owned())?;
        written(&asked.map_err(|error| full_text(&error))?)
    }
}

fn written(namespace: &Namespace) -> Result<Value, String> {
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
    async fn nothing_else_is_looked_up_than_a_namespace() {
        let client = stub::client(|path, _| {
            assert_eq!(path, "/api/v1/namespaces/shop");
            let metadata = json!({"name": "shop"});
            let shop = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
            (StatusCode::OK, shop)
        });
        let (_, seen) = watch::channel(Objects::new());
        let known = Known(seen);
        let namespaces = Namespaces { client, known };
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
