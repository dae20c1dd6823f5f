//! A host outside Kubernetes joins the mesh through the controllers' Service, and exchanges
//! requests with pods.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{Kubernetes, NODE_ADDRESS, server};
use maille_tests::process::Process;
use maille_tests::{client, wait};
use serde_json::{Value, json};

use crate::install::SYSTEM;

const SHOP: &str = "shop";
/// The name of the host's workload, service account and Service.
const HOST: &str = "legacy";
const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,hosts.service=NodePort";
/// The host sidecar's listener for requests to the pods' Service.
const UPSTREAM: &str = "127.0.0.1:7000";
/// The host sidecar's readiness endpoint.
const METRICS: &str = "127.0.0.1:4791";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Installs the control plane, a server in pods, and the host's Service and Workload.
async fn install(cluster: &Kubernetes) -> anyhow::Result<()> {
    let metadata = json!({"name": SHOP, "labels": {"maille.dev/inject": "enabled"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    cluster.apply(&namespace.to_string()).await?;
    cluster.load_product().await?;
    let manifests = cluster.maille(&["install", VALUES]).await?;
    cluster.apply(&manifests).await?;
    cluster.maille(&["check"]).await?;
    let mut objects = server("api", 1);
    objects.push(json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": HOST},
        "spec": {"selector": {"app": HOST}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]},
    }));
    objects.push(json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload", "metadata": {"name": HOST},
        "spec": {"serviceAccount": HOST, "upstreams": [{"listen": UPSTREAM, "service": {"name": "api", "port": 80}}]},
    }));
    cluster.apply_in(SHOP, objects).await?;
    cluster.await_rollout(SHOP, "deployment/api").await
}

/// Creates a join token with a node port address, for a host that cannot use the cluster's DNS.
async fn token(cluster: &Kubernetes) -> anyhow::Result<String> {
    let port = "jsonpath={.spec.ports[0].nodePort}";
    let port = ["-n", SYSTEM, "get", "service", "maille-hosts", "-o", port];
    let address = format!("{NODE_ADDRESS}:{}", cluster.kubectl(&port).await?);
    let mut create = vec!["token", "create", "--namespace", SHOP];
    create.extend(["--service-account", HOST, "--at", &address]);
    cluster.maille(&create).await
}

/// Starts the host's sidecar and waits until it is ready.
async fn join(home: &Path, token: &str, application: &Application) -> anyhow::Result<Process> {
    std::fs::create_dir_all(home)?;
    let (token_file, file) = (home.join("token"), home.join("proxy.yaml"));
    std::fs::write(&token_file, token)?;
    let config = json!({
        "joinTokenFile": token_file,
        "dataDir": home.join("data"),
        "workload": {
            "namespace": SHOP, "name": HOST, "labels": {"app": HOST}, "addresses": [NODE_ADDRESS],
            "ports": [{"name": "http", "port": 8080, "protocol": "http", "application": application.address()}],
        },
    });
    std::fs::write(&file, config.to_string())?;
    let arguments = [Path::new("run"), Path::new("--config"), &file];
    let mut sidecar = Process::start("host", home, &Binaries::get().proxy(), &arguments)?;
    let ready = wait::until("the host's sidecar is ready", TIMEOUT, async || {
        sidecar.ensure_alive()?;
        let response = client::get(METRICS.parse()?, "/ready").await?;
        ensure!(response.status == 200, "{response:?}");
        Ok::<_, anyhow::Error>(())
    });
    ready.await.with_context(|| sidecar.tail())?;
    Ok(sidecar)
}

#[test]
fn an_external_host_joins_and_talks_to_pods_over_mtls() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        install(cluster).await?;
        let application = Application::start(HOST).await?;
        let home = cluster.directory().join("host");
        let _sidecar = join(&home, &token(cluster).await?, &application).await?;

        let address = format!("--address={HOST}.{SHOP}:80");
        let mut fetch = vec!["-n", SHOP, "exec", "deployment/api", "-c", "app", "--"];
        fetch.extend(["/usr/bin/maille", "dev-app", "fetch", "--path=/"]);
        fetch.extend([address.as_str(), "--limit=60"]);
        let body = cluster.kubectl(&fetch).await?;
        let response: Value = serde_json::from_str(&body)?;
        let client_id = "spiffe://cluster.local/ns/shop/sa/api";
        ensure!(
            response["server"] == HOST && body.contains(client_id),
            "{body}"
        );

        wait::until("the host calls pods", TIMEOUT, async || {
            let response = client::get(UPSTREAM.parse()?, "/").await?;
            let client_id = "spiffe://cluster.local/ns/shop/sa/legacy";
            ensure!(response.body.contains(client_id), "{response:?}");
            Ok::<_, anyhow::Error>(())
        })
        .await
    })
}
