//! Finds the Ingresses that the review of one needs, on any replica and without a list.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use k8s_openapi::api::networking::v1::Ingress;
use kube::runtime::watcher::Config;
use kube::{Api, Client};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::{Duration, timeout};

use super::ingress_key;
use crate::client::cache::{CachedObjects, reflect};
use controller_core::util::analysis;
use controller_core::util::supervise::Stage;
use controller_ingress::{IngressLinks, Input, class_of};

/// The wait for the first list, which must end before the webhook gives up its advice.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// A cache of all Ingresses. Its watch starts with the first query, so that a cluster whose
/// Ingresses belong to another controller does not pay for it. While the watch fails, a review
/// uses the last known Ingresses.
pub(super) struct IngressNeighbours {
    first_query: Arc<Notify>,
    /// Has changed once the first list is complete.
    watched: watch::Receiver<CachedObjects<Ingress>>,
    index: Arc<Mutex<NeighbourIndex>>,
}

/// The links as of the last query.
#[derive(Default)]
struct NeighbourIndex {
    ingresses: CachedObjects<Ingress>,
    classes: Vec<Value>,
    links: IngressLinks,
}

impl IngressNeighbours {
    pub(super) fn new(stage: &Stage, client: Client) -> Self {
        let first_query = Arc::new(Notify::new());
        let queried = Arc::clone(&first_query).notified_owned();
        let (sender, watched) = watch::channel(CachedObjects::new());
        stage.spawn_until_stopped("kubernetes: ingresses to review", async move {
            queried.await;
            reflect(Api::all(client), Config::default(), ingress_key, sender).await;
        });
        Self {
            first_query,
            watched,
            index: Arc::default(),
        }
    }

    /// Returns the stored Ingresses that a review needs, if the one with `key` becomes `changed`.
    pub(super) async fn find(
        &self,
        key: String,
        changed: Value,
        classes: Vec<Value>,
    ) -> Result<CachedObjects<Ingress>, String> {
        self.first_query.notify_one();
        let mut watched = self.watched.clone();
        if !matches!(timeout(LIST_TIMEOUT, watched.changed()).await, Ok(Ok(()))) {
            return Err("this controller has not listed the Ingresses yet".to_owned());
        }
        let index = Arc::clone(&self.index);
        let finding = analysis::run(move || {
            let mut index = index.lock();
            let ingresses = watched.borrow().clone();
            index.update(ingresses, classes);
            index.related(&key, &changed)
        });
        finding.await.map_err(|error| error.to_string())
    }
}

impl NeighbourIndex {
    fn update(&mut self, ingresses: CachedObjects<Ingress>, classes: Vec<Value>) {
        // An Ingress inherits the annotations of its class.
        if classes != self.classes {
            *self = Self {
                classes,
                ..Self::default()
            };
        }
        for change in self.ingresses.diff(&ingresses) {
            match change {
                DiffItem::Add(key, ingress)
                | DiffItem::Update {
                    new: (key, ingress),
                    ..
                } => {
                    let manifest = json!(**ingress);
                    self.links.insert(key, &input(&manifest, &self.classes));
                }
                DiffItem::Remove(key, _) => self.links.remove(key),
            }
        }
        self.ingresses = ingresses;
    }

    fn related(&self, key: &str, changed: &Value) -> CachedObjects<Ingress> {
        let keys = self.links.related(key, &input(changed, &self.classes));
        let entry = |key: &str| (key.to_owned(), Arc::clone(&self.ingresses[key]));
        keys.into_iter().map(entry).collect()
    }
}

fn input<'a>(ingress: &'a Value, classes: &'a [Value]) -> Input<'a> {
    let class = class_of(ingress, &Vec::from_iter(classes)).map(|found| found.class);
    Input { ingress, class }
}
