//! A namespace whose pods run before they are enrolled.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::check::Checker;
use maille_tests::kubernetes::{
    Kubernetes, caller, connect_from, find_by_arguments, server, server_pod,
};
use maille_tests::tier::short_or_full;
use maille_tests::wait;
use rustix::process::Pid;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::calls::getting_started::{NO_IDENTITY, wait_for_responses};

pub(super) const SHOP: &str = "shop";
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const VALUES: &str =
    "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,node.enabled=true";

/// Builds a pod that runs a shell script.
pub(super) fn busybox(name: &str, script: &str) -> Value {
    let mut pod = server_pod(name);
    pod["spec"]["containers"][0]["image"] = json!("localhost/busybox:1");
    pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", script]);
    pod
}

/// `web` calls `api` on a new connection each time. `db` and `idle` get no requests.
pub(super) struct Shop<'a> {
    pub(super) cluster: &'a Kubernetes,
}

impl<'a> Shop<'a> {
    pub(super) async fn deploy(cluster: &'a Kubernetes) -> anyhow::Result<Self> {
        let shop = Self { cluster };
        cluster.load_product().await?;
        crate::injection::create_namespace(&cluster.client().await?, SHOP, json!({})).await?;
        let mut db = server_pod("db");
        let probe = json!({"tcpSocket": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5});
        db["spec"]["containers"][0]["readinessProbe"] = probe;
        let mut objects = server("api", 2);
        objects.extend([db, server_pod("idle")]);
        cluster.apply_in(SHOP, objects).await?;
        cluster
            .apply(&cluster.maille(&["install", VALUES]).await?)
            .await?;
        shop.checker()
            .fails("node-daemons-ready", &["maille install-node"])
            .await?;
        cluster
            .apply(&cluster.node_daemon_manifests("drainSeconds=25").await?)
            .await?;
        cluster.await_rollout(SHOP, "deployment/api").await?;
        cluster.maille(&["check"]).await?;
        let settings = json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings", "metadata": {"name": "default"},
            "spec": {"mtls": {"mode": "Strict", "overrides": [
                {"namespace": SHOP, "ports": [super::long_connections::PORT], "mode": "Permissive"},
            ]}},
        });
        cluster.apply(&settings.to_string()).await?;
        let rate = short_or_full(50.0, 200.0);
        cluster
            .apply_in(SHOP, caller("web", "api.shop:80", rate, true))
            .await?;
        cluster
            .await_rollout("maille-node", "daemonset/maille-node")
            .await?;
        wait_for_responses(cluster, [SHOP, "web"], NO_IDENTITY, 0).await?;
        Ok(shop)
    }

    /// Runs kubectl in the namespace, with the words of a line.
    pub(super) async fn kubectl(&self, line: &str) -> anyhow::Result<String> {
        let words: Vec<&str> = ["-n", SHOP].into_iter().chain(line.split(' ')).collect();
        self.cluster.kubectl(&words).await
    }

    pub(super) fn checker(&self) -> Checker {
        Checker::for_kubernetes(self.cluster).with_args(&["--wait=0", "--proxy", "-n", SHOP])
    }

    pub(super) async fn pods(&self) -> anyhow::Result<Vec<Value>> {
        let mut list: Value = serde_json::from_str(&self.kubectl("get pods -o json").await?)?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    pub(super) async fn address(&self, pod: &str, port: u16) -> anyhow::Result<SocketAddr> {
        let address = self
            .kubectl(&format!("get pod {pod} -o jsonpath={{.status.podIP}}"))
            .await?;
        Ok(SocketAddr::new(address.parse()?, port))
    }

    /// Returns the application of the pod whose name starts with `pod`, in this cluster.
    pub(super) fn process(&self, pod: &str) -> anyhow::Result<Pid> {
        let is_in_pod = |pid: &Pid| {
            let environment =
                std::fs::read_to_string(format!("/proc/{}/environ", pid.as_raw_pid()));
            environment.is_ok_and(|it| it.contains(&format!("POD_NAME={pod}")))
        };
        let found = find_by_arguments(self.cluster, "dev-app")
            .into_iter()
            .find(is_in_pod);
        found.with_context(|| format!("{pod} is not running"))
    }

    pub(super) fn connect_from(&self, pod: &str, to: SocketAddr) -> anyhow::Result<TcpStream> {
        Ok(TcpStream::from_std(connect_from(self.process(pod)?, to)?)?)
    }

    /// Returns the whole response to a request from a pod.
    pub(super) async fn get_from(&self, pod: &str, to: SocketAddr) -> anyhow::Result<String> {
        let (mut stream, mut response) = (self.connect_from(pod, to)?, String::new());
        stream
            .write_all(b"GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n")
            .await?;
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    /// Waits until each pod is at one of these steps. A pod outside the mesh has the empty one.
    pub(super) async fn wait_for_steps(&self, steps: &[&str]) -> anyhow::Result<()> {
        wait::until_slow(&format!("the pods are at {steps:?}"), TIMEOUT, async || {
            for pod in self.pods().await? {
                let step = pod["metadata"]["labels"]["maille.dev/node-proxy"].as_str();
                ensure!(
                    steps.contains(&step.unwrap_or_default()),
                    "{}",
                    pod["metadata"]
                );
            }
            Ok(())
        })
        .await
    }

    /// Waits for further requests of a client, and returns its counts if none has ever failed.
    pub(super) async fn check_no_failures(&self, client: &str) -> anyhow::Result<Value> {
        let before = self.cluster.client_tally(SHOP, client).await?["sent"].as_u64();
        let tally = wait::until_slow("the client sends more", TIMEOUT, async || {
            let tally = self.cluster.client_tally(SHOP, client).await?;
            ensure!(tally["sent"].as_u64() > before, "{tally}");
            Ok(tally)
        });
        let tally = tally.await?;
        ensure!(
            tally["failed"] == 0 && tally["refused"] == 0,
            "{client}: {tally}"
        );
        Ok(tally)
    }

    /// Checks that no container has restarted, and that no pod has become unready again.
    pub(super) async fn check_undisturbed(&self) -> anyhow::Result<()> {
        let has_never_restarted =
            |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"] == 0;
        let pods = self.pods().await?;
        ensure!(pods.iter().all(has_never_restarted), "{pods:?}");
        let events = self
            .kubectl("get events --field-selector=reason=Unhealthy -o jsonpath={.items[*].message}")
            .await?;
        // An application may not listen yet at its first probe.
        let mut failures = events.split("Readiness probe failed").skip(1);
        ensure!(
            failures.all(|it| it.contains("connection refused")),
            "{events}"
        );
        Ok(())
    }

    pub(super) async fn check_nothing_is_left(&self) -> anyhow::Result<()> {
        let proxies = find_by_arguments(self.cluster, "maille-proxy run");
        ensure!(proxies.is_empty(), "{proxies:?}");
        for pod in ["db", "web"] {
            let target = format!("--target={}", self.process(pod)?.as_raw_pid());
            let list = [
                "--net",
                &target,
                "sh",
                "-c",
                "iptables-legacy-save; nft list ruleset",
            ];
            let rules = self.cluster.on_node(Path::new("nsenter"), &list).await?;
            ensure!(
                rules.code == Some(0) && !rules.stdout.to_lowercase().contains("maille"),
                "{rules:?}"
            );
        }
        Ok(())
    }
}
