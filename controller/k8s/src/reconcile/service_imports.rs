//! Publishes the mesh's imports as `ServiceImport` objects, from which the cluster's DNS serves
//! `clusterset.local`. A mesh without Peerings publishes none, so that another implementation of
//! the Multi-Cluster Services API can run in the same cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use imbl::OrdMap;
use kube::api::{ApiResource, DeleteParams, DynamicObject, PostParams};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::watch::Receiver;
use tokio_stream::wrappers::WatchStream;
use xds_api::maille::v1::ExportedService;

use super::backoff::NamespaceBackoff;
use super::{FIELD_MANAGER, K8sReconcileError};
use crate::client::cache::{CachedObjects, WatchCache};
use crate::translate;
use controller_core::util::supervise::Stage;
use controller_model::kinds::DEFAULT_AFFINITY_SECONDS;
use controller_model::kinds::peering::MULTICLUSTER_GROUP;
use controller_model::peering::{import_name, imported_name};
use controller_model::{Kind, Mesh, Name, State};

const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// A thousand imports take a few seconds, with little load on the API server.
const MAX_CONCURRENT: usize = 16;

/// Watches the objects that this module has written.
pub(super) fn watch(stage: &Stage, client: Client) -> WatchCache<DynamicObject> {
    let config = watcher::Config::default().labels(&format!("{MANAGED_BY_LABEL}={FIELD_MANAGER}"));
    let key = |it: &DynamicObject| Some(format!("{}/{}", it.namespace()?, it.name_any()));
    WatchCache::start_with(stage, Api::all_with(client, &resource()), config, key)
}

/// Returns the version that every release of the API serves.
fn resource() -> ApiResource {
    ApiResource {
        group: MULTICLUSTER_GROUP.to_owned(),
        version: "v1alpha1".to_owned(),
        api_version: format!("{MULTICLUSTER_GROUP}/v1alpha1"),
        kind: Kind::ServiceImport.name().to_owned(),
        plural: Kind::ServiceImport.plural().to_owned(),
    }
}

/// Yields when imports or Peerings come or go. The periodic run finds the other changes.
pub(super) fn changes(state: &Receiver<Arc<State>>) -> impl Stream<Item = ()> + Send + use<> {
    let mut last = (OrdMap::new(), 0);
    WatchStream::new(state.clone()).filter_map(move |state| {
        let (imports, peerings) = (state.mesh().import_specs(), state.mesh().peerings().len());
        let differs = !imports.ptr_eq(&last.0) || peerings != last.1;
        last = (imports.clone(), peerings);
        std::future::ready(differs.then_some(()))
    })
}

/// Returns the `spec` and `status` of each object.
fn desired_objects(mesh: &Mesh) -> BTreeMap<Name, Value> {
    if mesh.peered_meshes().is_empty() {
        return BTreeMap::new();
    }
    let names = mesh.import_specs().keys().filter_map(imported_name);
    let names = names.filter(|name| mesh.is_k8s_namespace(&name.namespace));
    let objects = names.filter_map(|name| {
        let spec = spec(mesh, &name, &mesh.merged_export(&name)?);
        let local = mesh.exported_spec(&name).map(|_| mesh.trust_domain());
        let remote = mesh.remote_exports(&name).into_iter();
        let remote = remote.map(|(peered, _)| peered.spec.trust_domain.as_str());
        let clusters = local.into_iter().chain(remote);
        let clusters: Vec<Value> = clusters.map(|it| json!({"cluster": it})).collect();
        let status = json!({"clusters": clusters, "endpointSliceObjects": "Absent"});
        Some((name, json!({"spec": spec, "status": status})))
    });
    objects.collect()
}

fn spec(mesh: &Mesh, name: &Name, export: &ExportedService) -> Value {
    let port = |name: &str, number: u32, protocol: &str, app_protocol: &str| {
        let mut port = json!({"port": number, "protocol": protocol});
        for (field, text) in [("name", name), ("appProtocol", app_protocol)] {
            if !text.is_empty() {
                port[field] = text.into();
            }
        }
        port
    };
    let carried = export.ports.iter();
    let carried = carried.map(|it| port(&it.name, it.port, "TCP", &it.app_protocol));
    let others = export.other_ports.iter();
    let others = others.map(|it| port(&it.name, it.port, &it.protocol, ""));
    let mut spec = json!({
        "type": if export.is_headless { "Headless" } else { "ClusterSetIP" },
        "ports": carried.chain(others).collect::<Vec<_>>(),
        "sessionAffinity": if export.has_client_affinity { "ClientIP" } else { "None" },
        "internalTrafficPolicy": "Cluster",
    });
    if export.has_client_affinity {
        let seconds = Some(export.affinity_timeout_seconds).filter(|it| *it > 0);
        let seconds = seconds.unwrap_or(DEFAULT_AFFINITY_SECONDS);
        spec["sessionAffinityConfig"] = json!({"clientIP": {"timeoutSeconds": seconds}});
    }
    if !export.traffic_distribution.is_empty() {
        spec["trafficDistribution"] = export.traffic_distribution.as_str().into();
    }
    if let Some(address) = address(mesh, name).filter(|_| !export.is_headless) {
        spec["ips"] = json!([address]);
        spec["ipFamilies"] = json!([if address.is_ipv4() { "IPv4" } else { "IPv6" }]);
    }
    spec
}

/// Returns the import's virtual IP in the cluster's primary family, which every pod has.
fn address(mesh: &Mesh, name: &Name) -> Option<IpAddr> {
    let api_server = mesh.service(&Name::new("default", "kubernetes"));
    let is_v6 = api_server.is_some_and(|it| it.cluster_ips.first().is_some_and(IpAddr::is_ipv6));
    let mut addresses = mesh.addresses_of(&import_name(name)).into_iter();
    addresses.find(|address| address.is_ipv6() == is_v6)
}

/// The writer of the objects.
#[derive(Debug, Default)]
pub(super) struct ImportWriter {
    /// The last write of each object, and the version that resulted. An older CRD drops the fields
    /// that it lacks, so an object may never equal the desired one.
    applied: parking_lot::Mutex<BTreeMap<Name, (Value, Option<String>)>>,
    backoff: NamespaceBackoff,
}

impl ImportWriter {
    pub(super) async fn reconcile(
        self: Arc<Self>,
        client: Client,
        mesh: Mesh,
        live: CachedObjects<DynamicObject>,
    ) -> Result<(), K8sReconcileError> {
        let desired = desired_objects(&mesh);
        self.applied
            .lock()
            .retain(|name, _| desired.contains_key(name));
        let existing = live.values().filter_map(|it| translate::name(&it.metadata));
        let mut changes: Vec<_> = existing
            .filter(|name| !desired.contains_key(name))
            .map(|name| (name, None))
            .collect();
        for (name, object) in desired {
            let current = live.get(&name.to_string());
            if !current.is_some_and(|current| self.is_current(&name, &object, current)) {
                changes.push((name, Some(object)));
            }
        }
        changes.retain(|(name, _)| !self.backoff.is_backing_off(&name.namespace));
        let writes = changes.into_iter().map(|(name, object)| {
            let api = Api::namespaced_with(client.clone(), &name.namespace, &resource());
            Arc::clone(&self).write(api, name, object)
        });
        let mut writes = stream::iter(writes).buffer_unordered(MAX_CONCURRENT);
        let mut result = Ok(());
        while let Some(written) = writes.next().await {
            match written {
                // The other writes would fail too.
                Err(K8sReconcileError::NoImportCrd) => return written,
                _ => result = result.and(written),
            }
        }
        result
    }

    fn is_current(&self, name: &Name, desired: &Value, live: &DynamicObject) -> bool {
        let is_equal = ["spec", "status"]
            .iter()
            .all(|it| desired[it] == live.data[it]);
        let is_applied = |(object, version): &(Value, Option<String>)| {
            object == desired && *version == live.metadata.resource_version
        };
        is_equal || self.applied.lock().get(name).is_some_and(is_applied)
    }

    /// Applies an object, or deletes it if `desired` is `None`.
    async fn write(
        self: Arc<Self>,
        api: Api<DynamicObject>,
        name: Name,
        desired: Option<Value>,
    ) -> Result<(), K8sReconcileError> {
        // The cache lacks the objects of other controllers.
        let existing = api.get_opt(&name.name).await?;
        let is_foreign = |it: &DynamicObject| {
            it.labels().get(MANAGED_BY_LABEL).map(String::as_str) != Some(FIELD_MANAGER)
        };
        if existing.as_ref().is_some_and(is_foreign) {
            return Err(K8sReconcileError::ForeignImport(name));
        }
        let result = match desired {
            Some(desired) => apply(&api, &name, existing, &desired).await.map(|version| {
                self.applied.lock().insert(name.clone(), (desired, version));
            }),
            None if existing.is_none() => Ok(()),
            None => api
                .delete(&name.name, &DeleteParams::default())
                .await
                .map(drop),
        };
        let what = "a ServiceImport, which the cluster's DNS needs for its name";
        match result {
            Err(kube::Error::Api(status)) if status.message.contains("being terminated") => Ok(()),
            // An error about a missing namespace or object names it.
            Err(kube::Error::Api(status)) if status.code == 404 => {
                let is_named = status.details.is_some_and(|it| !it.name.is_empty());
                is_named.then_some(()).ok_or(K8sReconcileError::NoImportCrd)
            }
            result => self
                .backoff
                .record(&name.namespace, result, what)
                .map_or(Ok(()), |error| Err(error.into())),
        }
    }
}

/// Writes an object and its status, and returns its resource version. Server-side apply would
/// reject the fields that an older CRD lacks.
async fn apply(
    api: &Api<DynamicObject>,
    name: &Name,
    existing: Option<DynamicObject>,
    desired: &Value,
) -> Result<Option<String>, kube::Error> {
    let params = PostParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    };
    let mut written = if let Some(existing) = existing {
        api.replace(&name.name, &params, &existing.data(desired.clone()))
            .await?
    } else {
        let mut object = DynamicObject::new(&name.name, &resource()).data(desired.clone());
        object
            .labels_mut()
            .insert(MANAGED_BY_LABEL.to_owned(), FIELD_MANAGER.to_owned());
        api.create(&params, &object).await?
    };
    written.data["status"] = desired["status"].clone();
    let written = api.replace_status(&name.name, &params, &written).await?;
    Ok(written.metadata.resource_version)
}
