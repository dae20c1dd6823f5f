//! The node mode's limits: probes, certificates, a crash of the node, and the uninstallation.

mod no_pause;

use std::path::Path;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{
    Kubernetes, NODE_ADDRESS, caller, find_by_arguments, find_proxy, server_pod,
};
use maille_tests::wait;
use rustix::process::{Signal, kill_process};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::DAEMON;
use super::long_connections::{self, LongConnections};
use super::shop::{SHOP, Shop, TIMEOUT, busybox};
use crate::calls::getting_started::{NO_IDENTITY, identity, wait_for_responses};

#[test]
fn the_node_mode_fails_closed_and_uninstalls_cleanly() -> anyhow::Result<()> {
    Kubernetes::exclusive(crash_and_uninstall)
}

async fn crash_and_uninstall(cluster: &mut Kubernetes) -> anyhow::Result<()> {
    let shop = Shop::deploy(cluster).await?;
    enrol_and_close_plaintext(&shop).await?;
    check_probes(&shop).await?;
    check_foreign_certificate(&shop).await?;
    check_refusal_without_proxy(&shop).await?;
    check_oom_kill(&shop).await?;
    let mut objects = caller("steady", "api.shop:80", 20.0, true);
    // Nothing listens on that port, so only a proxy accepts the connection.
    let script =
        format!("nc -w 5 {NODE_ADDRESS} 1 -e true && echo redirected || echo direct; sleep 3600");
    objects.push(busybox("first", &script));
    cluster.apply_in(SHOP, objects).await?;
    check_started_in_mesh(&shop, 0).await?;

    check_prompt_shutdown(&shop).await?;
    cluster.restart_runtime().await?;
    let shop = Shop { cluster };
    check_started_in_mesh(&shop, 1).await?;
    uninstall(&shop).await
}

async fn enrol_and_close_plaintext(shop: &Shop<'_>) -> anyhow::Result<()> {
    let server = long_connections::serve(shop).await?;
    let mut early = LongConnections::open(shop, server).await?;
    let mut clashing = server_pod("clashing");
    clashing["spec"]["securityContext"] = json!({"runAsUser": 2740});
    shop.cluster.apply_in(SHOP, vec![clashing]).await?;
    shop.kubectl("label namespace shop maille.dev/sidecar=node")
        .await?;
    let check = shop.checker();
    check
        .fails("pods-enrolled", &["shop/clashing (", "runs as user 2740"])
        .await?;
    let events = shop
        .kubectl("get events --field-selector=reason=NotEnrolled")
        .await?;
    ensure!(events.contains("pod/clashing"), "{events}");
    shop.kubectl("delete pod clashing --now").await?;
    check
        .warns(
            "enrolment-complete",
            &["shop/db (plaintext connections: 2)"],
        )
        .await?;
    shop.kubectl("annotate pod db maille.dev/close-plaintext=true")
        .await?;
    check
        .warns("enrolment-complete", &["shop/db (can start before"])
        .await?;
    ensure!(early.exchange().await.is_err(), "the connections stay open");
    Ok(())
}

/// Probes pass and fail as without the mesh, and other requests from the node are still rejected.
async fn check_probes(shop: &Shop<'_>) -> anyhow::Result<()> {
    let http = |path: &str| json!({"httpGet": {"path": path, "port": 8080}});
    let probes = [
        ("good-http", http("/etc/ready"), true),
        ("good-tcp", json!({"tcpSocket": {"port": 8080}}), true),
        ("bad-http", http("/missing"), false),
        ("bad-tcp", json!({"tcpSocket": {"port": 8081}}), false),
    ];
    let script =
        "mkdir -p /dev/shm/etc; echo > /dev/shm/etc/ready; exec httpd -f -p 8080 -h /dev/shm";
    let mut objects = vec![json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "AuthorizationPolicy", "metadata": {"name": "nobody"},
        "spec": {"selector": {"matchLabels": {"probed": "yes"}}, "rules": [{"from": [{"identities": [identity(SHOP, "nobody")]}]}]},
    })];
    for (name, probe, _) in &probes {
        let mut pod = busybox(name, script);
        pod["metadata"]["labels"]["probed"] = json!("yes");
        pod["spec"]["containers"][0]["readinessProbe"] = probe.clone();
        pod["spec"]["containers"][0]["readinessProbe"]["periodSeconds"] = json!(1);
        objects.push(pod);
    }
    shop.cluster.apply_in(SHOP, objects).await?;
    wait::until_slow("the probes have their results", TIMEOUT, async || {
        let events = shop
            .kubectl("get events --field-selector=reason=Unhealthy")
            .await?;
        for failure in ["statuscode: 404", ":8081: connect: connection refused"] {
            ensure!(events.contains(failure), "{events}");
        }
        for (name, _, expected) in &probes {
            let line = format!("get pod {name} -o jsonpath={{.status.containerStatuses[0].ready}}");
            ensure!(shop.kubectl(&line).await? == expected.to_string(), "{name}");
        }
        Ok(())
    })
    .await?;
    let mut stream = TcpStream::connect(shop.address("good-http", 8080).await?).await?;
    stream
        .write_all(b"GET /missing HTTP/1.1\r\nhost: a\r\nuser-agent: kube-probe/1\r\n\r\n")
        .await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(
        status == *b"HTTP/1.1 403",
        "{}",
        String::from_utf8_lossy(&status)
    );
    shop.kubectl("delete pods -l probed --now").await.map(drop)
}

/// Neither the daemon's token nor a grant of its node gets the certificate of a pod elsewhere.
async fn check_foreign_certificate(shop: &Shop<'_>) -> anyhow::Result<()> {
    let (cluster, mut elsewhere) = (shop.cluster, server_pod("elsewhere"));
    elsewhere["spec"]["nodeName"] = json!("other");
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "other"}});
    cluster.apply(&node.to_string()).await?;
    cluster.apply_in(SHOP, vec![elsewhere]).await?;
    let address = [
        "-n",
        "maille-system",
        "get",
        "pod",
        "maille-controller-0",
        "-o=jsonpath={.status.podIP}",
    ];
    let controller = format!("{}:4700", cluster.kubectl(&address).await?);
    let daemon = find_by_arguments(cluster, DAEMON)
        .pop()
        .context("no daemon runs")?;
    for holder in [daemon, find_proxy(cluster, SHOP, "db")?] {
        let identity = format!("/proc/{}/root/var/run/maille/identity", holder.as_raw_pid());
        let data = tempfile::tempdir_in(cluster.directory())?;
        let configuration = json!({
            "controllers": [controller], "trustDomain": "cluster.local", "dataDir": data.path().join("proxy"),
            "serviceAccountTokenFile": format!("{identity}/token"), "rootsFile": format!("{identity}/roots.pem"),
            "workload": {"namespace": SHOP, "name": "elsewhere", "serviceAccount": "default", "addresses": [NODE_ADDRESS]},
        });
        let (proxy, configuration) = (Binaries::get().proxy(), configuration.to_string());
        let arguments = [
            "-s",
            "KILL",
            "4",
            &proxy.to_string_lossy(),
            "run",
            "--inline",
            &configuration,
        ];
        let output = cluster.on_node(Path::new("timeout"), &arguments).await?;
        ensure!(
            (output.stdout.clone() + &output.stderr).contains("not shop/elsewhere"),
            "{output:?}"
        );
    }
    let search = ["-c", "shop/elsewhere", "/run/maille-node/assignment"];
    ensure!(cluster.on_node(Path::new("grep"), &search).await?.stdout == "0\n");
    shop.checker()
        .fails("pods-enrolled", &["no node daemon is ready on other"])
        .await?;
    shop.kubectl("delete pod elsewhere --force").await?;
    shop.kubectl("delete node other").await?;
    let stale = "delete pods -n maille-node --field-selector=spec.nodeName=other --force";
    shop.kubectl(stale).await.map(drop)
}

async fn check_refusal_without_proxy(shop: &Shop<'_>) -> anyhow::Result<()> {
    let daemon = find_by_arguments(shop.cluster, DAEMON)
        .pop()
        .context("no daemon runs")?;
    let (idle, db) = (
        shop.address("idle", 8080).await?,
        shop.address("db", 8080).await?,
    );
    kill_process(daemon, Signal::STOP)?;
    kill_process(find_proxy(shop.cluster, SHOP, "idle")?, Signal::KILL)?;
    let refused = wait::until("both directions are refused", TIMEOUT, async || {
        let is_open =
            TcpStream::connect(idle).await.is_ok() || shop.connect_from("idle", db).is_ok();
        wait::ensure(!is_open, "a connection was accepted")
    });
    let refused = refused.await;
    kill_process(daemon, Signal::CONT)?;
    refused
}

async fn check_oom_kill(shop: &Shop<'_>) -> anyhow::Result<()> {
    let (check, limit) = (shop.checker(), "config.maille.dev/proxy-memory-limit");
    check.passes("pods-enrolled").await?;
    let (victim, other) = (
        find_proxy(shop.cluster, SHOP, "idle")?,
        find_proxy(shop.cluster, SHOP, "db")?,
    );
    shop.kubectl(&format!("annotate pod idle {limit}=1Mi"))
        .await?;
    check
        .fails("pods-enrolled", &["the memory limit is above its use"])
        .await?;
    // Its successor gets the limit.
    kill_process(victim, Signal::KILL)?;
    check
        .warns("node-proxies-fit", &["shop/idle (", "limit of 1Mi"])
        .await?;
    let events = shop
        .kubectl("get events --field-selector=reason=ProxyOOMKilled")
        .await?;
    ensure!(events.contains("pod/idle"), "{events}");
    ensure!(find_proxy(shop.cluster, SHOP, "db")? == other);
    shop.kubectl(&format!("annotate pod idle {limit}-")).await?;
    check.passes("pods-enrolled").await.map(drop)
}

/// Signals all of the container's processes, as systemd does when the node shuts down.
async fn check_prompt_shutdown(shop: &Shop<'_>) -> anyhow::Result<()> {
    let find = |text| find_by_arguments(shop.cluster, text);
    let processes = [find("maille-proxy node"), find("maille-proxy run")].concat();
    ensure!(processes.len() > 3, "{processes:?}");
    for process in &processes {
        kill_process(*process, Signal::TERM).ok();
    }
    wait::until("the container's processes exit", TIMEOUT, async || {
        let running = find("maille-proxy");
        wait::ensure(!processes.iter().any(|it| running.contains(it)), "some run")
    })
    .await
}

async fn check_started_in_mesh(shop: &Shop<'_>, restarts: u64) -> anyhow::Result<()> {
    let first = wait::until_slow("the applications start", TIMEOUT * 3, async || {
        let count =
            "get pods -l app -o jsonpath={.items[*].status.containerStatuses[0].restartCount}";
        let counts = shop.kubectl(count).await?;
        ensure!(
            counts
                .split(' ')
                .all(|it| it.parse().is_ok_and(|count: u64| count >= restarts)),
            "{counts}"
        );
        let log = shop.kubectl("logs first -c app").await?;
        ensure!(log.contains("direct"), "{log}");
        Ok(log)
    });
    let first = first.await?;
    ensure!(first == "redirected\n", "{first}");
    let tally = wait_for_responses(
        shop.cluster,
        [SHOP, "steady"],
        &identity(SHOP, "steady"),
        20,
    )
    .await?;
    ensure!(tally["identities"][NO_IDENTITY].is_null(), "{tally}");
    Ok(())
}

async fn uninstall(shop: &Shop<'_>) -> anyhow::Result<()> {
    shop.checker().passes("pods-enrolled").await?;
    let before = shop.cluster.client_tally(SHOP, "steady").await?;
    shop.kubectl("delete namespace maille-node").await?;
    shop.wait_for_steps(&[""]).await?;
    shop.check_nothing_is_left().await?;
    ensure!(find_by_arguments(shop.cluster, "maille-proxy node").is_empty());
    let after = wait_for_responses(shop.cluster, [SHOP, "steady"], NO_IDENTITY, 20).await?;
    ensure!(after["failed"] == before["failed"], "{before} {after}");
    Ok(())
}
