//! The command line on a cluster, by a kubeconfig and nothing else: from an empty cluster to one without Maille again.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{Kubernetes, chart, helm};
use maille_tests::process::{self, Finished};
use maille_tests::wait;
use serde_json::{Value, json};

use crate::install::{SETTLE_LIMIT, SYSTEM, furnish, values};

/// Templates to text.
const RENDER_LIMIT: Duration = Duration::from_secs(30);

/// Three controllers on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(300);

/// The command line as an administrator types it.
async fn maille(cluster: &Kubernetes, arguments: &[&str]) -> anyhow::Result<Finished> {
    let kubeconfig = cluster.kubeconfig();
    let kubeconfig = kubeconfig.to_string_lossy();
    let mut all = vec!["--kubeconfig", &*kubeconfig];
    all.extend(arguments);
    cluster.on_node(&Binaries::get().cli(), &all).await
}

/// The same, where it must do what it was asked.
async fn told(cluster: &Kubernetes, arguments: &[&str]) -> anyhow::Result<String> {
    let done = maille(cluster, arguments).await?;
    let all = arguments.join(" ");
    ensure!(
        done.code == Some(0),
        "maille {all}: {}{}",
        done.out,
        done.err
    );
    Ok(done.out)
}

/// Waits until every check passes. One of them waits for controllers that are starting itself, and on a busy machine that is not long enough.
async fn green(cluster: &Kubernetes) -> anyhow::Result<String> {
    wait::patiently("the check is green", START_LIMIT, async || {
        told(cluster, &["check", "--wait", "60s"]).await
    })
    .await
}

/// The checks of a report, by their names.
fn check<'a>(report: &'a Value, name: &str) -> anyhow::Result<&'a Value> {
    let checks = report["checks"].as_array().context("a report has checks")?;
    let found = checks.iter().find(|one| one["name"] == name);
    found.with_context(|| format!("no check {name}: {report}"))
}

/// What Helm makes of a chart, without what belongs to `helm test`.
async fn by_helm(name: &str, values: &Value) -> anyhow::Result<BTreeSet<String>> {
    let render = json!({"chart": chart(name), "name": name, "namespace": SYSTEM, "values": values});
    let files: BTreeMap<String, String> = serde_json::from_value(helm("render", render).await?)?;
    let mut objects = BTreeSet::new();
    for (_, text) in files.iter().filter(|(name, _)| name.ends_with(".yaml")) {
        let documents: Vec<Option<Value>> = serde_saphyr::from_multiple(text)?;
        let installed = documents.into_iter().flatten();
        let installed = installed.filter(|object| {
            object["metadata"]["annotations"]
                .get("helm.sh/hook")
                .is_none()
        });
        objects.extend(installed.map(|object| object.to_string()));
    }
    Ok(objects)
}

/// The same by the command line, without what Helm keeps for itself: the namespace and the chosen values.
async fn by_maille(command: &[&str], values: &Value) -> anyhow::Result<BTreeSet<String>> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), values.to_string())?;
    let said = command.iter().chain(&["-o", "json", "--values"]);
    let mut arguments: Vec<&OsStr> = said.map(OsStr::new).collect();
    arguments.push(file.path().as_os_str());
    let done = process::run(&Binaries::get().cli(), &arguments, RENDER_LIMIT).await?;
    ensure!(done.code == Some(0), "{}", done.err);
    let list: Value = serde_json::from_str(&done.out)?;
    let objects = list["items"].as_array().context("a list has items")?.iter();
    let own = |object: &&Value| {
        object["kind"] == "Namespace" || object["metadata"]["name"] == "maille-values"
    };
    Ok(objects
        .filter(|object| !own(object))
        .map(Value::to_string)
        .collect())
}

/// Both have to make the same of these values.
async fn compare(chart: &str, command: &[&str], values: Value) -> anyhow::Result<()> {
    let ours = by_maille(command, &values).await?;
    let theirs = by_helm(chart, &values).await?;
    let only_ours: Vec<&String> = ours.difference(&theirs).collect();
    let only_theirs: Vec<&String> = theirs.difference(&ours).collect();
    ensure!(
        ours == theirs && !ours.is_empty(),
        "{values}\nours: {only_ours:#?}\nHelm's: {only_theirs:#?}"
    );
    Ok(())
}

#[tokio::test]
async fn helm_and_the_command_line_install_the_same() -> anyhow::Result<()> {
    for more in [
        json!({}),
        json!({"injector": {"enabled": true, "linkerdCompat": true, "defaults": {"log-level": "debug", "skip-outbound-ports": "25"}, "excludedNamespaces": ["a", "b"]}}),
        json!({"storage": {"memory": true}, "rootSecret": "root", "antiAffinity": "required", "priorityClassName": "system-cluster-critical", "nodeSelector": {"a/b": "yes"}, "tolerations": [{"key": "x", "operator": "Exists"}]}),
        json!({"hostNetwork": true, "openshift": true, "storage": {"existingClaim": "x"}, "networkPolicy": {"enabled": true}, "podMonitor": {"enabled": true, "interval": "5s", "labels": {"a": "1"}}}),
        json!({"injector": {"enabled": false}, "cni": {"enabled": true}, "hosts": {"service": "LoadBalancer", "sourceRanges": ["10.0.0.0/8"], "annotations": {"internal": "true"}}}),
        json!({"openshift": true, "configuration": {"leafLifetime": "12h"}, "image": {"pullSecrets": ["one", "two"]}, "podLabels": {"on": "off"}, "podAnnotations": {"text": "a: \"b\"\nc"}, "people": {"groups": ["shop", "oidc:bank"]}}),
    ] {
        compare("maille", &["install", "--no-crds"], values(more)).await?;
    }
    compare("maille-crds", &["install", "--crds"], json!({})).await?;
    let plugin = json!({"remove": true, "seLinuxType": "a", "image": {"pullSecrets": ["one"]}});
    let command = ["install-cni", "--namespace", SYSTEM];
    compare("maille-cni", &command, plugin).await
}

/// The injector is asked about pods of namespaces with the label, which the controllers keep in step with the annotation.
pub(crate) async fn labelled(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    wait::patiently("the namespace has its label", SETTLE_LIMIT, async || {
        let labels = ["get", "namespace", namespace, "--show-labels"];
        let labels = cluster.kubectl(&labels).await?;
        ensure!(labels.contains("maille.dev/inject=enabled"), "{labels}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Marks a namespace in its file, and starts a pod there.
async fn mesh_a_pod(cluster: &Kubernetes) -> anyhow::Result<()> {
    let file = cluster.directory().join("shop.yaml");
    std::fs::write(
        &file,
        "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n",
    )?;
    let marked = told(cluster, &["inject", &file.to_string_lossy()]).await?;
    cluster.apply(&marked).await?;
    labelled(cluster, "shop").await?;
    let container = json!({"name": "web", "image": "localhost/busybox:1", "imagePullPolicy": "Never", "command": ["httpd", "-f", "-p", "8080"], "ports": [{"containerPort": 8080}]});
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "namespace": "shop", "labels": {"app": "web"}},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
    });
    cluster.apply(&pod.to_string()).await?;
    let ready = [
        "-n",
        "shop",
        "wait",
        "--for=condition=Ready",
        "pod/web",
        "--timeout=100s",
    ];
    let ready = cluster.kubectl(&ready).await;
    if ready.is_err() {
        let described = ["-n", "shop", "describe", "pod", "web"];
        eprintln!("{}", cluster.kubectl(&described).await.unwrap_or_default());
        let logs = ["-n", "shop", "logs", "web", "--all-containers", "--tail=40"];
        eprintln!("{}", cluster.kubectl(&logs).await.unwrap_or_default());
    }
    ready.map(drop)
}

/// Waits until the check of who is called in plain text warns, or does not.
async fn plain_text(cluster: &Kubernetes, warned: &str) -> anyhow::Result<()> {
    wait::patiently("the check sees who is refused", SETTLE_LIMIT, async || {
        let report = told(cluster, &["check", "-o", "json"]).await?;
        let report: Value = serde_json::from_str(&report)?;
        let found = check(&report, "plain-text-taken")?;
        let detail = found["detail"].as_str().unwrap_or_default();
        let is_warning = found["warning"] == true;
        ensure!(
            is_warning != warned.is_empty() && detail.starts_with(warned),
            "{found}"
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// The API server has no sidecar: a strict mesh refuses to be its webhook until somebody says otherwise.
async fn have_a_webhook(cluster: &Kubernetes) -> anyhow::Result<()> {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 443, "targetPort": 8080}]},
    });
    // Nobody makes such objects, so it is never called.
    let rule = json!({"apiGroups": ["mesh.test"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["trials"]});
    let webhook = json!({
        "name": "trials.mesh.test", "rules": [rule], "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"name": "web", "namespace": "shop"}},
    });
    let webhooks = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "trials"}, "webhooks": [webhook],
    });
    let opening = |port: u16| {
        let open = json!({"namespace": "shop", "ports": [port], "mode": "Permissive"});
        json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings", "metadata": {"name": "default"},
            "spec": {"mtls": {"mode": "Strict", "overrides": [open]}},
        })
    };
    // The Service's own port is not what its pods are called at.
    for object in [service, webhooks, opening(443)] {
        cluster.apply(&object.to_string()).await?;
    }
    plain_text(cluster, "shop/web (pod port 8080, ").await?;
    cluster.apply(&opening(8080).to_string()).await?;
    plain_text(cluster, "").await
}

/// The mesh gets another root: every namespace and the API server trust both then, and pods get sidecars as before.
async fn rotate(cluster: &Kubernetes) -> anyhow::Result<()> {
    told(cluster, &["ca", "rotate"]).await?;
    let pem = r"jsonpath={.data.roots\.pem}";
    let roots = ["-n", "shop", "get", "configmap", "maille-roots", "-o", pem];
    let bundle = "jsonpath={.webhooks[0].clientConfig.caBundle}";
    let webhook = "mutatingwebhookconfiguration/maille-injector";
    let bundle = ["get", webhook, "-o", bundle];
    wait::patiently("the new root signs", START_LIMIT, async || {
        let rotation = told(cluster, &["ca", "rotation", "-o", "json"]).await?;
        let rotation: Value = serde_json::from_str(&rotation)?;
        ensure!(rotation["other"]["phase"] == "retiring", "{rotation}");
        let roots = cluster.kubectl(&roots).await?;
        let bundle = BASE64_STANDARD.decode(cluster.kubectl(&bundle).await?)?;
        ensure!(
            roots.matches("BEGIN CERTIFICATE").count() == 2 && bundle == roots.as_bytes(),
            "namespaces trust {roots}\nand the API server {}",
            String::from_utf8_lossy(&bundle)
        );
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    let run = "-n shop run trial --image=none --dry-run=server -o json";
    let pod = cluster.kubectl(&run.split(' ').collect::<Vec<_>>()).await?;
    ensure!(pod.contains("maille.dev/injected"), "{pod}");
    green(cluster).await.map(drop)
}

/// For API servers that have no way to the pods' network. A controller has its pod's name there, not its node's.
#[test]
fn controllers_in_their_nodes_network_serve_the_cluster() -> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        cluster.load_product().await?;
        let values =
            "image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,hostNetwork=true";
        let install = told(cluster, &["install", "--set", values]).await?;
        cluster.apply(&install).await?;
        green(cluster).await?;
        let members = told(cluster, &["members", "-o", "json"]).await?;
        let members: Value = serde_json::from_str(&members)?;
        ensure!(members[0]["name"] == "maille-controller-0", "{members}");
        mesh_a_pod(cluster).await
    })
}

/// Has the API server read what other installations consist of. Nothing of it is made.
async fn try_options(cluster: &Kubernetes) -> anyhow::Result<()> {
    let options = "--set=injector.linkerdCompat=true,cni.enabled=true,hosts.service=LoadBalancer,hosts.sourceRanges={10.0.0.0/8},openshift=true";
    let manifests = told(cluster, &["install", "--ha", options]).await?;
    let file = cluster.directory().join("options.yaml");
    std::fs::write(&file, manifests)?;
    let file = file.to_string_lossy();
    let trial = ["apply", "--dry-run=server", "-f", &file];
    cluster.kubectl(&trial).await.map(drop)
}

/// The controllers answer by whichever way they are asked.
async fn ask(cluster: &Kubernetes) -> anyhow::Result<()> {
    let members = cluster.kubectl_maille(&["members", "-o", "json"]).await?;
    let members: Value = serde_json::from_str(&members)?;
    ensure!(
        members.as_array().is_some_and(|all| all.len() == 3),
        "{members}"
    );
    told(cluster, &["get", "all", "-A"]).await?;
    let one = ["--endpoint", "maille-controller-1", "ca", "verify"];
    told(cluster, &one).await?;
    // Whichever is away, another one is asked.
    let delete = [
        "-n",
        SYSTEM,
        "delete",
        "pod",
        "--wait=false",
        "maille-controller-0",
    ];
    cluster.kubectl(&delete).await?;
    told(cluster, &["proxies"]).await.map(drop)
}

/// The values that were chosen stay, and what Kubernetes cannot do is refused.
async fn upgrade(cluster: &Kubernetes) -> anyhow::Result<()> {
    let grown = maille(cluster, &["upgrade", "--set", "storage.size=5Gi"]).await?;
    ensure!(
        grown.code == Some(4) && grown.out.is_empty(),
        "Kubernetes would refuse it: {grown:?}"
    );
    let upgrade = told(cluster, &["upgrade", "--set", "log.level=debug"]).await?;
    ensure!(
        upgrade.contains("trustDomain: mesh.test"),
        "the values are forgotten: {upgrade}"
    );
    cluster.apply(&upgrade).await?;
    // An upgrade takes one controller after the other.
    green(cluster).await.map(drop)
}

/// Pods keep the mesh where it is. Then it goes, but for its keys.
async fn take_away(cluster: &Kubernetes) -> anyhow::Result<()> {
    let refused = maille(cluster, &["uninstall"]).await?;
    ensure!(
        refused.code == Some(4) && refused.err.contains("shop/web"),
        "{refused:?}"
    );

    // What is switched off is not taken away by `kubectl apply`.
    let off = maille(cluster, &["upgrade", "--set", "injector.enabled=false"]).await?;
    let webhook = "mutatingwebhookconfigurations.admissionregistration.k8s.io/maille-injector";
    let removal = format!("kubectl delete -n {SYSTEM} {webhook}\n");
    ensure!(
        off.code == Some(0) && off.err.ends_with(&removal),
        "{off:?}"
    );
    cluster.apply(&off.out).await?;
    let uninstall = told(cluster, &["uninstall", "--force"]).await?;
    let file = cluster.directory().join("uninstall.yaml");
    std::fs::write(&file, uninstall)?;
    cluster
        .kubectl(&[
            "delete",
            "--ignore-not-found",
            "-f",
            &file.to_string_lossy(),
        ])
        .await?;
    let left = [
        "get",
        "clusterrole,clusterrolebinding,mutatingwebhookconfiguration",
        "-o",
        "name",
    ];
    let left = cluster.kubectl(&left).await?;
    ensure!(!left.contains("maille"), "{left}");
    let secrets = cluster
        .kubectl(&["-n", SYSTEM, "get", "secrets", "-o", "name"])
        .await?;
    ensure!(
        secrets.contains("maille-secrets"),
        "the keys are gone: {secrets}"
    );
    Ok(())
}

#[test]
fn a_cluster_gets_maille_by_the_command_line_alone() -> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        let report = told(cluster, &["check", "--pre", "-o", "json"]).await?;
        let report: Value = serde_json::from_str(&report)?;
        ensure!(check(&report, "rights")?["passed"] == true, "{report}");
        ensure!(check(&report, "storage")?["warning"] == true, "{report}");
        let allowed = check(&report, "sidecars-allowed")?;
        ensure!(allowed["warning"] != true, "{allowed}");

        furnish(cluster).await?;
        try_options(cluster).await?;
        cluster.load_product().await?;
        let file = cluster.directory().join("values.json");
        let values = values(json!({"injector": {"enabled": true}}));
        std::fs::write(&file, values.to_string())?;
        let install = told(cluster, &["install", "--values", &file.to_string_lossy()]).await?;
        cluster.apply(&install).await?;
        green(cluster).await?;

        ask(cluster).await?;
        upgrade(cluster).await?;
        mesh_a_pod(cluster).await?;
        let report = told(cluster, &["check", "--proxy", "-n", "shop", "-o", "json"]).await?;
        let report: Value = serde_json::from_str(&report)?;
        for name in [
            "namespaces-understood",
            "pods-injected",
            "sidecars-ready",
            "sidecars-current",
            "mesh-port-open",
            "roots-spread",
        ] {
            let found = check(&report, name)?;
            ensure!(
                found["passed"] == true && found["warning"] != true,
                "{found}"
            );
        }
        have_a_webhook(cluster).await?;
        rotate(cluster).await?;
        let typo = "config.maille.dev/proxy-memory-limt";
        let set = ["annotate", "namespace", "shop", &format!("{typo}=1Gi")];
        let refused = cluster.kubectl(&set).await.err();
        let refused = refused.context("there is no such setting")?.to_string();
        ensure!(refused.contains(typo), "{refused}");
        told(cluster, &["proxy", "--pod", "web", "-n", "shop", "status"]).await?;
        take_away(cluster).await
    })
}
