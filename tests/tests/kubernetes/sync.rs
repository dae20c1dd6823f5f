//! What Kubernetes has becomes the mesh, whoever leads. What it has is asked of its own endpoint slices, which its own controllers make.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use kube::{Api, Client};
use maille_tests::cluster::Cluster;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::injection::create_namespace;

const SHOP: &str = "shop";
/// No kubelet looks after it: its pods are what the test says.
const FAKE_NODE: &str = "ghost";
const SERVICES: usize = 12;
/// No service goes where so many are left: there is always something to compare.
const MIN_SERVICES: usize = 6;
const PODS: usize = 60;
const ROUTES: usize = 12;
const CHANGES: usize = 600;
/// From the last change to the mesh's being what Kubernetes has.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// An address, its port, and whether it is ready.
type Endpoints = BTreeSet<(String, u64, bool)>;

/// A Kubernetes' namespace as the test changes it.
struct Shop {
    client: Client,
    random: StdRng,
    /// The next pod's address.
    address: u32,
}

impl Shop {
    async fn create(client: Client, seed: u64) -> anyhow::Result<Shop> {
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

    fn services(&self) -> Api<Service> {
        Api::namespaced(self.client.clone(), SHOP)
    }

    /// One change of one object.
    async fn random_change(&mut self) -> anyhow::Result<()> {
        match self.random.random_range(0..12) {
            0 => self.toggle_service().await,
            10.. => self.toggle_route().await,
            1..=4 => self.toggle_pod().await,
            _ => self.randomize_readiness().await,
        }
    }

    /// A service that is there goes; one that is not comes.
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
        let target = match self.random.random_bool(0.5) {
            true => json!("web"),
            false => json!(8080),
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

    /// A pod that is there goes; one that is not comes, with another address than any before it.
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

    /// A route that is there goes, or leads elsewhere; one that is not comes.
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

    /// Which route leads from where to where, as Kubernetes has it; an error where a status is not what it shall be yet.
    async fn checked_routes(&self) -> anyhow::Result<BTreeSet<String>> {
        let services = self.services().list(&ListParams::default()).await?.items;
        let services: BTreeSet<String> = services
            .into_iter()
            .filter_map(|item| item.metadata.name)
            .collect();
        let exists = |name: &Value| services.contains(name.as_str().unwrap_or_default());
        let text = |value: bool| if value { "True" } else { "False" };
        let items = self.routes().list(&ListParams::default()).await?.items;
        let lines = items.into_iter().map(|route| {
            let (spec, name) = (&route.data["spec"], route.metadata.name.unwrap_or_default());
            let conditions = &route.data["status"]["parents"][0]["conditions"];
            let backend = &spec["rules"][0]["backendRefs"][0]["name"];
            let expected = [exists(&spec["parentRefs"][0]["name"]), exists(backend)];
            for (condition, expected) in [0, 1].map(|index| &conditions[index]).iter().zip(expected)
            {
                ensure!(
                    condition["status"] == text(expected)
                        && condition["observedGeneration"].as_i64() == route.metadata.generation,
                    "{name} is told {conditions}, not {expected}"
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

    /// Says what a kubelet would say of a pod.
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

    /// What Kubernetes' own controllers make of it: service → endpoints.
    async fn endpoints(&self) -> anyhow::Result<BTreeMap<String, Endpoints>> {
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

fn describe_route(name: &str, spec: &Value) -> anyhow::Result<String> {
    let from = spec["parentRefs"][0]["name"].as_str();
    let to = spec["rules"][0]["backendRefs"][0]["name"].as_str();
    let (from, to) = from.zip(to).with_context(|| format!("{name}: {spec}"))?;
    Ok(format!("{name}: {from} to {to}"))
}

/// Routes as the controllers have agreed on them.
async fn committed_routes(controllers: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let output = controllers
        .cli(&["get", "httproutes", "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    let output: Value = serde_json::from_str(&output.stdout)?;
    let items = output["items"]
        .as_array()
        .context("there are items")?
        .iter();
    items
        .map(|item| {
            describe_route(
                item["metadata"]["name"].as_str().unwrap_or_default(),
                &item["spec"],
            )
        })
        .collect()
}

/// The same as the controllers have agreed on it.
async fn committed_endpoints(controllers: &Cluster) -> anyhow::Result<BTreeMap<String, Endpoints>> {
    let output = controllers
        .cli(&["get", "services", "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    let output: Value = serde_json::from_str(&output.stdout)?;
    let items = output["items"].as_array().context("there are items")?;
    let service = |item: &Value| {
        let name = item["metadata"]["name"].as_str()?.to_owned();
        let endpoints = item["status"]["endpoints"].as_array()?.iter();
        let endpoints = endpoints.filter_map(|item| {
            let ready = item["health"] == "healthy";
            let address = item["addresses"][0].as_str()?.to_owned();
            Some((address, item["targetPort"].as_u64()?, ready))
        });
        Some((name, endpoints.collect()))
    };
    let items: Option<BTreeMap<_, _>> = items.iter().map(service).collect();
    items.with_context(|| format!("services are told otherwise: {output}"))
}

/// Waits until both are the same.
async fn wait_for_sync(shop: &Shop, controllers: &Cluster) -> anyhow::Result<usize> {
    wait::until_slow(
        "the mesh is what Kubernetes has",
        SETTLE_TIMEOUT,
        async || {
            let (expected, actual) = (
                shop.endpoints().await?,
                committed_endpoints(controllers).await?,
            );
            ensure!(
                expected == actual,
                "Kubernetes has {expected:?}\nthe mesh {actual:?}"
            );
            let (expected_routes, actual_routes) = (
                shop.checked_routes().await?,
                committed_routes(controllers).await?,
            );
            ensure!(
                expected_routes == actual_routes,
                "Kubernetes has {expected_routes:?}\nthe mesh {actual_routes:?}"
            );
            Ok::<_, anyhow::Error>(expected.values().map(BTreeSet::len).sum())
        },
    )
    .await
}

pub(crate) async fn controllers(cluster: &Kubernetes) -> anyhow::Result<Cluster> {
    let kubeconfig = cluster.kubeconfig();
    Cluster::bootstrap_with(3, |config| {
        config["kubernetes"] = json!({"kubeconfig": kubeconfig})
    })
    .await
}

#[test]
fn the_mesh_matches_kubernetes_across_leader_changes() -> anyhow::Result<()> {
    let from_env = std::env::var("WATCHING_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let seed = from_env.unwrap_or_else(rand::random);
    eprintln!("WATCHING_SEED={seed}");
    Kubernetes::control_plane_only(async |cluster| {
        crate::routes::define_all(cluster).await?;
        let mut controllers = controllers(cluster).await?;
        let mut shop = Shop::create(cluster.client().await?, seed).await?;
        let mut stopped: Vec<usize> = Vec::new();
        for number in 0..CHANGES {
            shop.random_change()
                .await
                .with_context(|| format!("change {number}"))?;
            // The leader first; then the one that leads after it, so that nothing is agreed on until both go on.
            match number * 6 / CHANGES {
                1 if stopped.is_empty() => stopped.push(controllers.ready().await?),
                2 if stopped.len() == 1 => {
                    let running = controllers.running();
                    let next = running.into_iter().find(|item| !stopped.contains(item));
                    stopped.push(next.context("one more runs")?);
                }
                4 => {
                    for item in stopped.drain(..) {
                        signal(&controllers, item, Signal::CONT)?;
                    }
                    continue;
                }
                _ => continue,
            }
            signal(&controllers, stopped[stopped.len() - 1], Signal::STOP)?;
        }
        let endpoints = wait_for_sync(&shop, &controllers).await?;
        ensure!(
            endpoints > 20,
            "there is little to compare: {endpoints} endpoints"
        );
        Ok(())
    })
}

fn signal(controllers: &Cluster, index: usize, signal: Signal) -> anyhow::Result<()> {
    let process = controllers.controllers[index].process.as_ref();
    process.context("it runs")?.signal(signal)
}

/// Until the mesh has what is new in Kubernetes, all that it had before is there at every look. Whether it is ready is up to Kubernetes.
async fn check_no_endpoint_is_lost(
    shop: &Shop,
    controllers: &Cluster,
    before: &BTreeMap<String, Endpoints>,
) -> anyhow::Result<()> {
    const MARKER: &str = "news";
    let marker = json!({"metadata": {"name": MARKER}, "spec": {"ports": [{"port": 80}]}});
    let (services, marker) = (shop.services(), serde_json::from_value(marker)?);
    // An API server that has just begun says for a moment that it has no address left.
    wait::until("a service can be made", SETTLE_TIMEOUT, async || {
        services.create(&PostParams::default(), &marker).await
    })
    .await?;
    let addresses = |items: &BTreeMap<String, Endpoints>| -> BTreeSet<(String, String, u64)> {
        let addresses = items.iter().flat_map(|(service, endpoints)| {
            let addresses = endpoints.iter();
            addresses.map(move |(address, port, _)| (service.clone(), address.clone(), *port))
        });
        addresses.collect()
    };
    let before = addresses(before);
    let lost = wait::until_slow("what is new is known", SETTLE_TIMEOUT, async || {
        let now = committed_endpoints(controllers).await?;
        let lost: Vec<_> = before.difference(&addresses(&now)).cloned().collect();
        ensure!(now.contains_key(MARKER) || !lost.is_empty(), "it is not");
        anyhow::Ok(lost)
    });
    let lost = lost.await?;
    ensure!(lost.is_empty(), "its return has taken {lost:?} away");
    services.delete(MARKER, &DeleteParams::default()).await?;
    Ok(())
}

#[test]
fn an_api_server_outage_removes_nothing_from_the_mesh() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |cluster| {
        crate::routes::define_all(cluster).await?;
        let mut controllers = controllers(cluster).await?;
        let mut shop = Shop::create(cluster.client().await?, 1).await?;
        for _ in 0..100 {
            shop.random_change().await?;
        }
        wait_for_sync(&shop, &controllers).await?;
        let before = committed_endpoints(&controllers).await?;
        cluster.kill_component("kube-apiserver").await?;
        // Who leads after it has to list everything, and gets no answer.
        let leader = controllers.ready().await?;
        controllers.kill(leader).await?;
        wait::until("whoever leads cannot watch", SETTLE_TIMEOUT, async || {
            let next = controllers.ready().await?;
            ensure!(next != leader, "the others have not noticed yet");
            let process = &controllers.controllers[next].process;
            let log = process.as_ref().context("it runs")?.log();
            let is_logged = log.contains("cannot watch this kind in Kubernetes");
            ensure!(is_logged, "it has not said so");
            anyhow::Ok(())
        })
        .await?;
        ensure!(
            committed_endpoints(&controllers).await? == before,
            "something is lost"
        );
        cluster.start_api_server()?;
        controllers.start(leader)?;
        wait::until("the API server answers", SETTLE_TIMEOUT, async || {
            shop.endpoints().await
        })
        .await?;
        check_no_endpoint_is_lost(&shop, &controllers, &before).await?;
        for _ in 0..20 {
            shop.random_change().await?;
        }
        wait_for_sync(&shop, &controllers).await?;
        Ok(())
    })
}
