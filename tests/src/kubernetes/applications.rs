//! Manifests of the demo applications, which are unaware of the mesh. A server reports its name and
//! the client identity that it saw, and a client counts the results of its calls.

use anyhow::Context;
use serde_json::{Value, json};

use super::{COMMAND_TIMEOUT, Kubernetes, NodeId};
use crate::wait;

/// The controller image includes the CLI, which contains the demo applications.
const IMAGE: &str = "localhost/maille-controller:dev";
/// The port on which servers listen.
const PORT: u16 = 8080;

/// Builds a server's ServiceAccount, Deployment and Service (port 80), all with one name.
pub fn server(name: &str, replicas: u32) -> Vec<Value> {
    let mut container = server_container();
    // These pods request no CPU, so busy controllers delay them by seconds on a slow machine. If
    // that failed the probe, the changing endpoints would keep the controllers busy.
    container["readinessProbe"] =
        json!({"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 1, "timeoutSeconds": 5});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]},
    });
    let [account, deployment] = deployment(name, replicas, container);
    vec![account, deployment, service]
}

/// Builds a standalone server pod without a readiness probe.
pub fn server_pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [server_container()]},
    })
}

fn server_container() -> Value {
    let listen = format!("--listen=[::]:{PORT}");
    let mut container = container(&["api", &listen, "--name=$(POD_NAME)"]);
    container["ports"] = json!([{"name": "http", "containerPort": PORT}]);
    container
}

/// Builds a client that calls `target` over HTTP/1, `rate` times a second. With `reconnect`, each
/// call opens a new connection.
pub fn caller(name: &str, target: &str, rate: f64, reconnect: bool) -> Vec<Value> {
    let (target, rate) = (format!("--target={target}"), format!("--rate={rate}"));
    let mut arguments = vec!["client", "--protocol=http1", "--progress", &target, &rate];
    if reconnect {
        arguments.push("--reconnect");
    }
    deployment(name, 1, container(&arguments)).into()
}

fn container(arguments: &[&str]) -> Value {
    let command: Vec<&str> = ["/usr/bin/maille", "dev-app"]
        .into_iter()
        .chain(arguments.iter().copied())
        .collect();
    let pod =
        json!({"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}});
    // The applications run while their stdin is open.
    json!({"name": "app", "image": IMAGE, "imagePullPolicy": "Never", "command": command, "stdin": true, "env": [pod]})
}

fn deployment(name: &str, replicas: u32, container: Value) -> [Value; 2] {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
    let pod = json!({
        "metadata": {"labels": {"app": name}},
        "spec": {"serviceAccountName": name, "containers": [container]},
    });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pod},
    });
    [account, deployment]
}

/// Sets the namespace of objects, and wraps them in a `List` for kubectl.
pub fn namespaced_list(namespace: &str, objects: Vec<Value>) -> Value {
    let items = objects.into_iter().map(|mut object| {
        object["metadata"]["namespace"] = json!(namespace);
        object
    });
    json!({"apiVersion": "v1", "kind": "List", "items": items.collect::<Vec<_>>()})
}

impl Kubernetes {
    /// Applies objects in a namespace. Fails if they are rejected.
    pub async fn apply_in(&self, namespace: &str, objects: Vec<Value>) -> anyhow::Result<()> {
        self.apply(&namespaced_list(namespace, objects).to_string())
            .await
    }

    /// Returns a client's `sent`, `failed`, `refused`, `servers`, `identities` and `errors`. Fails
    /// if it has not printed any yet.
    pub async fn client_tally(&self, namespace: &str, caller: &str) -> anyhow::Result<Value> {
        let caller = format!("deployment/{caller}");
        let args = ["-n", namespace, "logs", &caller, "-c", "app", "--tail=1"];
        let line: Value = serde_json::from_str(&self.kubectl(&args).await?)
            .context("the client has not printed its counts yet")?;
        Ok(line["tally"].clone())
    }

    /// Waits until the first node's kube-proxy leads a Service's address to an endpoint. That may
    /// be a second after a rollout, and a connection before then fails.
    pub async fn await_service(&self, namespace: &str, name: &str) -> anyhow::Result<()> {
        let is_programmed =
            format!("iptables-save -t nat | grep -q '\"{namespace}/{name}[: ].*-> '");
        let what = "kube-proxy has the Service's endpoints";
        wait::until_slow(what, COMMAND_TIMEOUT, async || {
            self.shell(NodeId::FIRST, &is_programmed).await
        })
        .await
    }

    /// Waits for a workload's rollout. After two minutes, fails with a description of the pods.
    pub async fn await_rollout(&self, namespace: &str, workload: &str) -> anyhow::Result<()> {
        let args = [
            "-n",
            namespace,
            "rollout",
            "status",
            workload,
            "--timeout=110s",
        ];
        let Err(error) = self.kubectl(&args).await else {
            return Ok(());
        };
        let pods = self.kubectl(&["-n", namespace, "describe", "pods"]).await;
        Err(error.context(pods.unwrap_or_default()))
    }
}
