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

use crate::injection::make_namespace;

const SHOP: &str = "shop";
/// No kubelet looks after it: its pods are what the test says.
const GHOST: &str = "ghost";
const SERVICES: usize = 12;
/// No service goes where so many are left: there is always something to compare.
const FEWEST: usize = 6;
const PODS: usize = 60;
const ROUTES: usize = 12;
const CHANGES: usize = 600;
/// From the last change to the mesh's being what Kubernetes has.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(60);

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
    async fn open(client: Client, seed: u64) -> anyhow::Result<Shop> {
        make_namespace(&client, SHOP, json!({})).await?;
        let labels = json!({"topology.kubernetes.io/zone": "z1"});
        let ghost = json!({"metadata": {"name": GHOST, "labels": labels}});
        Api::<Node>::all(client.clone())
            .create(&PostParams::default(), &serde_json::from_value(ghost)?)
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
    async fn change(&mut self) -> anyhow::Result<()> {
        match self.random.random_range(0..12) {
            0 => self.turn_service().await,
            10.. => self.turn_route().await,
            1..=4 => self.turn_pod().await,
            _ => self.turn_ready().await,
        }
    }

    /// A service that is there goes; one that is not comes.
    async fn turn_service(&mut self) -> anyhow::Result<()> {
        let name = format!("service-{}", self.random.random_range(0..SERVICES));
        let services = self.services();
        if services.get_opt(&name).await?.is_some() {
            let count = services.list(&ListParams::default()).await?.items.len();
            if count > FEWEST {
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
    async fn turn_pod(&mut self) -> anyhow::Result<()> {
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
            "spec": {"nodeName": GHOST, "containers": [container]},
        });
        pods.create(&PostParams::default(), &serde_json::from_value(pod)?)
            .await?;
        self.address += 1;
        let address = format!("10.200.{}.{}", self.address / 250, self.address % 250 + 1);
        let ready = self.random.random_bool(0.7);
        self.report(&name, Some(&address), ready).await
    }

    fn routes(&self) -> Api<DynamicObject> {
        let kind = GroupVersionKind::gvk("gateway.networking.k8s.io", "v1", "HTTPRoute");
        Api::namespaced_with(self.client.clone(), SHOP, &ApiResource::from_gvk(&kind))
    }

    /// A route that is there goes, or leads elsewhere; one that is not comes.
    async fn turn_route(&mut self) -> anyhow::Result<()> {
        let name = format!("route-{}", self.random.random_range(0..ROUTES));
        let routes = self.routes();
        let stays = self.random.random_bool(0.5);
        if !stays && routes.get_opt(&name).await?.is_some() {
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
        let by = PatchParams::apply("test").force();
        routes.patch(&name, &by, &Patch::Apply(route)).await?;
        Ok(())
    }

    /// Which route leads from where to where, as Kubernetes has it; an error where a status is not what it shall be yet.
    async fn routed(&self) -> anyhow::Result<BTreeSet<String>> {
        let services = self.services().list(&ListParams::default()).await?.items;
        let services: BTreeSet<String> = services
            .into_iter()
            .filter_map(|one| one.metadata.name)
            .collect();
        let exists = |name: &Value| services.contains(name.as_str().unwrap_or_default());
        let text = |holds: bool| if holds { "True" } else { "False" };
        let all = self.routes().list(&ListParams::default()).await?.items;
        let told = all.into_iter().map(|route| {
            let (spec, name) = (&route.data["spec"], route.metadata.name.unwrap_or_default());
            let conditions = &route.data["status"]["parents"][0]["conditions"];
            let backend = &spec["rules"][0]["backendRefs"][0]["name"];
            let expected = [exists(&spec["parentRefs"][0]["name"]), exists(backend)];
            for (condition, expected) in [0, 1].map(|at| &conditions[at]).iter().zip(expected) {
                ensure!(
                    condition["status"] == text(expected)
                        && condition["observedGeneration"].as_i64() == route.metadata.generation,
                    "{name} is told {conditions}, not {expected}"
                );
            }
            line(&name, spec)
        });
        told.collect()
    }

    async fn turn_ready(&mut self) -> anyhow::Result<()> {
        let name = format!("pod-{}", self.random.random_range(0..PODS));
        match self.pods().get_opt(&name).await? {
            Some(_) => {
                let ready = self.random.random_bool(0.5);
                self.report(&name, None, ready).await
            }
            None => Ok(()),
        }
    }

    /// Says what a kubelet would say of a pod.
    async fn report(&self, name: &str, address: Option<&str>, ready: bool) -> anyhow::Result<()> {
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
        let all = ListParams::default();
        let services = self.services().list(&all).await?;
        let names = services
            .items
            .into_iter()
            .filter_map(|one| one.metadata.name);
        let mut found: BTreeMap<String, Endpoints> =
            names.map(|name| (name, Endpoints::new())).collect();
        let slices = Api::<EndpointSlice>::namespaced(self.client.clone(), SHOP)
            .list(&all)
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
                    .and_then(|one| one.ready)
                    .unwrap_or(true);
                for address in endpoint.addresses {
                    endpoints.extend(ports.iter().map(|port| (address.clone(), *port, ready)));
                }
            }
        }
        Ok(found)
    }
}

fn line(name: &str, spec: &Value) -> anyhow::Result<String> {
    let from = spec["parentRefs"][0]["name"].as_str();
    let to = spec["rules"][0]["backendRefs"][0]["name"].as_str();
    let (from, to) = from.zip(to).with_context(|| format!("{name}: {spec}"))?;
    Ok(format!("{name}: {from} to {to}"))
}

/// Routes as the controllers have agreed on them.
async fn agreed_routes(controllers: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let told = controllers
        .cli(&["get", "httproutes", "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(told.code == Some(0), "{}", told.err);
    let told: Value = serde_json::from_str(&told.out)?;
    let items = told["items"].as_array().context("there are items")?.iter();
    items
        .map(|item| {
            line(
                item["metadata"]["name"].as_str().unwrap_or_default(),
                &item["spec"],
            )
        })
        .collect()
}

/// The same as the controllers have agreed on it.
async fn agreed(controllers: &Cluster) -> anyhow::Result<BTreeMap<String, Endpoints>> {
    let told = controllers
        .cli(&["get", "services", "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(told.code == Some(0), "{}", told.err);
    let told: Value = serde_json::from_str(&told.out)?;
    let items = told["items"].as_array().context("there are items")?;
    let service = |item: &Value| {
        let name = item["metadata"]["name"].as_str()?.to_owned();
        let endpoints = item["status"]["endpoints"].as_array()?.iter();
        let endpoints = endpoints.filter_map(|one| {
            let ready = one["health"] == "healthy";
            let address = one["addresses"][0].as_str()?.to_owned();
            Some((address, one["targetPort"].as_u64()?, ready))
        });
        Some((name, endpoints.collect()))
    };
    let all: Option<BTreeMap<_, _>> = items.iter().map(service).collect();
    all.with_context(|| format!("services are told otherwise: {told}"))
}

/// Waits until both are the same.
async fn same(shop: &Shop, controllers: &Cluster) -> anyhow::Result<usize> {
    wait::patiently(
        "the mesh is what Kubernetes has",
        SETTLE_LIMIT,
        async || {
            let (wanted, has) = (shop.endpoints().await?, agreed(controllers).await?);
            ensure!(wanted == has, "Kubernetes has {wanted:?}\nthe mesh {has:?}");
            let (routed, agreed) = (shop.routed().await?, agreed_routes(controllers).await?);
            ensure!(
                routed == agreed,
                "Kubernetes has {routed:?}\nthe mesh {agreed:?}"
            );
            Ok::<_, anyhow::Error>(wanted.values().map(BTreeSet::len).sum())
        },
    )
    .await
}

pub(crate) async fn controllers(cluster: &Kubernetes) -> anyhow::Result<Cluster> {
    let kubeconfig = cluster.kubeconfig();
    Cluster::found_with(3, |config| {
        config["kubernetes"] = json!({"kubeconfig": kubeconfig})
    })
    .await
}

#[test]
fn the_mesh_is_what_kubernetes_has_whoever_leads() -> anyhow::Result<()> {
    let said = std::env::var("WATCHING_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let seed = said.unwrap_or_else(rand::random);
    eprintln!("WATCHING_SEED={seed}");
    Kubernetes::bare(async |cluster| {
        crate::routes::define_all(cluster).await?;
        let mut controllers = controllers(cluster).await?;
        let mut shop = Shop::open(cluster.client().await?, seed).await?;
        let mut stopped: Vec<usize> = Vec::new();
        for number in 0..CHANGES {
            shop.change()
                .await
                .with_context(|| format!("change {number}"))?;
            // The leader first; then the one that leads after it, so that nothing is agreed on until both go on.
            match number * 6 / CHANGES {
                1 if stopped.is_empty() => stopped.push(controllers.ready().await?),
                2 if stopped.len() == 1 => {
                    let running = controllers.running();
                    let next = running.into_iter().find(|one| !stopped.contains(one));
                    stopped.push(next.context("one more runs")?);
                }
                4 => {
                    for one in stopped.drain(..) {
                        signal(&controllers, one, Signal::CONT)?;
                    }
                    continue;
                }
                _ => continue,
            }
            signal(&controllers, stopped[stopped.len() - 1], Signal::STOP)?;
        }
        let endpoints = same(&shop, &controllers).await?;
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
async fn nothing_goes_meanwhile(
    shop: &Shop,
    controllers: &Cluster,
    before: &BTreeMap<String, Endpoints>,
) -> anyhow::Result<()> {
    const NEWS: &str = "news";
    let news = json!({"metadata": {"name": NEWS}, "spec": {"ports": [{"port": 80}]}});
    let (services, news) = (shop.services(), serde_json::from_value(news)?);
    // An API server that has just begun says for a moment that it has no address left.
    wait::until("a service can be made", SETTLE_LIMIT, async || {
        services.create(&PostParams::default(), &news).await
    })
    .await?;
    let places = |all: &BTreeMap<String, Endpoints>| -> BTreeSet<(String, String, u64)> {
        let places = all.iter().flat_map(|(service, endpoints)| {
            let places = endpoints.iter();
            places.map(move |(address, port, _)| (service.clone(), address.clone(), *port))
        });
        places.collect()
    };
    let before = places(before);
    let gone = wait::patiently("what is new is known", SETTLE_LIMIT, async || {
        let now = agreed(controllers).await?;
        let gone: Vec<_> = before.difference(&places(&now)).cloned().collect();
        ensure!(now.contains_key(NEWS) || !gone.is_empty(), "it is not");
        anyhow::Ok(gone)
    });
    let gone = gone.await?;
    ensure!(gone.is_empty(), "its return has taken {gone:?} away");
    services.delete(NEWS, &DeleteParams::default()).await?;
    Ok(())
}

#[test]
fn an_api_server_that_is_away_takes_nothing_from_the_mesh() -> anyhow::Result<()> {
    Kubernetes::bare(async |cluster| {
        crate::routes::define_all(cluster).await?;
        let mut controllers = controllers(cluster).await?;
        let mut shop = Shop::open(cluster.client().await?, 1).await?;
        for _ in 0..100 {
            shop.change().await?;
        }
        same(&shop, &controllers).await?;
        let before = agreed(&controllers).await?;
        cluster.end("kube-apiserver").await?;
        // Who leads after it has to list everything, and gets no answer.
        let leader = controllers.ready().await?;
        controllers.kill(leader).await?;
        wait::until("whoever leads cannot watch", SETTLE_LIMIT, async || {
            let next = controllers.ready().await?;
            ensure!(next != leader, "the others have not noticed yet");
            let watches = &controllers.controllers[next].process;
            let log = watches.as_ref().context("it runs")?.log();
            let is_told = log.contains("cannot watch this kind in Kubernetes");
            ensure!(is_told, "it has not said so");
            anyhow::Ok(())
        })
        .await?;
        ensure!(agreed(&controllers).await? == before, "something is lost");
        cluster.start_api_server()?;
        controllers.start(leader)?;
        wait::until("the API server answers", SETTLE_LIMIT, async || {
            shop.endpoints().await
        })
        .await?;
        nothing_goes_meanwhile(&shop, &controllers, &before).await?;
        for _ in 0..20 {
            shop.change().await?;
        }
        same(&shop, &controllers).await?;
        Ok(())
    })
}
