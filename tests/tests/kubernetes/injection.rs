//! Sidecar injection: every valid pod stays valid with a sidecar, and the webhook needs no quorum.

mod pods;
mod transparency;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DeleteParams, PostParams};
use kube::{Api, Client};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use maille_tests::kubernetes::{Kubernetes, NODE_ADDRESS};
use maille_tests::{process, tier, wait};
use serde_json::{Value, json};

use crate::sync::SETTLE_TIMEOUT;

/// The test proves little unless this percentage of the pods is valid before injection.
const MIN_VALID_PERCENT: usize = 70;
const CONCURRENCY: usize = 16;
const FILTER_TIMEOUT: Duration = Duration::from_secs(60);
const SHOP: &str = "shop";
const SYSTEM: &str = "maille-system";

/// Returns the `injection_config` section of the controller configuration.
fn injection_config() -> Value {
    json!({
        "proxyImage": "localhost/maille-proxy:dev",
        "initImage": "localhost/maille-init:dev",
        "controllers": ["maille.maille-system.svc.cluster.local:4700"],
    })
}

/// Pipes pods through `maille-controller inject` or `uninject`.
async fn run_filter(directory: &Path, command: &str, pods: &[Value]) -> anyhow::Result<Vec<Value>> {
    let (input, config) = (
        directory.join("pods.json"),
        directory.join("injection.yaml"),
    );
    let list = json!({"apiVersion": "v1", "kind": "List", "items": pods});
    std::fs::write(&input, list.to_string())?;
    let settings = json!({"trustDomain": TRUST_DOMAIN, "injection": injection_config()});
    std::fs::write(&config, settings.to_string())?;
    let mut arguments = vec![Path::new(command)];
    if command == "inject" {
        arguments.extend([Path::new("--config"), &config]);
    }
    let program = Binaries::get().controller();
    let output = process::run_with_stdin(&input, &program, &arguments, FILTER_TIMEOUT).await?;
    ensure!(output.code == Some(0), "{command}: {}", output.stderr);
    let list: Value = serde_json::from_str(&output.stdout)?;
    let items = list["items"].as_array().context("a list has items")?;
    Ok(items.clone())
}

/// Builds a dry-run request to create a pod. The namespace defaults to `shop`.
fn dry_run_request(pod: &Value) -> anyhow::Result<http::Request<Vec<u8>>> {
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or(SHOP);
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let request = http::Request::post(path).header("content-type", "application/json");
    Ok(request.body(pod.to_string().into_bytes())?)
}

/// Returns the admission warnings for a pod.
async fn warnings(client: &Client, pod: &Value) -> anyhow::Result<String> {
    let response = client.send(dry_run_request(pod)?.map(Into::into)).await?;
    ensure!(response.status().is_success(), "{}", response.status());
    let warnings = response.headers().get_all(http::header::WARNING).iter();
    let warnings: Vec<&str> = warnings
        .map(|item| item.to_str())
        .collect::<Result<_, _>>()?;
    Ok(warnings.join("\n"))
}

/// Returns the pod as the API server would store it, or the reason for its rejection.
async fn dry_run(client: &Client, pod: &Value) -> anyhow::Result<Result<Value, String>> {
    match client.request::<Value>(dry_run_request(pod)?).await {
        Ok(pod) => Ok(Ok(pod)),
        Err(kube::Error::Api(status)) if (400..500).contains(&status.code) => {
            Ok(Err(status.message.clone()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Removes what the API server generates for each pod: ids, times and the token volume's name.
fn normalize(mut pod: Value) -> Value {
    for field in ["uid", "creationTimestamp", "managedFields"] {
        if let Some(metadata) = pod["metadata"].as_object_mut() {
            metadata.remove(field);
        }
    }
    if let Some(pod) = pod.as_object_mut() {
        // The status includes the pod's quality of service class.
        pod.remove("status");
    }
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let mut names = volumes.filter_map(|volume| volume["name"].as_str());
    let token = names
        .find(|name| name.starts_with("kube-api-access-"))
        .map(str::to_owned);
    match token {
        Some(name) => {
            let text = pod.to_string().replace(&name, "kube-api-access");
            serde_json::from_str(&text).expect("replacing a name keeps the JSON valid")
        }
        None => pod,
    }
}

#[test]
fn injection_keeps_pods_valid_and_is_idempotent_and_reversible() -> anyhow::Result<()> {
    let from_env = std::env::var("INJECTION_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let seed = from_env.unwrap_or_else(rand::random);
    eprintln!("INJECTION_SEED={seed}");
    Kubernetes::control_plane_only(async |cluster| {
        let client = cluster.client().await?;
        create_namespace(&client, SHOP, json!({})).await?;
        let mut random = pods::PodGenerator::new(seed);
        let count = tier::short_or_full(250, 1_000);
        let pods: Vec<Value> = (0..count).map(|_| random.next()).collect();
        let injected = run_filter(cluster.directory(), "inject", &pods).await?;
        let again = run_filter(cluster.directory(), "inject", &injected).await?;
        let restored = run_filter(cluster.directory(), "uninject", &injected).await?;
        for (index, pod) in pods.iter().enumerate() {
            ensure!(
                injected[index] == again[index],
                "injection is not idempotent: {pod}"
            );
            ensure!(
                restored[index] == *pod,
                "uninject returned {}, expected {pod}",
                restored[index]
            );
        }
        let checks = pods.iter().zip(&injected).map(|(pod, injected)| {
            let client = &client;
            async move {
                let Ok(plain) = dry_run(client, pod).await? else {
                    return Ok(None);
                };
                match dry_run(client, injected).await? {
                    Ok(meshed) => Ok(Some((plain, meshed))),
                    Err(error) => bail!("{error}\nwith a sidecar, and not without: {pod}"),
                }
            }
        });
        let checked: Vec<anyhow::Result<_>> =
            stream::iter(checks).buffered(CONCURRENCY).collect().await;
        let checked: Vec<_> = checked.into_iter().collect::<anyhow::Result<_>>()?;
        let (plain, meshed): (Vec<Value>, Vec<Value>) = checked.into_iter().flatten().unzip();
        let (valid, sidecars) = (
            plain.len(),
            meshed.iter().filter(|pod| is_injected(pod)).count(),
        );
        eprintln!("{valid} of {count} pods are valid, and {sidecars} of those have a sidecar");
        ensure!(
            valid * 100 >= count * MIN_VALID_PERCENT,
            "too few pods are valid"
        );
        ensure!(sidecars * 10 >= valid * 9, "too few have a sidecar");
        // Uninjecting must also work after the API server has applied its defaults.
        let restored = run_filter(cluster.directory(), "uninject", &meshed).await?;
        let restored = restored.into_iter().map(normalize).collect::<Vec<_>>();
        let results = restored.iter().map(|pod| dry_run(&client, pod));
        let results: Vec<_> = stream::iter(results).buffered(CONCURRENCY).collect().await;
        for (plain, restored) in plain.into_iter().zip(results) {
            let (plain, restored) = (normalize(plain), restored?.map(normalize));
            ensure!(
                restored.as_ref() == Ok(&plain),
                "after defaulting, uninject returned {restored:?}, expected {plain}"
            );
        }
        Ok(())
    })
}

fn is_injected(pod: &Value) -> bool {
    pod["metadata"]["annotations"]["maille.dev/injected"] == "native"
}

/// Creates a namespace and waits for its default service account, which pods need.
pub(crate) async fn create_namespace(
    client: &Client,
    name: &str,
    annotations: Value,
) -> anyhow::Result<()> {
    let namespace = json!({"metadata": {"name": name, "annotations": annotations}});
    let namespaces: Api<Namespace> = Api::all(client.clone());
    namespaces
        .create(&PostParams::default(), &serde_json::from_value(namespace)?)
        .await?;
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), name);
    wait::until(
        "the default service account exists",
        SETTLE_TIMEOUT,
        async || accounts.get("default").await.map(drop),
    )
    .await
}

/// Applies the chart's webhook configuration and a Service that points to `controllers`.
async fn install(cluster: &Kubernetes, controllers: &Cluster) -> anyhow::Result<()> {
    let mut manifests = vec![json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "maille-webhook", "namespace": SYSTEM},
        "spec": {"ports": [{"port": 443, "targetPort": 8443}]},
    })];
    for controller in &controllers.controllers {
        let listen = controller.config["webhook"]["listen"].as_str();
        let port = listen
            .and_then(|listen| listen.rsplit_once(':'))
            .context("the webhook has no listen address")?
            .1;
        manifests.push(json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": controller.name,
                "namespace": SYSTEM,
                "labels": {"kubernetes.io/service-name": "maille-webhook"},
            },
            "addressType": "IPv4",
            "endpoints": [{"addresses": [NODE_ADDRESS], "conditions": {"ready": true}}],
            "ports": [{"port": port.parse::<u16>()?}],
        }));
    }
    let linkerd_compat = "--set=injector.linkerdCompat=true";
    let chart = ["install", "--no-crds", linkerd_compat, "-o", "json"];
    let chart = cluster.maille(&chart).await?;
    let mut chart: Value = serde_json::from_str(&chart)?;
    let objects = chart["items"].as_array_mut().context("a list has items")?;
    objects.retain(|item| item["kind"] == "MutatingWebhookConfiguration");
    manifests.append(objects);
    let texts: Vec<String> = manifests.iter().map(Value::to_string).collect();
    cluster.apply(&texts.join("\n---\n")).await
}

/// Waits until the webhook injects a sidecar into `pod`.
async fn until_injected(client: &Client, condition: &str, pod: &Value) -> anyhow::Result<()> {
    wait::until(condition, SETTLE_TIMEOUT, async || {
        let pod = dry_run(client, pod).await?.map_err(anyhow::Error::msg)?;
        ensure!(is_injected(&pod), "{pod}");
        Ok(())
    })
    .await
}

/// Checks that a pod in an unmarked namespace can opt in by annotation or label, including
/// Linkerd's in compatibility mode.
async fn check_pod_opt_in(client: &Client, pod: &Value) -> anyhow::Result<()> {
    let mut unmarked = pod.clone();
    unmarked["metadata"]["namespace"] = json!("default");
    for (field, key) in [
        ("annotations", "maille.dev/inject"),
        ("labels", "maille.dev/inject"),
        ("annotations", "linkerd.io/inject"),
        ("labels", "linkerd.io/inject"),
    ] {
        let mut opted_in = unmarked.clone();
        opted_in["metadata"][field] = json!({key: "enabled"});
        let condition = format!("{key} among its {field} counts");
        until_injected(client, &condition, &opted_in).await?;
    }
    let unmarked = dry_run(client, &unmarked).await?;
    let unmarked = unmarked.map_err(anyhow::Error::msg)?;
    ensure!(
        !is_injected(&unmarked),
        "injected without opting in: {unmarked}"
    );
    Ok(())
}

#[test]
fn the_webhook_injects_by_namespace_annotation_without_a_quorum() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let client = cluster.client().await?;
        create_namespace(&client, SYSTEM, json!({})).await?;
        let kubeconfig = cluster.kubeconfig();
        let mut controllers = Cluster::bootstrap_with(3, |config| {
            // Fixed ports are safe because the node's address is not shared. c1 listens on 8001.
            let number = config["name"].as_str().map_or("", |name| &name[1..]);
            let listen = format!("{NODE_ADDRESS}:800{number}");
            config["kubernetes"] = json!({"kubeconfig": kubeconfig});
            config["webhook"] = json!({"listen": listen});
            config["injection"] = injection_config();
            config["injection"]["linkerdCompat"] = json!(true);
        })
        .await?;
        install(cluster, &controllers).await?;
        create_namespace(&client, SHOP, json!({"maille.dev/inject": "enabled"})).await?;
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), SHOP);
        wait::until(
            "the trust roots are published",
            SETTLE_TIMEOUT,
            async || maps.get("maille-roots").await,
        )
        .await?;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        wait::until("the namespace is labelled", SETTLE_TIMEOUT, async || {
            let shop = namespaces.get(SHOP).await?;
            let labels = shop.metadata.labels.unwrap_or_default();
            ensure!(
                labels
                    .get("maille.dev/inject")
                    .is_some_and(|label| label == "enabled"),
                "{labels:?}"
            );
            Ok(())
        })
        .await?;
        // The API server trusts the webhook once the leader has seen the configuration.
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [{"name": "app", "image": "none"}]}});
        until_injected(&client, "a pod is injected", &pod).await?;
        check_pod_opt_in(&client, &pod).await?;

        let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), SYSTEM);
        for index in [0, 1] {
            controllers.kill(index).await?;
            let name = &controllers.controllers[index].name;
            slices.delete(name, &DeleteParams::default()).await?;
        }
        until_injected(&client, "one of three controllers injects", &pod).await?;

        let mut invalid = pod.clone();
        invalid["metadata"]["annotations"] = json!({"config.maille.dev/proxy-uid": "root"});
        // The node may briefly still route to a killed controller, in which case the call fails.
        let response = wait::until("a controller responds", SETTLE_TIMEOUT, async || {
            dry_run(&client, &invalid).await
        });
        let error = response
            .await?
            .err()
            .context("the invalid pod was accepted")?;
        ensure!(error.contains("`root` is not an ID"), "{error}");

        let mut disabled = pod.clone();
        disabled["metadata"]["annotations"] = json!({"maille.dev/inject": "disabled"});
        let mut host_network = pod.clone();
        host_network["spec"]["hostNetwork"] = json!(true);
        // This pod is admitted even if no controller responds, so retry until the warning appears.
        wait::until("a warning about hostNetwork", SETTLE_TIMEOUT, async || {
            let text = warnings(&client, &host_network).await?;
            ensure!(text.contains("hostNetwork"), "the warnings are {text:?}");
            anyhow::Ok(())
        })
        .await?;

        controllers.kill(2).await?;
        let response = dry_run(&client, &pod).await;
        ensure!(
            !matches!(response, Ok(Ok(_))),
            "a pod starts without its sidecar"
        );
        for pod in [disabled, host_network] {
            let admitted = dry_run(&client, &pod).await?;
            ensure!(
                admitted.is_ok(),
                "the pod needs a controller to be admitted: {admitted:?}"
            );
        }
        Ok(())
    })
}
