//! Applications in pods: the demo's own, which know nothing of any mesh. A server says who it is and whom it saw; a caller counts what comes of its calls.

use anyhow::Context;
use serde_json::{Value, json};

use super::Kubernetes;

/// It holds the command line, whose demo has the applications.
const IMAGE: &str = "localhost/maille-controller:dev";
/// Where servers listen.
const PORT: u16 = 8080;

/// A server: a service account, a deployment and a service of one name, at port 80.
pub fn server(name: &str, replicas: u32) -> Vec<Value> {
    let mut container = server_container();
    container["readinessProbe"] =
        json!({"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 1});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]},
    });
    let [account, deployment] = deployment(name, replicas, container);
    vec![account, deployment, service]
}

/// A server without any of that, ready as soon as it has started.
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

/// A caller of `target`, `rate` times a second in HTTP/1. With `reconnect` each call has a connection of its own.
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
    // They work as long as their standard input is open.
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

/// Objects of one namespace, as kubectl takes them.
pub fn namespaced_list(namespace: &str, objects: Vec<Value>) -> Value {
    let items = objects.into_iter().map(|mut object| {
        object["metadata"]["namespace"] = json!(namespace);
        object
    });
    json!({"apiVersion": "v1", "kind": "List", "items": items.collect::<Vec<_>>()})
}

impl Kubernetes {
    /// Writes objects into a namespace.
    ///
    /// # Errors
    /// They are refused.
    pub async fn apply_in(&self, namespace: &str, objects: Vec<Value>) -> anyhow::Result<()> {
        self.apply(&namespaced_list(namespace, objects).to_string())
            .await
    }

    /// What a caller has counted so far: `sent`, `failed`, `refused`, `servers`, `identities`, `errors`.
    ///
    /// # Errors
    /// It has not printed anything yet.
    pub async fn client_tally(&self, namespace: &str, caller: &str) -> anyhow::Result<Value> {
        let caller = format!("deployment/{caller}");
        let args = ["-n", namespace, "logs", &caller, "-c", "app", "--tail=1"];
        let line: Value = serde_json::from_str(&self.kubectl(&args).await?)
            .context("the caller has not counted yet")?;
        Ok(line["tally"].clone())
    }

    /// Waits until a deployment is what it is to be.
    ///
    /// # Errors
    /// It is not within two minutes; the error describes its pods.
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
