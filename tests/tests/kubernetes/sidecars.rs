//! Native sidecars in real pods, written out as the injector would: mTLS by Service name and pod
//! IP, probes in strict mode, and a sidecar restart without controllers.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use maille_tests::kubernetes::Kubernetes;
use maille_tests::{client, identity, wait};
use serde_json::{Value, json};

/// One address on the node for each controller, like a `StatefulSet`'s pods. The last is unused.
const CONTROLLERS: [&str; 4] = ["10.99.0.11", "10.99.0.12", "10.99.0.13", "10.99.0.99"];
/// Time for a change to reach the pods.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The namespaces, service accounts and Services, including the controllers' headless Service.
const SHOP: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: maille-system}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: web, namespace: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: desk, namespace: shop}
---
apiVersion: v1
kind: Service
metadata: {name: maille, namespace: maille-system}
spec: {clusterIP: None, ports: [{name: xds, port: 4700}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web-pods, namespace: shop}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}
"#;

/// A server that responds with the client's identity from the XFCC header.
const WEB: &str = r#"trap 'exit 0' TERM
mkdir -p /tmp/w/cgi-bin
printf '#!/bin/sh\necho; echo "$HTTP_X_FORWARDED_CLIENT_CERT by $(hostname)"\n' > /tmp/w/cgi-bin/who
chmod +x /tmp/w/cgi-bin/who
httpd -f -p 8080 -h /tmp/w & wait"#;
const DESK: &str = "trap 'exit 0' TERM; sleep 1000000 & wait";

/// Returns a pod that runs `command`, with the containers that the injector would add.
fn pod(name: &str, command: &str, serves: bool) -> Value {
    let ports = if serves {
        json!([{"name": "http", "port": 8080}])
    } else {
        json!([])
    };
    let probes = if serves {
        json!([{"container": "app", "kind": "readiness", "timeout": "1s", "http": {"port": 8080, "path": "/cgi-bin/who"}}])
    } else {
        json!([])
    };
    // Quote names, which could parse as numbers. The addresses expand to a list.
    let workload = format!(
        "{{namespace: \"$(POD_NAMESPACE)\", name: \"$(POD_NAME)\", serviceAccount: {name}, addresses: [$(POD_IPS)], ports: {ports}}}"
    );
    let configuration = format!(
        "controllers: ['maille.maille-system.svc.cluster.local:4700']
serviceAccountTokenFile: /var/run/maille/identity/token
rootsFile: /var/run/maille/identity/roots.pem
dataDir: /var/run/maille/data/proxy
trustDomain: {TRUST_DOMAIN}
workload: {workload}
probes: {probes}
"
    );
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let proxy = json!({
        "name": "maille-proxy",
        "image": "localhost/maille-proxy:dev",
        "imagePullPolicy": "Never",
        "restartPolicy": "Always",
        "args": ["run", "--inline", configuration],
        "env": [field("POD_NAME", "metadata.name"), field("POD_NAMESPACE", "metadata.namespace"), field("POD_IPS", "status.podIPs")],
        "livenessProbe": {"httpGet": {"path": "/live", "port": 4791}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 4791}, "periodSeconds": 1},
        "securityContext": {
            "runAsUser": 2740, "runAsNonRoot": true, "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
        },
        "volumeMounts": [
            {"name": "maille-identity", "mountPath": "/var/run/maille/identity", "readOnly": true},
            {"name": "maille-data", "mountPath": "/var/run/maille/data"},
        ],
    });
    let init = json!({
        "name": "maille-init",
        "image": "localhost/maille-init:dev",
        "imagePullPolicy": "Never",
        "args": ["--mode=pod", "--proxy-uid=2740", "--await-proxy"],
        "securityContext": {"runAsUser": 0, "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN", "NET_RAW"]}},
    });
    let identity = json!([
        {"serviceAccountToken": {"audience": "maille", "expirationSeconds": 3600, "path": "token"}},
        {"configMap": {"name": "maille-roots"}},
    ]);
    let mut pod = plain_pod(name, command);
    pod["metadata"]["annotations"] = json!({"maille.dev/injected": "native"});
    pod["spec"]["initContainers"] = json!([proxy, init]);
    pod["spec"]["volumes"] = json!([
        {"name": "maille-identity", "projected": {"sources": identity}},
        {"name": "maille-data", "emptyDir": {"medium": "Memory"}},
    ]);
    if serves {
        let probe =
            json!({"httpGet": {"path": "/probe/app/readiness", "port": 4791}, "periodSeconds": 1});
        pod["spec"]["containers"][0]["readinessProbe"] = probe;
    }
    pod
}

/// Returns a pod without a sidecar.
fn plain_pod(name: &str, command: &str) -> Value {
    let application = json!({
        "name": "app", "image": "localhost/busybox:1", "imagePullPolicy": "Never",
        "command": ["/bin/sh", "-c", command],
        "ports": [{"name": "http", "containerPort": 8080}],
    });
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "shop", "labels": {"app": name}},
        "spec": {"serviceAccountName": name, "terminationGracePeriodSeconds": 10, "containers": [application]},
    })
}

/// Starts three controllers, each on port 4700 of its own address, and publishes them to pods.
async fn start_controllers(cluster: &Kubernetes) -> anyhow::Result<Cluster> {
    for address in &CONTROLLERS[..3] {
        let address = format!("{address}/24");
        let add = ["address", "add", &address, "dev", "node0"];
        let added = cluster.on_node(Path::new("ip"), &add).await?;
        ensure!(added.code == Some(0), "{}", added.stderr);
    }
    let kubeconfig = cluster.kubeconfig();
    let controllers = Cluster::bootstrap_with(3, |config| {
        let name = config["name"].as_str().unwrap_or_default();
        let number: usize = name.trim_start_matches('c').parse().unwrap_or_default();
        config["listen"]["xds"] = json!(format!("{}:4700", CONTROLLERS[number - 1]));
        config["kubernetes"] = json!({"kubeconfig": kubeconfig});
    })
    .await?;
    cluster.apply(SHOP).await?;
    let endpoints = CONTROLLERS.map(|address| json!({"addresses": [address]}));
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "maille-1", "namespace": "maille-system", "labels": {"kubernetes.io/service-name": "maille"}},
        "endpoints": endpoints, "ports": [{"name": "xds", "port": 4700}],
    });
    cluster.apply(&slice.to_string()).await?;
    let roots = identity::roots(controllers.controllers[0].address("xds")).await?;
    let roots = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "maille-roots", "namespace": "shop"},
        "data": {"roots.pem": roots},
    });
    cluster.apply(&roots.to_string()).await?;
    Ok(controllers)
}

/// Fetches a URL from a pod's application container.
async fn fetch(cluster: &Kubernetes, pod: &str, url: &str) -> anyhow::Result<String> {
    let url = format!("http://{url}");
    let wget = [
        "exec", "-n", "shop", pod, "-c", "app", "--", "wget", "-qO-", &url,
    ];
    cluster.kubectl(&wget).await
}

/// Waits until a pod is ready. The error includes its description and its sidecar's log.
async fn wait_until_ready(cluster: &Kubernetes, pod: &str) -> anyhow::Result<()> {
    let name = format!("pod/{pod}");
    let wait = [
        "wait",
        "-n",
        "shop",
        "--for=condition=Ready",
        "--timeout=110s",
        &name,
    ];
    if let Err(error) = cluster.kubectl(&wait).await {
        let described = cluster.kubectl(&["describe", "-n", "shop", &name]).await;
        let logs = ["logs", "-n", "shop", pod, "-c", "maille-proxy"];
        let logs = cluster.kubectl(&logs).await;
        return Err(error).with_context(|| format!("{described:?}\n{logs:?}"));
    }
    Ok(())
}

/// Reads a field of a pod with kubectl.
async fn pod_field(cluster: &Kubernetes, pod: &str, path: &str) -> anyhow::Result<String> {
    let get = ["get", "pod", "-n", "shop", pod, "-o", path];
    cluster.kubectl(&get).await
}

async fn address_of(cluster: &Kubernetes, pod: &str) -> anyhow::Result<String> {
    pod_field(cluster, pod, "jsonpath={.status.podIP}").await
}

fn identity_of(account: &str) -> String {
    format!("URI=spiffe://{TRUST_DOMAIN}/ns/shop/sa/{account}")
}

#[test]
fn pods_call_each_other_over_mtls() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let mut controllers = start_controllers(cluster).await?;
        cluster.load_product().await?;
        let pods = [
            pod("web", WEB, true),
            pod("desk", DESK, false),
            plain_pod("plain", DESK),
        ];
        let mut pods = pods.map(|pod| pod.to_string()).join("\n---\n");
        pods = pods.replace(
            r#""serviceAccountName":"plain""#,
            r#""serviceAccountName":"desk""#,
        );
        cluster.apply(&pods).await?;
        for pod in ["web", "desk", "plain"] {
            wait_until_ready(cluster, pod).await?;
        }
        check_client_identity(cluster).await?;
        check_admin_leaks_no_secret(cluster).await?;
        check_strict_mode(cluster, &controllers).await?;
        check_restart_without_controllers(cluster, &mut controllers).await
    })
}

/// Checks that the server sees the client's identity, by Service name and by pod IP.
async fn check_client_identity(cluster: &Kubernetes) -> anyhow::Result<()> {
    let address = address_of(cluster, "web").await?;
    let by_address = format!("{address}:8080/cgi-bin/who");
    let cases = [
        ("desk", "web.shop.svc.cluster.local/cgi-bin/who"),
        ("desk", "web-pods.shop.svc.cluster.local:8080/cgi-bin/who"),
        ("desk", &by_address),
        // A pod that calls itself through its Service.
        ("web", "web.shop.svc.cluster.local/cgi-bin/who"),
    ];
    for (client, url) in cases {
        let condition = format!("{client} is seen at {url}");
        wait::until_slow(&condition, TIMEOUT, async || {
            let response = fetch(cluster, client, url).await?;
            ensure!(
                response.contains(&identity_of(client)),
                "the response is {response:?}"
            );
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    // A pod without a sidecar is routed by the node's rules.
    let response = wait::until_slow("a plaintext request succeeds", TIMEOUT, async || {
        fetch(cluster, "plain", "web.shop.svc.cluster.local/cgi-bin/who").await
    });
    let response = response.await?;
    ensure!(
        !response.contains("URI="),
        "a plaintext request has an identity: {response}"
    );
    Ok(())
}

/// Checks that the admin port exposes no secret, because the application shares its loopback.
async fn check_admin_leaks_no_secret(cluster: &Kubernetes) -> anyhow::Result<()> {
    // The prefixes of a Base64 P-256 key and of a service account token.
    const SECRETS: [&str; 3] = ["PRIVATE KEY", "MIGHAgEAMBMGByqGSM49", "eyJhbGciOi"];
    for page in ["config", "status", "settings", "certificates", "metrics"] {
        let response = fetch(cluster, "desk", &format!("127.0.0.1:4790/{page}")).await?;
        let leaked = SECRETS.iter().find(|secret| response.contains(**secret));
        ensure!(leaked.is_none(), "{page} contains {leaked:?}");
        ensure!(!response.is_empty(), "{page} is empty");
    }
    Ok(())
}

/// Checks that strict mode rejects plaintext while the kubelet's probes still work.
async fn check_strict_mode(cluster: &Kubernetes, controllers: &Cluster) -> anyhow::Result<()> {
    let strict = "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {mtls: {mode: Strict}}\n";
    controllers.apply(strict).await?;
    let url = "web.shop.svc.cluster.local/cgi-bin/who";
    wait::until_slow("plaintext is rejected", TIMEOUT, async || {
        let response = fetch(cluster, "plain", url).await;
        ensure!(response.is_err(), "the request succeeded: {response:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    let response = fetch(cluster, "desk", url).await?;
    ensure!(
        response.contains(&identity_of("desk")),
        "the response is {response:?}"
    );
    let sidecar: SocketAddr = format!("{}:4791", address_of(cluster, "web").await?).parse()?;
    let probe = client::get(sidecar, "/probe/app/readiness").await?;
    ensure!(probe.status == 200, "the probe failed: {}", probe.body);
    let other = client::get(sidecar, "/probe/app/liveness").await?;
    ensure!(
        other.status == 404,
        "expected 404 for an unknown probe: {}",
        other.body
    );
    Ok(())
}

/// Checks that a killed sidecar restarts with its cached certificate and config while no controller
/// is running.
async fn check_restart_without_controllers(
    cluster: &Kubernetes,
    controllers: &mut Cluster,
) -> anyhow::Result<()> {
    for index in 0..3 {
        controllers.kill(index).await?;
    }
    let restarts = async || {
        let path = "jsonpath={.status.initContainerStatuses[0].restartCount}";
        anyhow::Ok(pod_field(cluster, "web", path).await?.parse::<u32>()?)
    };
    let before = restarts().await?;
    let id = "jsonpath={.status.initContainerStatuses[0].containerID}";
    let id = pod_field(cluster, "web", id).await?;
    let id = id.trim_start_matches("containerd://");
    let kill = ["-n", "k8s.io", "tasks", "kill", "-s", "SIGKILL", id];
    let killed = cluster.on_node(Path::new("ctr"), &kill).await?;
    ensure!(killed.code == Some(0), "{}", killed.stderr);
    wait::until_slow("the sidecar runs again", TIMEOUT, async || {
        let now = restarts().await?;
        ensure!(now > before, "{now} restarts, {before} before");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    wait_until_ready(cluster, "web").await?;
    let url = "web.shop.svc.cluster.local/cgi-bin/who";
    wait::until_slow("the pod serves again", TIMEOUT, async || {
        let response = fetch(cluster, "desk", url).await?;
        ensure!(
            response.contains(&identity_of("desk")),
            "the response is {response:?}"
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}
