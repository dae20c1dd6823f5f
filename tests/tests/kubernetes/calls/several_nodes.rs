//! Three nodes that enforce NetworkPolicies, under strict mTLS: the switch to the application's
//! ports, the node mode on them, an upgrade on a full node, a drain and a power cut.

mod full_node;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::kubernetes::{
    Kubernetes, NODE_ADDRESS, NodeId, caller, connect_from, listen_in, server, server_pod,
};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::getting_started::{NO_IDENTITY, identity, wait_for_responses};
use crate::injection::create_namespace;
use crate::network_policies::{
    INSTALL_VALUES, controllers_rule, network_policy, process, set_mtls_port,
};

/// A namespace with sidecars, and one for the node mode.
const SHOP: &str = "shop";
const DESK: &str = "desk";
/// A port that the NetworkPolicy does not list.
const FORBIDDEN: u16 = 9090;
const HOST_PORT: u16 = 8126;
const TIMEOUT: Duration = Duration::from_secs(90);
/// Longer than it takes a proxy to stop using a silent connection.
const PAUSE: Duration = Duration::from_secs(8);

#[test]
fn network_policies_hold_through_a_drain_and_a_power_cut() -> anyhow::Result<()> {
    Kubernetes::exclusive(async |cluster| {
        deploy(cluster).await?;
        check_mesh_port_reports(cluster).await?;
        switch_ports(cluster).await?;
        check_host_port(cluster).await?;
        join_and_leave(cluster).await?;
        full_node::check_upgrade(cluster).await?;

        kubectl(
            cluster,
            "drain node2 --ignore-daemonsets --delete-emptydir-data --force",
        )
        .await?;
        cluster.await_rollout(SHOP, "deployment/api").await?;
        check_no_failures(cluster, SHOP).await?;
        check_power_cut(cluster).await
    })
}

async fn kubectl(cluster: &Kubernetes, line: &str) -> anyhow::Result<String> {
    cluster.kubectl(&Vec::from_iter(line.split(' '))).await
}

/// Lets only `web` call `api`, on these ports.
fn policies(ports: &[u16]) -> Vec<Value> {
    let ports = Vec::from_iter(ports.iter().map(|port| json!({"port": port})));
    let app = |name: &str| json!({"matchLabels": {"app": name}});
    let ingress = json!([{"from": [{"podSelector": app("web")}], "ports": ports}]);
    let egress = json!([{"to": [{"podSelector": {}}], "ports": ports}, controllers_rule()]);
    vec![
        network_policy(
            "api",
            json!({"podSelector": app("api"), "ingress": ingress}),
        ),
        network_policy(
            "web",
            json!({"podSelector": app("web"), "policyTypes": ["Egress"], "egress": egress}),
        ),
    ]
}

/// Returns a client on the first node, and servers that prefer to be apart on the others.
fn workloads(namespace: &str, replicas: u32) -> Vec<Value> {
    let mut objects = server("api", replicas);
    let pod = &mut objects[1]["spec"]["template"]["spec"];
    let arguments = pod["containers"][0]["command"]
        .as_array_mut()
        .into_iter()
        .flatten();
    arguments.for_each(|it| {
        *it = json!(
            it.as_str()
                .map(|it| it.replace("$(POD", &format!("{namespace}-$(POD")))
        )
    });
    pod["nodeSelector"] = json!({"worker": "true"});
    pod["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "api"}}, "nodeTaintsPolicy": "Honor",
    }]);
    objects.push(json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "api"},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "api"}}},
    }));
    objects
}

async fn start(cluster: &Kubernetes, namespace: &str, replicas: u32) -> anyhow::Result<()> {
    cluster
        .apply_in(namespace, workloads(namespace, replicas))
        .await?;
    cluster.await_rollout(namespace, "deployment/api").await?;
    cluster.await_service(namespace, "api").await?;
    let mut client = caller("web", &format!("api.{namespace}:80"), 20.0, true);
    client[1]["spec"]["template"]["spec"]["nodeName"] = json!("node1");
    cluster.apply_in(namespace, client).await?;
    cluster.await_rollout(namespace, "deployment/web").await
}

async fn deploy(cluster: &mut Kubernetes) -> anyhow::Result<()> {
    cluster.add_workers().await?;
    cluster.enforce_network_policies().await?;
    cluster.load_product().await?;
    kubectl(cluster, "label node node2 node3 worker=true").await?;
    let on_first = "--set=nodeSelector.first=yes";
    kubectl(cluster, "label node node1 first=yes").await?;
    cluster
        .apply(
            &cluster
                .maille(&["install", INSTALL_VALUES, on_first])
                .await?,
        )
        .await?;
    let client = cluster.client().await?;
    for namespace in [SHOP, DESK] {
        create_namespace(&client, namespace, json!({})).await?;
    }
    start(cluster, DESK, 1).await?;
    cluster.maille(&["check"]).await?;
    set_mtls_port(cluster, "Mesh").await?;
    cluster
        .apply(&cluster.node_daemon_manifests("drainSeconds=5").await?)
        .await?;
    kubectl(cluster, "label namespace shop maille.dev/inject=enabled").await?;
    start(cluster, SHOP, 2).await?;
    cluster.apply_in(SHOP, policies(&[8080, 4743])).await?;
    cluster.apply_in(DESK, policies(&[8080])).await?;
    wait_for_responses(cluster, [SHOP, "web"], &identity(SHOP, "web"), 0).await?;
    cluster
        .await_rollout("maille-node", "daemonset/maille-node")
        .await
}

/// Checks that a pod which the mesh port would cut off is reported, whether it runs or is new.
async fn check_mesh_port_reports(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut pod = server_pod("api");
    pod["metadata"]["namespace"] = json!(DESK);
    pod["metadata"]["labels"]["maille.dev/sidecar"] = json!("node");
    let file = cluster.directory().join("pod.json");
    std::fs::write(&file, pod.to_string())?;
    let create = format!("create --dry-run=server -f {}", file.display());
    wait::until_slow("a new pod is rejected", TIMEOUT, async || {
        let refusal = format!("{:?}", kubectl(cluster, &create).await);
        wait::ensure(
            refusal.contains("the NetworkPolicy api would block"),
            refusal,
        )
    })
    .await?;
    kubectl(
        cluster,
        "-n desk label pods -l app=web maille.dev/sidecar=node",
    )
    .await?;
    let words = ["desk/web-", "allow egress on TCP 4743"];
    checker(cluster, DESK)
        .fails("pods-enrolled", &words)
        .await?;
    kubectl(cluster, "-n desk label pods -l app=web maille.dev/sidecar-")
        .await
        .map(drop)
}

fn checker(cluster: &Kubernetes, namespace: &str) -> Checker {
    Checker::for_kubernetes(cluster).with_args(&["--wait=0", "--proxy", "-n", namespace])
}

async fn switch_ports(cluster: &Kubernetes) -> anyhow::Result<()> {
    let api = process(cluster, "--name=shop-api")?;
    let listener = TcpListener::from_std(listen_in(api, FORBIDDEN)?)?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.read_buf(&mut Vec::with_capacity(4096)).await?;
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nsecret").await?;
        }
        std::io::Result::Ok(())
    });
    let addresses = kubectl(cluster, "-n shop get pods -l app=api -o jsonpath={..podIP}").await?;
    let is_open = async || {
        let mut responses = String::new();
        for address in addresses.split(' ') {
            let response = get_from_web(cluster, SocketAddr::new(address.parse()?, FORBIDDEN));
            responses += &response.await.unwrap_or_default();
        }
        anyhow::Ok(responses.contains("secret"))
    };
    let check = checker(cluster, SHOP);
    ensure!(
        is_open().await?,
        "the mesh port does not lead to every port"
    );
    let words = ["by api: any undeclared port", "by web: other ports"];
    check.warns("ports-restricted", &words).await?;

    for port in ["PreferMesh", "PreferApplication", "Application"] {
        set_mtls_port(cluster, port).await?;
        check_no_failures(cluster, SHOP).await?;
        check.passes("proxies-current").await?;
    }
    let report = check.passes("ports-restricted").await?;
    report.expect("application-ports", "ok", &[])?;
    ensure!(!is_open().await?, "a forbidden port is open");
    cluster.apply_in(SHOP, policies(&[8080])).await?;
    check.passes("mesh-port-open").await?;
    check_no_failures(cluster, SHOP).await?;

    let annotation = "-n shop annotate pods -l app=web maille.dev/redirected-ports";
    kubectl(cluster, &format!("{annotation}-")).await?;
    check.fails("application-ports", &["shop/web-"]).await?;
    kubectl(cluster, &format!("{annotation}=1-65535"))
        .await
        .map(drop)
}

async fn get_from_web(cluster: &Kubernetes, to: SocketAddr) -> anyhow::Result<String> {
    let web = process(cluster, "--target=api.shop")?;
    let (mut stream, mut response) = (TcpStream::from_std(connect_from(web, to)?)?, String::new());
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n")
        .await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

async fn check_host_port(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut agent = server_pod("agent");
    agent["spec"]["nodeName"] = json!("node1");
    agent["spec"]["containers"][0]["ports"][0]["hostPort"] = json!(HOST_PORT);
    cluster.apply_in(SHOP, vec![agent]).await?;
    let address = SocketAddr::new(NODE_ADDRESS.parse()?, HOST_PORT);
    wait::until_slow("the host port gets mTLS", TIMEOUT, async || {
        let response = get_from_web(cluster, address).await?;
        ensure!(response.contains(&identity(SHOP, "web")), "{response}");
        Ok(())
    })
    .await
}

/// Enrols running pods whose policies allow only the application's port, and removes them again.
async fn join_and_leave(cluster: &Kubernetes) -> anyhow::Result<()> {
    let await_steps = async |expected: &str| {
        let steps = r"-n desk get pods -o jsonpath={..labels.maille\.dev/node-proxy}";
        wait::until_slow(
            &format!("the steps are `{expected}`"),
            TIMEOUT,
            async || {
                let found = kubectl(cluster, steps).await?;
                ensure!(found == expected, "{found}");
                Ok(())
            },
        )
        .await
    };
    kubectl(cluster, "label namespace desk maille.dev/sidecar=node").await?;
    await_steps("enrolled enrolled").await?;
    wait_for_responses(cluster, [DESK, "web"], &identity(DESK, "web"), 0).await?;
    let meshed = check_no_failures(cluster, DESK).await?;
    // The pods have their policies once they are enrolled.
    let status = cluster
        .maille(&["proxy", "config", "-n", DESK, "--pod=deploy/api"])
        .await?;
    ensure!(status.to_lowercase().contains("strict"), "{status}");

    kubectl(cluster, "label namespace desk maille.dev/sidecar-").await?;
    await_steps("").await?;
    let plaintext = meshed["identities"][NO_IDENTITY]
        .as_u64()
        .unwrap_or_default();
    wait_for_responses(cluster, [DESK, "web"], NO_IDENTITY, plaintext).await?;
    check_no_failures(cluster, DESK).await?;
    kubectl(cluster, "delete namespace desk --wait=false")
        .await
        .map(drop)
}

/// Waits for further requests of a namespace's client, and returns its counts.
async fn next_tally(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<Value> {
    let before = cluster.client_tally(namespace, "web").await?["sent"].as_u64();
    wait::until_slow("the client sends more", TIMEOUT, async || {
        let tally = cluster.client_tally(namespace, "web").await?;
        ensure!(
            tally["sent"].as_u64() > before.map(|sent| sent + 20),
            "{tally}"
        );
        Ok(tally)
    })
    .await
}

async fn check_no_failures(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<Value> {
    let tally = next_tally(cluster, namespace).await?;
    ensure!(
        tally["failed"] == 0 && tally["refused"] == 0,
        "{namespace}: {tally}"
    );
    Ok(tally)
}

/// Kubernetes keeps listing the dead node's endpoints, so the proxy must notice by itself.
async fn check_power_cut(cluster: &mut Kubernetes) -> anyhow::Result<()> {
    kubectl(cluster, "uncordon node2").await?;
    kubectl(cluster, "-n shop scale deployment api --replicas=3").await?;
    cluster.await_rollout(SHOP, "deployment/api").await?;
    check_no_failures(cluster, SHOP).await?;
    let on_third =
        "-n shop get pods -l app=api --field-selector=spec.nodeName=node3 -o jsonpath={..podIP}";
    let dead = kubectl(cluster, on_third).await?;
    let dead: SocketAddr =
        format!("{}:8080", dead.split(' ').next().unwrap_or_default()).parse()?;
    ensure!(get_from_web(cluster, dead).await?.contains(" 200 "));

    cluster.power_off(NodeId(3)).await?;
    // A request that has no other endpoint may wait on an open connection, as it would directly.
    let first = tokio::time::timeout(PAUSE, get_from_web(cluster, dead));
    drop(first.await);
    let response = tokio::time::timeout(TIMEOUT / 3, get_from_web(cluster, dead)).await??;
    ensure!(
        response.contains(" 503 ") || response.contains(" 502 "),
        "{response}"
    );
    let mut failed = Value::Null;
    wait::until_slow("the Service's calls succeed again", TIMEOUT, async || {
        let tally = next_tally(cluster, SHOP).await?;
        ensure!(
            std::mem::replace(&mut failed, tally["failed"].clone()) == failed,
            "{tally}"
        );
        Ok(())
    })
    .await
}
