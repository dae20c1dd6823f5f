//! The pods of a namespace as Kubernetes tells of them, to their very end.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1;
use kube::Api;
use kube::api::{WatchEvent, WatchParams};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::Kubernetes;

/// Pods by their names. Those that are gone are here as they were last.
pub struct Pods {
    all: Api<v1::Pod>,
    news: News,
    /// Up to where they have come.
    version: String,
    seen: BTreeMap<String, Pod>,
}

type News = BoxStream<'static, kube::Result<WatchEvent<v1::Pod>>>;

/// One of them.
#[derive(Debug)]
pub struct Pod {
    /// All that Kubernetes has of it.
    pub object: Value,
    /// Whether it has been deleted, and nothing of it runs any more.
    pub is_gone: bool,
}

impl fmt::Debug for Pods {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_map().entries(&self.seen).finish()
    }
}

impl Kubernetes {
    /// Follows a namespace's pods from now on.
    ///
    /// # Errors
    /// The API server does not want to tell.
    pub async fn pods(&self, namespace: &str) -> anyhow::Result<Pods> {
        let all: Api<v1::Pod> = Api::namespaced(self.client().await?, namespace);
        let version = "0".to_owned();
        Ok(Pods {
            news: watch(&all, &version).await?,
            all,
            version,
            seen: BTreeMap::new(),
        })
    }
}

async fn watch(all: &Api<v1::Pod>, version: &str) -> kube::Result<News> {
    let news = all.watch(&WatchParams::default(), version).await?;
    Ok(news.boxed())
}

impl Pods {
    /// Takes in what happens until a look succeeds.
    ///
    /// # Errors
    /// The time is up; the error is what the last look said.
    pub async fn until(
        &mut self,
        what: &str,
        limit: Duration,
        look: impl Fn(&Pods) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        while let Err(last) = look(self) {
            let Ok(event) = timeout_at(deadline, self.news.next()).await else {
                return Err(last.context(format!("{what}: not within {limit:?}")));
            };
            let Some(event) = event else {
                // The API server ends every watch after some minutes.
                self.news = watch(&self.all, &self.version).await?;
                continue;
            };
            let event = event?;
            let is_gone = matches!(event, WatchEvent::Deleted(_));
            match event {
                WatchEvent::Added(pod) | WatchEvent::Modified(pod) | WatchEvent::Deleted(pod) => {
                    let name = pod.metadata.name.clone().context("a pod has a name")?;
                    let version = pod.metadata.resource_version.clone();
                    self.version = version.context("a pod has a version")?;
                    let object = serde_json::to_value(pod)?;
                    self.seen.insert(name, Pod { object, is_gone });
                }
                WatchEvent::Bookmark(mark) => self.version = mark.metadata.resource_version,
                WatchEvent::Error(error) => bail!("{error:?}"),
            }
        }
        Ok(())
    }

    /// Those with this label `app`.
    pub fn of<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a Pod> {
        let all = self.seen.values();
        all.filter(move |pod| pod.object["metadata"]["labels"]["app"] == app)
    }

    /// Waits until all are gone.
    ///
    /// # Errors
    /// One stays for longer than `limit`, or a container did not end by itself and with 0.
    pub async fn end(&mut self, limit: Duration) -> anyhow::Result<()> {
        let gone = |pods: &Pods| {
            let mut left = pods.seen.iter().filter(|(_, pod)| !pod.is_gone);
            let left = left.next().map(|(name, pod)| (name, &pod.object["status"]));
            ensure!(left.is_none(), "{left:?} is there");
            Ok(())
        };
        self.until("all pods go", limit, gone).await?;
        for (name, pod) in &self.seen {
            for container in pod.containers() {
                let code = &container["state"]["terminated"]["exitCode"];
                ensure!(*code == 0, "{name}: {container}");
            }
        }
        Ok(())
    }
}

impl Pod {
    /// How each of its containers is.
    pub fn containers(&self) -> impl Iterator<Item = &Value> {
        let lists = ["initContainerStatuses", "containerStatuses"];
        let all = lists.map(|list| self.object["status"][list].as_array());
        all.into_iter().flatten().flatten()
    }
}
