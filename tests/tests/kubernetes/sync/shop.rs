//! Random changes to a Kubernetes namespace, and the endpoints and routes that result from them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use kube::{Api, Client};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::injection::create_namespace;

pub(super) const SHOP: &str = "shop";
/// A node without a kubelet, so the test sets the status of its pods.
const FAKE_NODE: &str = "ghost";
const SERVICES: usize = 12;
/// No Service is deleted at this count, so that there is always something to compare.
const MIN_SERVICES: usize = 6;
const PODS: usize = 60;
const ROUTES: usize = 12;

/// Endpoints, as (address, port, ready).
pub(super) type Endpoints = BTreeSet<(String, u64, bool)>;

/// A Kubernetes namespace that the test changes at random.
pub(super) struct Shop {
    client: Client,
    random: StdRng,
    /// The counter from which pod addresses are allocated.
    address: u32,
}

impl Shop {
    pub(super) async fn create(client: Client, seed: u64) -> anyhow::Result<Shop> {
        create_namespace(&client, SHOP, json!({})).await?;
        let labels = json!({"topology.kubernetes.io/zone": "z1"});
        let node = json!({"metadata": {"name": FAKE_NODE, "labels": labels}});
        Api::<Node>::all(client.clone())
            .create(&PostParams::default(), &serde_json::from_value(node)?)
            .await?;
        Ok(Shop {
            client,
            random: StdRng::seed_from_u64(seed),
            address: 0,
        })
    }

    fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), SHOP)
    }

    pub(super) fn services(&self) -> Api<Service> {
        Api::namespaced(self.client.clone(), SHOP)
    }

    /// Changes one random object.
    pub(super) async fn random_change(&mut self) -> anyhow::Result<()> {
        match self.random.random_range(0..12) {
            0 => self.toggle_service().await,
            10.. => self.toggle_route().await,
            1..=4 => self.toggle_pod().await,
            _ => self.randomize_readiness().await,
        }
    }

    /// Deletes a random Service if it exists, and otherwise creates it.
    async fn toggle_service(&mut self) -> anyhow::Result<()> {
        let name = format!("service-{}", self.random.random_range(0..SERVICES));
        let services = self.services();
        if services.get_opt(&name).await?.is_some() {
            let count = services.list(&ListParams::default()).await?.items.len();
            if count > MIN_SERVICES {
                services.delete(&name, &DeleteParams::default()).await?;
            }
            return Ok(());
        }
        let group = self.random.random_range(0..4);
        let target = if self.random.random_bool(0.5) {
            json!("web")
        } else {
            json!(8080)
        };
        let service = json!({
            "metadata": {"name": name},
            "spec": {
                "selector": {"group": format!("g{group}")},
                "ports": [{"name": "http", "port": 80, "targetPort": target, "appProtocol": "http"}],
                "publishNotReadyAddresses": self.random.random_bool(0.2),
                "clusterIP": if self.random.random_bool(0.2) { json!("None") } else { Value::Null },
            },
        });
        services
            .create(&PostParams::default(), &serde_json::from_value(service)?)
            .await?;
        Ok(())
    }

    /// Deletes a random pod if it exists, and otherwise creates it with an unused address.
    async fn toggle_pod(&mut self) -> anyhow::Result<()> {
        let name = format!("pod-{}", self.random.random_range(0..PODS));
        let pods = self.pods();
        if pods.get_opt(&name).await?.is_some() {
            pods.delete(&name, &DeleteParams::default().grace_period(0))
                .await?;
            return Ok(());
        }
        let group = self.random.random_range(0..4);
        let port = if self.random.random_bool(0.5) {
            8080
        } else {
            9090
        };
        let container = json!({"name": "app", "image": "none", "ports": [{"name": "web", "containerPort": port}]});
        let pod = json!({
            "metadata": {"name": name, "labels": {"group": format!("g{group}")}},
            "spec": {"nodeName": FAKE_NODE, "containers": [container]},
        });
        pods.create(&PostParams::default(), &serde_json::from_value(pod)?)
            .await?;
        self.address += 1;
        let address = format!("10.200.{}.{}", self.address / 250, self.address % 250 + 1);
        let ready = self.random.random_bool(0.7);
        self.set_pod_status(&name, Some(&address), ready).await
    }

    fn routes(&self) -> Api<DynamicObject> {
        let kind = GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "HTTPRoute");
        Api::namespaced_with(self.client.clone(), SHOP, &ApiResource::from_gvk(&kind))
    }

    /// Creates, retargets or deletes a random route.
    async fn toggle_route(&mut self) -> anyhow::Result<()> {
        let name = format!("route-{}", self.random.random_range(0..ROUTES));
        let routes = self.routes();
        let keep = self.random.random_bool(0.5);
        if !keep && routes.get_opt(&name).await?.is_some() {
            routes.delete(&name, &DeleteParams::default()).await?;
            return Ok(());
        }
        let mut service = || format!("service-{}", self.random.random_range(0..SERVICES));
        let parent = json!({"group": "", "kind": "Service", "name": service()});
        let rule = json!({"backendRefs": [{"name": service(), "port": 80}]});
        let route = json!({
            "apiVersion": "gateway.networking.k8s.io/v1",
            "kind": "HTTPRoute",
            "metadata": {"name": name},
            "spec": {"parentRefs": [parent], "rules": [rule]},
        });
        let params = PatchParams::apply("test").force();
        routes.patch(&name, &params, &Patch::Apply(route)).await?;
        Ok(())
    }

    /// Returns each route's parent and backend in Kubernetes. Fails if a status is not yet correct.
    pub(super) async fn checked_routes(&self) -> anyhow::Result<BTreeSet<String>> {
        let services = self.services().list(&ListParams::default()).await?.items;
        let services: BTreeSet<String> = services
            .into_iter()
            .filter_map(|item| item.metadata.name)
            .collect();
        let exists = |name: &Value| services.contains(name.as_str().unwrap_or_default());
        let text = |value: bool| if value { "True" } else { "False" };
        let items = self.routes().list(&ListParams::default()).await?.items;
        let lines = items.into_iter().map(|route| {
            let spec = &route.data["spec"];
            let name = route.metadata.name.unwrap_or_default();
            let conditions = &route.data["status"]["parents"][0]["conditions"];
            let backend = &spec["rules"][0]["backendRefs"][0]["name"];
            let expected = [exists(&spec["parentRefs"][0]["name"]), exists(backend)];
            for (condition, expected) in [0, 1].map(|index| &conditions[index]).iter().zip(expected)
            {
                ensure!(
                    condition["status"] == text(expected)
                        && condition["observedGeneration"].as_i64() == route.metadata.generation,
                    "{name} has the conditions {conditions}, expected {expected}"
                );
            }
            describe_route(&name, spec)
        });
        lines.collect()
    }

    async fn randomize_readiness(&mut self) -> anyhow::Result<()> {
        let name = format!("pod-{}", self.random.random_range(0..PODS));
        match self.pods().get_opt(&name).await? {
            Some(_) => {
                let ready = self.random.random_bool(0.5);
                self.set_pod_status(&name, None, ready).await
            }
            None => Ok(()),
        }
    }

    /// Sets a pod's status, as the kubelet would.
    async fn set_pod_status(
        &self,
        name: &str,
        address: Option<&str>,
        ready: bool,
    ) -> anyhow::Result<()> {
        let condition = json!({"type": "Ready", "status": if ready { "True" } else { "False" }});
        let mut status = json!({"phase": "Running", "conditions": [condition]});
        if let Some(address) = address {
            status["podIP"] = json!(address);
            status["podIPs"] = json!([{"ip": address}]);
        }
        let patch = Patch::Merge(json!({"status": status}));
        self.pods()
            .patch_status(name, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Returns each Service's endpoints according to its endpoint slices.
    pub(super) async fn endpoints(&self) -> anyhow::Result<BTreeMap<String, Endpoints>> {
        let params = ListParams::default();
        let services = self.services().list(&params).await?;
        let names = services
            .items
            .into_iter()
            .filter_map(|item| item.metadata.name);
        let mut found: BTreeMap<String, Endpoints> =
            names.map(|name| (name, Endpoints::new())).collect();
        let slices = Api::<EndpointSlice>::namespaced(self.client.clone(), SHOP)
            .list(&params)
            .await?;
        for slice in slices {
            let labels = slice.metadata.labels.unwrap_or_default();
            let service = labels
                .get("kubernetes.io/service-name")
                .cloned()
                .unwrap_or_default();
            let Some(endpoints) = found.get_mut(&service) else {
                continue;
            };
            let ports: Vec<u64> = slice
                .ports
                .iter()
                .flatten()
                .filter_map(|port| port.port?.try_into().ok())
                .collect();
            for endpoint in slice.endpoints {
                let ready = endpoint
                    .conditions
                    .and_then(|item| item.ready)
                    .unwrap_or(true);
                for address in endpoint.addresses {
                    endpoints.extend(ports.iter().map(|port| (address.clone(), *port, ready)));
                }
            }
        }
        Ok(found)
    }
}

pub(super) fn describe_route(name: &str, spec: &Value) -> anyhow::Result<String> {
    let from = spec["parentRefs"][0]["name"].as_str();
    let to = spec["rules"][0]["backendRefs"][0]["name"].as_str();
    let (from, to) = from.zip(to).with_context(|| format!("{name}: {spec}"))?;
    Ok(format!("{name}: {from} to {to}"))
}
