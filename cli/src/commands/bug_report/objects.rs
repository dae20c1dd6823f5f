//! Collects objects from the Kubernetes API, which needs no controller. Secrets are never listed.

use cli_core::failure::Failure;
use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use controller_model::Kind;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use xds_api::allow_list::REDACTED;

use super::collector::{Collector, Content};

/// The lists or pods that are read at once, to spare an API server that may be the problem.
pub(super) const CONCURRENCY: usize = 6;
/// Each page becomes a file, so that a list that runs out of time keeps its first pages.
const PAGE_SIZE: usize = 500;
/// More objects of one kind would exceed the size limit.
const MAX_PAGES: usize = 10;
/// Selects the objects of Maille's charts.
const OWN: &str = "labelSelector=app.kubernetes.io%2Fpart-of%3Dmaille&";
/// The kinds besides pods and the mesh's own: API version, plural, whether cluster-scoped, query.
const KINDS: [(&str, &str, bool, &str); 12] = [
    (
        "admissionregistration.k8s.io/v1",
        "mutatingwebhookconfigurations",
        true,
        OWN,
    ),
    (
        "admissionregistration.k8s.io/v1",
        "validatingwebhookconfigurations",
        true,
        OWN,
    ),
    ("apps/v1", "statefulsets", false, OWN),
    ("apps/v1", "daemonsets", false, OWN),
    ("networking.k8s.io/v1", "networkpolicies", false, ""),
    ("networking.k8s.io/v1", "ingresses", false, ""),
    ("networking.k8s.io/v1", "ingressclasses", true, ""),
    ("v1", "resourcequotas", false, ""),
    ("v1", "namespaces", true, ""),
    ("v1", "events", false, "fieldSelector=type%3DWarning&"),
    ("discovery.k8s.io/v1", "endpointslices", false, ""),
    ("v1", "nodes", true, ""),
];
/// The events whose message is kept. Others may quote a probe's output, a command or an annotation.
const EVENT_REASONS: [&str; 6] = [
    "BackOff",
    "FailedCreate",
    "FailedCreatePodSandBox",
    "FailedMount",
    "FailedScheduling",
    "NotEnrolled",
];

/// A cluster, and the part of it to collect.
pub(super) struct ClusterSource<'a> {
    pub(super) collector: &'a Collector,
    pub(super) client: &'a Kubernetes,
    pub(super) control_plane: &'a str,
    pub(super) namespace: Option<&'a str>,
}

impl ClusterSource<'_> {
    pub(super) async fn collect(&self) {
        let version = self.collector.collect("kubernetes/version.json", async {
            Ok(Content::Status(self.client.version().await?.0))
        });
        let configuration = self
            .collector
            .collect("control-plane/controller.json", async {
                let path = format!(
                    "/api/v1/namespaces/{}/configmaps/maille-config",
                    self.control_plane
                );
                let found = self.client.get(&path).await?;
                let found =
                    found.ok_or_else(|| Failure::failed(format!("{path} does not exist")))?;
                Content::from_yaml(found["data"]["controller.yaml"].text().as_bytes())
            });
        tokio::join!(version, configuration, self.collect_kinds());
    }

    async fn collect_kinds(&self) {
        let Some(Some(apis)) = self
            .collector
            .attempt("kubernetes", self.client.get("/apis"))
            .await
        else {
            return;
        };
        let mesh = Kind::ALL
            .into_iter()
            .filter(|kind| !kind.is_general_purpose());
        let mesh = mesh.map(|it| (it.api_version(), it.plural(), it.is_cluster_scoped(), ""));
        let collect = async |(api, plural, is_global, query): (&str, &str, bool, &str)| {
            let mut scopes = match self.namespace {
                Some(only) if !is_global => [only, self.control_plane]
                    .map(|it| format!("namespaces/{it}/"))
                    .to_vec(),
                _ => vec![String::new()],
            };
            scopes.dedup();
            for scope in scopes {
                let item = format!("kubernetes/{scope}{plural}");
                for prefix in served_prefixes(&apis, api) {
                    let path = format!("{prefix}/{scope}{plural}?{query}");
                    if self.list(&item, &path, withhold_event_message).await {
                        break;
                    }
                }
            }
        };
        stream::iter(mesh.chain(KINDS))
            .for_each_concurrent(CONCURRENCY, &collect)
            .await;
    }

    /// Adds the pages of a list, after `visit` has seen each object. `path` ends with `?` or `&`.
    /// Returns false if the cluster does not serve it.
    pub(super) async fn list(
        &self,
        item: &str,
        path: &str,
        mut visit: impl FnMut(&mut Value),
    ) -> bool {
        let mut token = String::new();
        for number in 1..=MAX_PAGES {
            let path = format!("{path}limit={PAGE_SIZE}&continue={token}");
            let mut page = match self.collector.attempt(item, self.client.get(&path)).await {
                Some(Some(page)) => page,
                Some(None) => return false,
                None => return true,
            };
            if let Some(Value::Array(mut objects)) = page.get_mut("items").map(Value::take)
                && !objects.is_empty()
            {
                objects.iter_mut().for_each(&mut visit);
                self.collector.add(
                    &format!("{item}-{number}.json"),
                    Content::Document(objects.into()),
                );
            }
            page["metadata"]["continue"].text().clone_into(&mut token);
            if token.is_empty() {
                return true;
            }
        }
        self.collector
            .omit(item, "the list is truncated; select a namespace with -n");
        true
    }
}

/// Returns the paths of the served versions of an API's group, the preferred one first.
fn served_prefixes(apis: &Value, api: &str) -> Vec<String> {
    let Some((name, _)) = api.split_once('/') else {
        return vec![format!("/api/{api}")];
    };
    let groups = apis["groups"].items().filter(|group| group["name"] == name);
    let versions = groups.flat_map(|group| group["versions"].items());
    versions
        .map(|it| format!("/apis/{}", it["groupVersion"].text()))
        .collect()
}

/// Only events have a message at their top level.
fn withhold_event_message(object: &mut Value) {
    if !EVENT_REASONS.contains(&object["reason"].text())
        && let Some(message) = object.get_mut("message")
    {
        *message = REDACTED.into();
    }
}
