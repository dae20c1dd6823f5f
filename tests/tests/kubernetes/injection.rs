//! Whatever pod the API server takes, it takes with a sidecar; and the webhook asks for nobody's leave.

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
use maille_tests::{process, wait};
use serde_json::{Value, json};

use crate::sync::SETTLE_LIMIT;

/// Random pods.
const PODS: usize = 1_000;
/// Of a hundred, so many at least are to be good as they are: else little is shown.
const GOOD: usize = 70;
const AT_ONCE: usize = 16;
const FILTER_LIMIT: Duration = Duration::from_secs(60);
const SHOP: &str = "shop";
const SYSTEM: &str = "maille-system";

/// What pods get, as it stands in the controllers' configuration.
fn injection() -> Value {
    json!({
        "proxyImage": "localhost/maille-proxy:dev",
        "initImage": "localhost/maille-init:dev",
        "controllers": ["maille.maille-system.svc.cluster.local:4700"],
    })
}

/// `maille-controller inject` or `uninject` over a list of pods.
async fn filter(directory: &Path, command: &str, pods: &[Value]) -> anyhow::Result<Vec<Value>> {
    let (input, config) = (
        directory.join("pods.json"),
        directory.join("injection.yaml"),
    );
    let list = json!({"apiVersion": "v1", "kind": "List", "items": pods});
    std::fs::write(&input, list.to_string())?;
    let settings = json!({"trustDomain": TRUST_DOMAIN, "injection": injection()});
    std::fs::write(&config, settings.to_string())?;
    let mut arguments = vec![Path::new(command)];
    if command == "inject" {
        arguments.extend([Path::new("--config"), &config]);
    }
    let program = Binaries::get().controller();
    let done = process::run_over(&input, &program, &arguments, FILTER_LIMIT).await?;
    ensure!(done.code == Some(0), "{command}: {}", done.err);
    let list: Value = serde_json::from_str(&done.out)?;
    let items = list["items"].as_array().context("a list has items")?;
    Ok(items.clone())
}

/// A pod that is not to be made; in the shop, where it names no other namespace.
fn trial(pod: &Value) -> anyhow::Result<http::Request<Vec<u8>>> {
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or(SHOP);
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let request = http::Request::post(path).header("content-type", "application/json");
    Ok(request.body(pod.to_string().into_bytes())?)
}

/// What whoever makes such a pod is warned of.
async fn warnings(client: &Client, pod: &Value) -> anyhow::Result<String> {
    let answer = client.send(trial(pod)?.map(Into::into)).await?;
    ensure!(answer.status().is_success(), "{}", answer.status());
    let warnings = answer.headers().get_all(http::header::WARNING).iter();
    let warnings: Vec<&str> = warnings.map(|one| one.to_str()).collect::<Result<_, _>>()?;
    Ok(warnings.join("\n"))
}

/// What the API server would make of a pod, or why it does not want it.
async fn try_out(client: &Client, pod: &Value) -> anyhow::Result<Result<Value, String>> {
    match client.request::<Value>(trial(pod)?).await {
        Ok(pod) => Ok(Ok(pod)),
        Err(kube::Error::Api(status)) if (400..500).contains(&status.code) => {
            Ok(Err(status.message.clone()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Without what the API server chooses anew for each pod: ids, times, and the name of the volume with its own token.
fn settled(mut pod: Value) -> Value {
    for field in ["uid", "creationTimestamp", "managedFields"] {
        if let Some(metadata) = pod["metadata"].as_object_mut() {
            metadata.remove(field);
        }
    }
    if let Some(pod) = pod.as_object_mut() {
        // Among others how much of its resources a pod is sure of.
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
            serde_json::from_str(&text).expect("a name for another is still JSON")
        }
        None => pod,
    }
}

#[test]
fn whatever_pod_is_accepted_is_accepted_with_a_sidecar_and_comes_back_as_it_was()
-> anyhow::Result<()> {
    let said = std::env::var("INJECTION_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let seed = said.unwrap_or_else(rand::random);
    eprintln!("INJECTION_SEED={seed}");
    Kubernetes::bare(async |cluster| {
        let client = cluster.client().await?;
        make_namespace(&client, SHOP, json!({})).await?;
        let mut random = pods::Pods::new(seed);
        let pods: Vec<Value> = (0..PODS).map(|_| random.next()).collect();
        let injected = filter(cluster.directory(), "inject", &pods).await?;
        let again = filter(cluster.directory(), "inject", &injected).await?;
        let back = filter(cluster.directory(), "uninject", &injected).await?;
        for (at, pod) in pods.iter().enumerate() {
            ensure!(
                injected[at] == again[at],
                "applied twice it is another one: {pod}"
            );
            ensure!(
                back[at] == *pod,
                "it comes back as {}, and was {pod}",
                back[at]
            );
        }
        let checks = pods.iter().zip(&injected).map(|(pod, injected)| {
            let client = &client;
            async move {
                let Ok(plain) = try_out(client, pod).await? else {
                    return Ok(None);
                };
                match try_out(client, injected).await? {
                    Ok(meshed) => Ok(Some((plain, meshed))),
                    Err(refusal) => bail!("{refusal}\nwith a sidecar, and not without: {pod}"),
                }
            }
        });
        let checked: Vec<anyhow::Result<_>> =
            stream::iter(checks).buffered(AT_ONCE).collect().await;
        let checked: Vec<_> = checked.into_iter().collect::<anyhow::Result<_>>()?;
        let (plain, meshed): (Vec<Value>, Vec<Value>) = checked.into_iter().flatten().unzip();
        let (good, sidecars) = (
            plain.len(),
            meshed.iter().filter(|pod| is_injected(pod)).count(),
        );
        eprintln!("{good} of {PODS} are accepted as they are, {sidecars} of these have a sidecar");
        ensure!(
            good * 100 >= PODS * GOOD,
            "too few are accepted as they are"
        );
        ensure!(sidecars * 10 >= good * 9, "too few have a sidecar");
        // What the API server has filled in meanwhile stands in the way of nothing: taken back, it is the pod that there would have been.
        let back = filter(cluster.directory(), "uninject", &meshed).await?;
        let back = back.into_iter().map(settled).collect::<Vec<_>>();
        let tried = back.iter().map(|pod| try_out(&client, pod));
        let tried: Vec<_> = stream::iter(tried).buffered(AT_ONCE).collect().await;
        for (plain, back) in plain.into_iter().zip(tried) {
            let (plain, back) = (settled(plain), back?.map(settled));
            ensure!(
                back.as_ref() == Ok(&plain),
                "as the API server has it, it comes back as {back:?}, and would be {plain}"
            );
        }
        Ok(())
    })
}

fn is_injected(pod: &Value) -> bool {
    pod["metadata"]["annotations"]["maille.dev/injected"] == "native"
}

/// With its default service account, without which no pod is accepted.
pub(crate) async fn make_namespace(
    client: &Client,
    name: &str,
    annotations: Value,
) -> anyhow::Result<()> {
    let namespace = json!({"metadata": {"name": name, "annotations": annotations}});
    let all: Api<Namespace> = Api::all(client.clone());
    all.create(&PostParams::default(), &serde_json::from_value(namespace)?)
        .await?;
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), name);
    wait::until("the default account", SETTLE_LIMIT, async || {
        accounts.get("default").await.map(drop)
    })
    .await
}

/// The service by which the API server reaches these controllers, and the chart's configuration, which lets it ask them.
async fn install(cluster: &Kubernetes, controllers: &Cluster) -> anyhow::Result<()> {
    let mut all = vec![json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "maille-webhook", "namespace": SYSTEM},
        "spec": {"ports": [{"port": 443, "targetPort": 8443}]},
    })];
    for controller in &controllers.controllers {
        let listen = controller.config["webhook"]["listen"].as_str();
        let port = listen
            .and_then(|listen| listen.rsplit_once(':'))
            .context("it listens")?
            .1;
        all.push(json!({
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
    let linkerds = "--set=injector.linkerdCompat=true";
    let chart = ["install", "--no-crds", linkerds, "-o", "json"];
    let chart = cluster.maille(&chart).await?;
    let mut chart: Value = serde_json::from_str(&chart)?;
    let objects = chart["items"].as_array_mut().context("a list has items")?;
    objects.retain(|one| one["kind"] == "MutatingWebhookConfiguration");
    all.append(objects);
    let texts: Vec<String> = all.iter().map(Value::to_string).collect();
    cluster.apply(&texts.join("\n---\n")).await
}

/// Waits until such a pod would get a sidecar.
async fn until_injected(client: &Client, what: &str, pod: &Value) -> anyhow::Result<()> {
    wait::until(what, SETTLE_LIMIT, async || {
        let pod = try_out(client, pod).await?.map_err(anyhow::Error::msg)?;
        ensure!(is_injected(&pod), "{pod}");
        Ok(())
    })
    .await
}

/// Where a namespace says nothing, its pods' own word counts: by an annotation or a label, and by Linkerd's, too, where that is to be understood.
async fn by_their_own_word(client: &Client, pod: &Value) -> anyhow::Result<()> {
    let mut silent = pod.clone();
    silent["metadata"]["namespace"] = json!("default");
    for (place, mark) in [
        ("annotations", "maille.dev/inject"),
        ("labels", "maille.dev/inject"),
        ("annotations", "linkerd.io/inject"),
        ("labels", "linkerd.io/inject"),
    ] {
        let mut asking = silent.clone();
        asking["metadata"][place] = json!({mark: "enabled"});
        let what = format!("{mark} among its {place} counts");
        until_injected(client, &what, &asking).await?;
    }
    let silent = try_out(client, &silent).await?;
    let silent = silent.map_err(anyhow::Error::msg)?;
    ensure!(!is_injected(&silent), "nobody has asked for it: {silent}");
    Ok(())
}

#[test]
fn the_webhook_injects_by_a_namespaces_annotation_with_no_majority_of_controllers_left()
-> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        let client = cluster.client().await?;
        make_namespace(&client, SYSTEM, json!({})).await?;
        let kubeconfig = cluster.kubeconfig();
        let mut controllers = Cluster::found_with(3, |config| {
            // The node's address is nobody else's: c1 listens at 8001.
            let number = config["name"].as_str().map_or("", |name| &name[1..]);
            let listen = format!("{NODE_ADDRESS}:800{number}");
            config["kubernetes"] = json!({"kubeconfig": kubeconfig});
            config["webhook"] = json!({"listen": listen});
            config["injection"] = injection();
            config["injection"]["linkerdCompat"] = json!(true);
        })
        .await?;
        install(cluster, &controllers).await?;
        make_namespace(&client, SHOP, json!({"maille.dev/inject": "enabled"})).await?;
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), SHOP);
        wait::until("the roots", SETTLE_LIMIT, async || {
            maps.get("maille-roots").await
        })
        .await?;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        wait::until("the label", SETTLE_LIMIT, async || {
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
        // As soon as the leader has seen the configuration, the API server trusts the webhook.
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [{"name": "app", "image": "none"}]}});
        until_injected(&client, "a pod is injected", &pod).await?;
        by_their_own_word(&client, &pod).await?;

        let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), SYSTEM);
        for index in [0, 1] {
            controllers.kill(index).await?;
            let name = &controllers.controllers[index].name;
            slices.delete(name, &DeleteParams::default()).await?;
        }
        until_injected(&client, "one of three controllers injects", &pod).await?;

        let mut refused = pod.clone();
        refused["metadata"]["annotations"] = json!({"config.maille.dev/proxy-uid": "root"});
        // Nodes may lead the API server to one of the others for a moment still: then it has no answer for us.
        let answer = wait::until("a controller answers", SETTLE_LIMIT, async || {
            try_out(&client, &refused).await
        });
        let refusal = answer.await?.err().context("it was accepted")?;
        ensure!(refusal.contains("`root` is not an ID"), "{refusal}");

        let mut disabled = pod.clone();
        disabled["metadata"]["annotations"] = json!({"maille.dev/inject": "disabled"});
        let mut outside = pod.clone();
        outside["spec"]["hostNetwork"] = json!(true);
        // This is taken without a controller's answer, too.
        wait::until("a warning of hostNetwork", SETTLE_LIMIT, async || {
            let told = warnings(&client, &outside).await?;
            ensure!(told.contains("hostNetwork"), "it warns of {told:?}");
            anyhow::Ok(())
        })
        .await?;

        controllers.kill(2).await?;
        let answer = try_out(&client, &pod).await;
        ensure!(
            !matches!(answer, Ok(Ok(_))),
            "a pod starts without its sidecar"
        );
        for pod in [disabled, outside] {
            let taken = try_out(&client, &pod).await?;
            ensure!(taken.is_ok(), "it waits for a controller: {taken:?}");
        }
        Ok(())
    })
}
