//! The mesh on Kubernetes, written to with kubectl. The applications and the clients run in the
//! test's process, with sockets in the network namespaces of their pods.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use xds_api::gateway::service_account;

use super::application::Application;
use super::edit::Write;
use super::load::Destination;
use super::oracle::Oracle;
use super::platform::{Outcome, Platform};
use super::scenario::{Scenario, Workload};
use super::sequence::{Action, CONTROLLER};
use crate::kubernetes::{Crds, Kubernetes, find_by_arguments, find_proxy, listen_in};
use crate::mesh::{NAMESPACE, object};
use crate::wait;

const SYSTEM: &str = "maille-system";
const CONTROLLERS: &str = "statefulset/maille-controller";
/// The oracle excuses only a detachment that was warned about, so an outage must reject such edits.
const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.class=-,replicas=1,\
    protectionFailurePolicy=Fail,\
                      gateways.enabled=true";
/// Covers the start of a pod on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The kubelet restarts a container sooner, unless its pod is gone.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The running mesh.
pub(super) struct Pods<'a> {
    cluster: &'a Kubernetes,
    scenario: &'a Scenario,
    oracle: Oracle,
    services: Api<Service>,
    /// The process of each pod's container, and the application unless it is closed.
    pods: BTreeMap<String, (Pid, Option<Application>)>,
    /// The network namespaces of the lagging proxies.
    lagging: BTreeMap<String, File>,
}

impl<'a> Pods<'a> {
    /// Installs the mesh, and creates the namespaces and service accounts.
    pub(super) async fn install(
        cluster: &'a mut Kubernetes,
        scenario: &'a Scenario,
        oracle: &Oracle,
    ) -> anyhow::Result<Self> {
        // By default, each kill of a container doubles the delay before its restart.
        let gates = json!({"KubeletCrashLoopBackOffMax": true});
        cluster.restart_kubelet("featureGates", gates).await?;
        let backoff = json!({"maxContainerRestartPeriod": "1s"});
        cluster.restart_kubelet("crashLoopBackOff", backoff).await?;
        let cluster = &*cluster;
        tokio::try_join!(
            cluster.load_product(),
            cluster.install_crds(Crds::GatewayApi),
            cluster.create_volumes(SYSTEM, &["data-maille-controller-0"]),
        )?;
        cluster
            .apply(&cluster.maille(&["install", VALUES]).await?)
            .await?;
        let mut objects = Vec::new();
        for workload in scenario.workloads.iter().filter(|it| !it.gateway) {
            let annotations = json!({
                "config.maille.dev/stop-delay-seconds": "0",
                "config.maille.dev/shutdown-grace-period": "1s",
            });
            let labels = json!({"maille.dev/inject": "enabled"});
            let metadata =
                json!({"name": workload.namespace, "labels": labels, "annotations": annotations});
            objects.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
            let metadata = json!({"name": workload.name, "namespace": workload.namespace});
            objects
                .push(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}));
        }
        cluster.apply(&list(objects)).await?;
        cluster.await_rollout(SYSTEM, CONTROLLERS).await?;
        Ok(Pods {
            cluster,
            scenario,
            oracle: oracle.clone(),
            services: Api::namespaced(cluster.client().await?, NAMESPACE),
            pods: BTreeMap::new(),
            lagging: BTreeMap::new(),
        })
    }

    /// Waits for the container of a workload's pod, and starts the application unless it runs.
    async fn open(&mut self, workload: &Workload) -> anyhow::Result<()> {
        let name = &workload.name;
        if let Some((_, Some(_))) = self.pods.get(name) {
            return Ok(());
        }
        let condition = format!("the pod {name} runs");
        let pid = wait::until_slow(&condition, TIMEOUT, async || {
            let found = find_by_arguments(self.cluster, &format!("wait {}", marker(name)));
            let oldest = found.into_iter().min_by_key(|pid| pid.as_raw_pid());
            oldest.context("it has no process")
        })
        .await?;
        let mut listeners = Vec::new();
        for &port in &workload.ports {
            listeners.push(TcpListener::from_std(listen_in(pid, port)?)?);
        }
        let application = Application::start(name, listeners, &self.oracle);
        self.pods.insert(name.clone(), (pid, Some(application)));
        Ok(())
    }

    fn find_proxy(&self, workload: &Workload) -> anyhow::Result<Pid> {
        find_proxy(
            self.cluster,
            &workload.namespace,
            &workload.service_account(),
        )
    }

    async fn act_on_controller(&self, action: Action) -> anyhow::Result<()> {
        let scale = async |replicas| {
            let arguments = ["-n", SYSTEM, "scale", CONTROLLERS, replicas];
            self.cluster.kubectl(&arguments).await
        };
        let processes = find_by_arguments(self.cluster, "maille-controller run");
        match action {
            Action::Stop => {
                scale("--replicas=0").await?;
                await_exit(&processes).await
            }
            Action::Kill => signal(&processes, Signal::KILL).await,
            Action::Start => {
                scale("--replicas=1").await?;
                self.await_webhook().await
            }
            _ => bail!("cannot {} the controller", action.verb()),
        }
    }

    /// Writes a new version of an object that only the webhook can admit.
    async fn await_webhook(&self) -> anyhow::Result<()> {
        let host = format!("step-{}.test", self.oracle.step());
        let spec = json!({"hosts": [host], "ports": [{"port": 443, "appProtocol": "tls"}]});
        let barrier = object("ExternalService", "barrier", &spec);
        let apply = async || self.cluster.apply(&barrier).await;
        wait::until_slow("the webhook responds", TIMEOUT, apply).await
    }

    /// Adds or deletes the rule that drops the controller's packets.
    async fn iptables(&self, network: &File, command: &str) -> anyhow::Result<()> {
        let (pid, descriptor) = (std::process::id(), network.as_raw_fd());
        let line = format!(
            "--net=/proc/{pid}/fd/{descriptor} -- iptables {command} INPUT -p tcp --sport 4700 -j DROP"
        );
        let arguments = Vec::from_iter(line.split(' '));
        let output = self
            .cluster
            .on_node(Path::new("nsenter"), &arguments)
            .await?;
        ensure!(output.code == Some(0), "{}", output.stderr);
        Ok(())
    }
}

impl Platform for Pods<'_> {
    async fn apply(&mut self, objects: Vec<Value>) -> anyhow::Result<()> {
        self.await_webhook().await?;
        let objects = list(objects.iter().map(complete).collect());
        // The webhook rejects an object until it has seen those that the object refers to.
        let apply = async || self.cluster.apply(&objects).await;
        wait::until_slow("the objects are accepted", TIMEOUT, apply).await
    }

    async fn write(&mut self, write: &Write) -> anyhow::Result<Outcome> {
        let object = complete(write.object());
        let result = match write {
            Write::Apply(_) => self.cluster.apply_with_warnings(&object.to_string()).await,
            Write::Delete(_) => self.cluster.delete_with_warnings(&object.to_string()).await,
        };
        let warnings = match result {
            Ok(warnings) => warnings,
            Err(error) => return Ok(Outcome::Rejected(format!("{error:#}"))),
        };
        if object["kind"] == "Pod" {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            match write {
                Write::Delete(_) => drop(self.pods.remove(name)),
                Write::Apply(_) => self.open(self.scenario.workload(name)?).await?,
            }
        }
        Ok(Outcome::Accepted(warnings))
    }

    async fn act(&mut self, action: Action, name: &str) -> anyhow::Result<()> {
        if name == CONTROLLER {
            return self.act_on_controller(action).await;
        }
        let workload = self.scenario.workload(name)?;
        // An earlier step may have deleted the pod, and then there is nothing to disturb.
        let proxy = self.find_proxy(workload).ok();
        match action {
            Action::Stop => signal(proxy.as_slice(), Signal::TERM).await?,
            Action::Kill => signal(proxy.as_slice(), Signal::KILL).await?,
            Action::Start => {
                let runs = async || self.find_proxy(workload);
                wait::until_slow("the proxy runs", RESTART_TIMEOUT, runs)
                    .await
                    .ok();
            }
            Action::Lag => {
                let process = self.pods.get(name).map(|pod| pod.0).or(proxy);
                let path = process.map(|pid| format!("/proc/{}/ns/net", pid.as_raw_pid()));
                if let Some(network) = path.and_then(|path| File::open(path).ok()) {
                    self.iptables(&network, "-I").await?;
                    self.lagging.insert(name.to_owned(), network);
                }
            }
            Action::Heal => {
                if let Some(network) = self.lagging.remove(name) {
                    self.iptables(&network, "-D").await?;
                }
            }
            Action::Revoke | Action::Unrevoke => {
                let (namespace, account) = (&workload.namespace, workload.service_account());
                let identity = format!("spiffe://cluster.local/ns/{namespace}/sa/{account}");
                let verb = action.verb();
                let mut arguments = vec!["ca", &verb, &identity];
                arguments.extend((action == Action::Revoke).then_some("--reason=test"));
                let run = async || self.cluster.maille(&arguments).await;
                wait::until_slow("the controller responds", TIMEOUT, run).await?;
            }
            Action::Close => {
                if let Some(application) = self.pods.get_mut(name).and_then(|pod| pod.1.take()) {
                    application.close().await;
                }
            }
            Action::Open if self.pods.contains_key(name) => self.open(workload).await?,
            Action::Open => {}
        }
        Ok(())
    }

    async fn destinations(&mut self) -> anyhow::Result<Vec<Option<Destination>>> {
        let services = self.services.list(&Default::default()).await?.items;
        let address = |name: String, port: u16| {
            let is_named = |it: &&Service| it.metadata.name.as_ref() == Some(&name);
            let spec = services.iter().find(is_named)?.spec.as_ref()?;
            Some(SocketAddr::new(
                spec.cluster_ip.as_ref()?.parse().ok()?,
                port,
            ))
        };
        let destinations = self.scenario.clients.iter().map(|client| {
            let (address, from) = match &client.gateway {
                Some(gateway) => (address(service_account(gateway), client.port)?, None),
                None => {
                    let caller = self.pods.get("caller")?.0;
                    (address(client.service.clone(), 80)?, Some(caller))
                }
            };
            Some(Destination { address, from })
        });
        Ok(destinations.collect())
    }

    async fn converge(&mut self) -> anyhow::Result<()> {
        for workload in &self.scenario.workloads {
            if workload.gateway {
                let runs = async || self.find_proxy(workload);
                wait::until_slow("the gateway runs", TIMEOUT, runs).await?;
            } else {
                self.open(workload).await?;
            }
        }
        self.await_webhook().await?;
        let live = ["--for=condition=Live", "--timeout=180s"];
        let wait = ["-n", NAMESPACE, "wait", "externalservice/barrier"];
        self.cluster
            .kubectl(&[&wait[..], &live].concat())
            .await
            .map(drop)
    }
}

/// Returns the last argument of the process in a pod.
fn marker(pod: &str) -> String {
    format!("application-of-{pod}")
}

/// Gives a pod a container that only waits. Returns other objects unchanged.
fn complete(object: &Value) -> Value {
    let mut object = object.clone();
    if object["kind"] == "Pod" {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let command = json!([
            "sh",
            "-c",
            "trap exit TERM; sleep 86400 & wait",
            marker(name)
        ]);
        let container = json!({"name": "app", "image": "localhost/busybox:1", "command": command});
        let spec = json!({"serviceAccountName": name, "containers": [container]});
        object["spec"] = spec;
    }
    object
}

fn list(objects: Vec<Value>) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()
}

/// Signals processes of the cluster, and waits until they have exited.
async fn signal(processes: &[Pid], signal: Signal) -> anyhow::Result<()> {
    for &pid in processes {
        kill_process(pid, signal).ok();
    }
    await_exit(processes).await
}

async fn await_exit(processes: &[Pid]) -> anyhow::Result<()> {
    wait::until("the process exits", TIMEOUT, async || {
        let runs = processes.iter().any(|pid| test_kill_process(*pid).is_ok());
        wait::ensure(!runs, "it is running")
    })
    .await
}
