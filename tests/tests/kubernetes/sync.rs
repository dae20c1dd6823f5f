//! Kubernetes-to-Raft sync across leader changes. The expected endpoints come from the slices that
//! Kubernetes' own controllers create.

mod shop;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use kube::api::{DeleteParams, PostParams};
use maille_tests::cluster::Cluster;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use shop::{Endpoints, SHOP, Shop, describe_route};

const CHANGES: usize = 600;
/// Time from the last change until the mesh matches Kubernetes.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The leader's message for `410 Gone`.
const VERSION_EXPIRED: &str = "has no events since this resource version";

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

        // The API server accepts the version at which a killed leader has stopped.
        let leader = controllers.ready().await?;
        controllers.kill(leader).await?;
        for _ in 0..20 {
            shop.random_change().await?;
        }
        wait_for_sync(&shop, &controllers).await?;
        let log = log_of_term(&mut controllers).await?;
        let started = log.find("watching pods from this resource version");
        let listed = log.find("listed").unwrap_or(log.len());
        ensure!(started.is_some_and(|at| at < listed), "{log}");
        ensure!(!log.contains(VERSION_EXPIRED), "{log}");
        Ok(())
    })
}

/// Returns what the leader has logged since it last started to watch Kubernetes.
async fn log_of_term(controllers: &mut Cluster) -> anyhow::Result<String> {
    let leader = controllers.ready().await?;
    let process = controllers.controllers[leader].process.as_ref();
    let log = process.context("the leader is not running")?.log();
    let start = log.rfind("watching Kubernetes");
    Ok(log[start.context("the leader does not watch")?..].to_owned())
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
        // The next leader cannot reach the API server, which restarts without its history.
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
        let log = log_of_term(&mut controllers).await?;
        ensure!(log.contains(VERSION_EXPIRED), "{log}");
        Ok(())
    })
}
