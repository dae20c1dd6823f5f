//! Native and Envoy sidecars reach the endpoints that kube-proxy would, at all of a Service's
//! addresses, and over mTLS.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::kubernetes::{Kubernetes, NODE_ADDRESS, connect_from, find_process};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,injector.envoyImage=localhost/envoy:dev";
/// The namespaces, named after their sidecars. Each has one pod.
const SIDECARS: [&str; 2] = ["native", "envoy"];
const SERVER: &str = "native";
const TIMEOUT: Duration = Duration::from_secs(90);
/// One request on one node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the client's identity, and keeps running after SIGTERM.
const SCRIPT: &str = r#"mkdir -p /tmp/w/cgi-bin
printf '#!/bin/sh\necho; echo "$HTTP_X_FORWARDED_CLIENT_CERT"\n' > /tmp/w/cgi-bin/who
chmod +x /tmp/w/cgi-bin/who
httpd -p 8080 -h /tmp/w
exec sleep 1000000"#;

#[test]
fn sidecars_follow_kube_proxy() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        install(cluster).await?;
        let service = json!({"selector": {"app": SERVER}, "type": "LoadBalancer", "externalIPs": ["10.96.200.9"]});
        let web = create_service(cluster, SERVER, "web", service).await?;
        eventually(cluster, &web, Expected::Served).await?;
        external_addresses(cluster).await?;
        manual_slices(cluster).await?;
        readiness(cluster, &web).await
    })
}

/// Installs the mesh in strict mode, so that only mTLS reaches a server.
async fn install(cluster: &Kubernetes) -> anyhow::Result<()> {
    tokio::try_join!(cluster.load_product(), cluster.load_envoy())?;
    cluster
        .apply(&cluster.maille(&["install", VALUES]).await?)
        .await?;
    cluster.maille(&["check"]).await?;
    let strict = "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {mtls: {mode: Strict}}";
    cluster.apply(strict).await?;
    for name in SIDECARS {
        let metadata = json!({"name": name, "labels": {"maille.dev/inject": "enabled"}, "annotations": {"maille.dev/sidecar": name}});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        cluster.apply(&namespace.to_string()).await?;
        let container = json!({"name": "app", "image": "localhost/busybox:1", "imagePullPolicy": "Never", "command": ["/bin/sh", "-c", SCRIPT], "ports": [{"containerPort": 8080}]});
        let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 300, "readinessGates": [{"conditionType": "test/ready"}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod_name(name), "labels": {"app": name}}, "spec": spec});
        wait::until_slow("the pod is created", TIMEOUT, async || {
            cluster.apply_in(name, vec![pod.clone()]).await
        })
        .await?;
    }
    for name in SIDECARS {
        set_ready(cluster, name, "True").await?;
        let condition = "--for=condition=Ready";
        cluster
            .kubectl(&[
                "-n",
                name,
                "wait",
                "pod",
                &pod_name(name),
                condition,
                "--timeout=240s",
            ])
            .await?;
    }
    Ok(())
}

async fn external_addresses(cluster: &Kubernetes) -> anyhow::Result<()> {
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.96.200.10"}]}}});
    patch_status(cluster, SERVER, "service/web", &status).await?;
    let node_port = field(cluster, SERVER, "service/web", ".spec.ports[0].nodePort").await?;
    let node_port = format!("{NODE_ADDRESS}:{node_port}");
    for address in ["10.96.200.9:80", "10.96.200.10:80", &node_port] {
        eventually(cluster, address, Expected::Served).await?;
    }
    Ok(())
}

/// A Service whose selector matches nothing reaches a pod in another namespace through a slice.
async fn manual_slices(cluster: &Kubernetes) -> anyhow::Result<()> {
    let spec = json!({"selector": {"app": "nobody"}});
    let alias = create_service(cluster, "envoy", "alias", spec).await?;
    let address = field(
        cluster,
        SERVER,
        &format!("pod/{}", pod_name(SERVER)),
        ".status.podIP",
    )
    .await?;
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "written", "labels": {"kubernetes.io/service-name": "alias"}},
        "endpoints": [{"addresses": [address]}], "ports": [{"name": "", "port": 8080}],
    });
    cluster.apply_in("envoy", vec![slice]).await?;
    eventually(cluster, &alias, Expected::Served).await
}

/// The server listens throughout, so only its conditions decide whether it gets requests.
async fn readiness(cluster: &Kubernetes, web: &str) -> anyhow::Result<()> {
    set_ready(cluster, SERVER, "False").await?;
    eventually(cluster, web, Expected::Unavailable).await?;
    set_ready(cluster, SERVER, "True").await?;
    eventually(cluster, web, Expected::Served).await?;
    cluster
        .kubectl(&[
            "-n",
            SERVER,
            "delete",
            "pod",
            &pod_name(SERVER),
            "--wait=false",
        ])
        .await?;
    wait::until_slow("the mesh sees the pod terminate", TIMEOUT, async || {
        let output = cluster
            .maille(&["get", "services", "-n", SERVER, "-o", "json"])
            .await?;
        ensure!(output.contains(r#""unhealthy""#), "{output}");
        anyhow::Ok(())
    })
    .await?;
    eventually(cluster, web, Expected::Served).await
}

#[derive(Clone, Copy, Debug)]
enum Expected {
    /// The server responds, and knows the client's identity.
    Served,
    Unavailable,
}

/// Waits until the application in each pod gets the expected response from an address.
async fn eventually(cluster: &Kubernetes, address: &str, expected: Expected) -> anyhow::Result<()> {
    for client in SIDECARS {
        let condition = format!("{address} is {expected:?} for {client}");
        let result = wait::until_slow(&condition, TIMEOUT, async || {
            let response = tokio::time::timeout(REQUEST_TIMEOUT, get(client, address)).await??;
            let is_expected = match expected {
                Expected::Served => {
                    response.contains(&format!("URI=spiffe://cluster.local/ns/{client}/"))
                }
                Expected::Unavailable => response.starts_with("HTTP/1.1 503"),
            };
            ensure!(is_expected, "{response}");
            anyhow::Ok(())
        });
        if let Err(error) = result.await {
            let services = cluster
                .maille(&["get", "services", "-A", "-o", "yaml"])
                .await;
            return Err(error.context(services.unwrap_or_default()));
        }
    }
    Ok(())
}

/// Returns a name that no pod of another test has: `find_process` searches the whole machine.
fn pod_name(namespace: &str) -> String {
    format!("endpoints-{namespace}")
}

async fn get(namespace: &str, address: &str) -> anyhow::Result<String> {
    let stream = connect_from(
        find_process(&pod_name(namespace), "sleep")?,
        address.parse()?,
    )?;
    let mut stream = TcpStream::from_std(stream)?;
    let request = "GET /cgi-bin/who HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Creates a Service with port 80, and returns its cluster IP with that port.
async fn create_service(
    cluster: &Kubernetes,
    namespace: &str,
    name: &str,
    mut spec: Value,
) -> anyhow::Result<String> {
    spec["ports"] = json!([{"port": 80, "targetPort": 8080}]);
    let service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    cluster.apply_in(namespace, vec![service]).await?;
    let ip = field(
        cluster,
        namespace,
        &format!("service/{name}"),
        ".spec.clusterIP",
    )
    .await?;
    Ok(format!("{ip}:80"))
}

async fn set_ready(cluster: &Kubernetes, namespace: &str, value: &str) -> anyhow::Result<()> {
    let status = json!({"status": {"conditions": [{"type": "test/ready", "status": value}]}});
    let pod = format!("pod/{}", pod_name(namespace));
    patch_status(cluster, namespace, &pod, &status).await
}

async fn patch_status(
    cluster: &Kubernetes,
    namespace: &str,
    object: &str,
    patch: &Value,
) -> anyhow::Result<()> {
    let patch = format!("--patch={patch}");
    let arguments = [
        "-n",
        namespace,
        "patch",
        object,
        "--subresource=status",
        &patch,
    ];
    cluster.kubectl(&arguments).await.map(drop)
}

async fn field(
    cluster: &Kubernetes,
    namespace: &str,
    object: &str,
    path: &str,
) -> anyhow::Result<String> {
    let output = format!("--output=jsonpath={{{path}}}");
    cluster
        .kubectl(&["-n", namespace, "get", object, &output])
        .await
}
