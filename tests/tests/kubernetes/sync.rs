//! Kubernetes-to-Raft sync across leader changes. The expected endpoints come from the slices that
//! Kubernetes' own controllers create.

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
/// A node without a kubelet, so the test sets the status of its pods.
const FAKE_NODE: &str = "ghost";
const SERVICES: usize = 12;
/// No Service is deleted at this count, so that there is always something to compare.
const MIN_SERVICES: usize = 6;
const PODS: usize = 60;
const ROUTES: usize = 12;
const CHANGES: usize = 600;
/// Time from the last change until the mesh matches Kubernetes.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Endpoints, as (address, port, ready).
type Endpoints = BTreeSet<(String, u64, bool)>;

/// A Kubernetes namespace that the test changes at random.
struct Shop {
    client: Client,
    random: StdRng,
    /// The counter from which pod addresses are allocated.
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

    /// Changes one random object.
    async fn random_change(&mut self) -> anyhow::Result<()> {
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

/// Returns the routes that the controllers have committed.
async fn committed_routes(controllers: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let output = controllers
        .cli(&["get", "httproutes", "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    let output: Value = serde_json::from_str(&output.stdout)?;
    let items = output["items"]
        .as_array()
        .context("the list has no items")?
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

/// Returns the endpoints that the controllers have committed, by Service.
async fn committed_endpoints(controllers: &Cluster) -> anyhow::Result<BTreeMap<String, Endpoints>> {
    let output = controllers
        .cli(&["get", "services", "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    let output: Value = serde_json::from_str(&output.stdout)?;
    let items = output["items"]
        .as_array()
        .context("the list has no items")?;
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
    items.with_context(|| format!("unexpected format of services: {output}"))
}

/// Waits until the mesh matches Kubernetes, and returns the number of endpoints.
async fn wait_for_sync(shop: &Shop, controllers: &Cluster) -> anyhow::Result<usize> {
    wait::until_slow("the mesh matches Kubernetes", SETTLE_TIMEOUT, async || {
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
    })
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
            // Stop the leader and then a second controller, so that nothing commits until both
            // resume.
            match number * 6 / CHANGES {
                1 if stopped.is_empty() => stopped.push(controllers.ready().await?),
                2 if stopped.len() == 1 => {
                    let running = controllers.running();
                    let next = running.into_iter().find(|item| !stopped.contains(item));
                    stopped.push(next.context("no other controller is running")?);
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
        ensure!(endpoints > 20, "too few endpoints to compare: {endpoints}");
        Ok(())
    })
}

fn signal(controllers: &Cluster, index: usize, signal: Signal) -> anyhow::Result<()> {
    let process = controllers.controllers[index].process.as_ref();
    process
        .context("the controller is not running")?
        .signal(signal)
}

/// Checks that the mesh keeps every endpoint of `before` until it has synced a new Service.
/// Readiness is ignored, because Kubernetes may change it.
async fn check_no_endpoint_is_lost(
    shop: &Shop,
    controllers: &Cluster,
    before: &BTreeMap<String, Endpoints>,
) -> anyhow::Result<()> {
    const MARKER: &str = "news";
    let marker = json!({"metadata": {"name": MARKER}, "spec": {"ports": [{"port": 80}]}});
    let (services, marker) = (shop.services(), serde_json::from_value(marker)?);
    // A newly started API server briefly reports that it has no free cluster IP.
    wait::until("a service is created", SETTLE_TIMEOUT, async || {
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
    let lost = wait::until_slow("the new service is synced", SETTLE_TIMEOUT, async || {
        let now = committed_endpoints(controllers).await?;
        let lost: Vec<_> = before.difference(&addresses(&now)).cloned().collect();
        ensure!(
            now.contains_key(MARKER) || !lost.is_empty(),
            "the service is missing"
        );
        anyhow::Ok(lost)
    });
    let lost = lost.await?;
    ensure!(
        lost.is_empty(),
        "lost {lost:?} when the API server returned"
    );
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
        // The next leader must list everything, and cannot reach the API server.
        let leader = controllers.ready().await?;
        controllers.kill(leader).await?;
        wait::until(
            "the new leader fails to watch",
            SETTLE_TIMEOUT,
            async || {
                let next = controllers.ready().await?;
                ensure!(next != leader, "no new leader yet");
                let process = &controllers.controllers[next].process;
                let log = process
                    .as_ref()
                    .context("the controller is not running")?
                    .log();
                let is_logged = log.contains("cannot watch this kind in Kubernetes");
                ensure!(is_logged, "the failure is not logged");
                anyhow::Ok(())
            },
        )
        .await?;
        ensure!(
            committed_endpoints(&controllers).await? == before,
            "endpoints were lost"
        );
        cluster.start_api_server()?;
        controllers.start(leader)?;
        wait::until("the API server responds", SETTLE_TIMEOUT, async || {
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
