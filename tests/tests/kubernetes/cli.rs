//! The CLI with only a kubeconfig, from installation on an empty cluster to uninstallation.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{Kubernetes, chart, helm};
use maille_tests::process::{self, ProcessOutput};
use maille_tests::wait;
use serde_json::{Value, json};

use crate::install::{SETTLE_TIMEOUT, SYSTEM, prepare_namespace, values};

/// Time to render the chart templates.
const RENDER_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for three controllers to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the CLI with the administrator's kubeconfig.
async fn maille(cluster: &Kubernetes, arguments: &[&str]) -> anyhow::Result<ProcessOutput> {
    let kubeconfig = cluster.kubeconfig();
    let kubeconfig = kubeconfig.to_string_lossy();
    let mut args = vec!["--kubeconfig", &*kubeconfig];
    args.extend(arguments);
    cluster.on_node(&Binaries::get().cli(), &args).await
}

/// Runs the CLI, expects success, and returns its stdout.
async fn maille_ok(cluster: &Kubernetes, arguments: &[&str]) -> anyhow::Result<String> {
    let output = maille(cluster, arguments).await?;
    let command = arguments.join(" ");
    ensure!(
        output.code == Some(0),
        "maille {command}: {}{}",
        output.stdout,
        output.stderr
    );
    Ok(output.stdout)
}

/// Waits until every check passes. The CLI's own wait for starting controllers is too short on a
/// busy machine.
async fn wait_until_healthy(cluster: &Kubernetes) -> anyhow::Result<String> {
    wait::until_slow("all checks pass", START_TIMEOUT, async || {
        maille_ok(cluster, &["check", "--wait", "60s"]).await
    })
    .await
}

/// Finds a check in a report by name.
fn find_check<'a>(report: &'a Value, name: &str) -> anyhow::Result<&'a Value> {
    let checks = report["checks"].as_array().context("a report has checks")?;
    let found = checks.iter().find(|check| check["name"] == name);
    found.with_context(|| format!("no check {name}: {report}"))
}

/// Renders a chart with Helm, omitting the `helm test` hooks.
async fn render_with_helm(name: &str, values: &Value) -> anyhow::Result<BTreeSet<String>> {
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

/// Renders a chart with the CLI, omitting the namespace and the stored values, which Helm manages
/// itself.
async fn render_with_cli(command: &[&str], values: &Value) -> anyhow::Result<BTreeSet<String>> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), values.to_string())?;
    let words = command.iter().chain(&["-o", "json", "--values"]);
    let mut arguments: Vec<&OsStr> = words.map(OsStr::new).collect();
    arguments.push(file.path().as_os_str());
    let output = process::run(&Binaries::get().cli(), &arguments, RENDER_TIMEOUT).await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    let list: Value = serde_json::from_str(&output.stdout)?;
    let objects = list["items"].as_array().context("a list has items")?.iter();
    let is_cli_only = |object: &&Value| {
        object["kind"] == "Namespace" || object["metadata"]["name"] == "maille-values"
    };
    Ok(objects
        .filter(|object| !is_cli_only(object))
        .map(Value::to_string)
        .collect())
}

/// Checks that Helm and the CLI render the same objects from `values`.
pub(crate) async fn compare(chart: &str, command: &[&str], values: Value) -> anyhow::Result<()> {
    let ours = render_with_cli(command, &values).await?;
    let theirs = render_with_helm(chart, &values).await?;
    let only_ours: Vec<&String> = ours.difference(&theirs).collect();
    let only_theirs: Vec<&String> = theirs.difference(&ours).collect();
    ensure!(
        ours == theirs && !ours.is_empty(),
        "{values}\nours: {only_ours:#?}\nHelm's: {only_theirs:#?}"
    );
    Ok(())
}

#[tokio::test]
async fn helm_and_the_cli_render_the_same_objects() -> anyhow::Result<()> {
    for overrides in [
        json!({}),
        json!({"injector": {"enabled": true, "linkerdCompat": true, "defaults": {"log-level": "debug", "skip-outbound-ports": "25"}, "excludedNamespaces": ["a", "b"]}}),
        json!({"storage": {"memory": true}, "rootSecret": "root", "antiAffinity": "required", "priorityClassName": "system-cluster-critical", "nodeSelector": {"a/b": "yes"}, "tolerations": [{"key": "x", "operator": "Exists"}]}),
        json!({"hostNetwork": true, "openshift": true, "storage": {"existingClaim": "x"}, "networkPolicy": {"enabled": true}, "node": {"enabled": true}, "podMonitor": {"enabled": true, "interval": "5s", "labels": {"a": "1"}}}),
        json!({"prometheusRule": {"enabled": true, "linkerdMetrics": true, "labels": {"a": "1"}}, "grafanaDashboards": {"enabled": true, "annotations": {"grafana_folder": "Maille"}}}),
        json!({"injector": {"enabled": false}, "cni": {"enabled": true}, "hosts": {"service": "LoadBalancer", "sourceRanges": ["10.0.0.0/8"], "annotations": {"internal": "true"}}}),
        json!({"openshift": true, "configuration": {"leafLifetime": "12h"}, "image": {"pullSecrets": ["one", "two"]}, "podLabels": {"on": "off"}, "podAnnotations": {"text": "a: \"b\"\nc"}, "users": {"groups": ["shop", "oidc:bank"]}, "people": {"groups": []}}),
    ] {
        compare("maille", &["install", "--no-crds"], values(overrides)).await?;
    }
    let people = values(json!({"people": {"groups": ["shop"]}}));
    for rendered in [
        render_with_helm("maille", &people).await,
        render_with_cli(&["install", "--no-crds"], &people).await,
    ] {
        let error = rendered.err().context("`people.groups` is accepted")?;
        ensure!(format!("{error:#}").contains("users.groups"), "{error:#}");
    }
    compare("maille-crds", &["install", "--crds"], json!({})).await?;
    let daemon = json!({"drainSeconds": 60, "log": {"format": "json"}});
    compare(
        "maille-node",
        &["install-node", "--namespace", SYSTEM],
        daemon,
    )
    .await?;
    let plugin = json!({"remove": true, "seLinuxType": "a", "image": {"pullSecrets": ["one"]}});
    let command = ["install-cni", "--namespace", SYSTEM];
    compare("maille-cni", &command, plugin).await
}

/// Waits for the namespace label that enables the injector. Controllers sync it from the
/// annotation.
pub(crate) async fn wait_for_label(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    wait::until_slow("the namespace has its label", SETTLE_TIMEOUT, async || {
        let labels = ["get", "namespace", namespace, "--show-labels"];
        let labels = cluster.kubectl(&labels).await?;
        ensure!(labels.contains("maille.dev/inject=enabled"), "{labels}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Enables injection in a namespace's manifest, and starts a pod there.
async fn run_meshed_pod(cluster: &Kubernetes) -> anyhow::Result<()> {
    let file = cluster.directory().join("shop.yaml");
    std::fs::write(
        &file,
        "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n",
    )?;
    let injected = maille_ok(cluster, &["inject", &file.to_string_lossy()]).await?;
    cluster.apply(&injected).await?;
    wait_for_label(cluster, "shop").await?;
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

/// Waits until the plaintext check gives a warning that starts with `warning`, or none if it is
/// empty.
async fn wait_for_plaintext_warning(cluster: &Kubernetes, warning: &str) -> anyhow::Result<()> {
    wait::until_slow(
        "the plaintext check has the expected result",
        SETTLE_TIMEOUT,
        async || {
            let report = maille_ok(cluster, &["check", "-o", "json"]).await?;
            let report: Value = serde_json::from_str(&report)?;
            let found = find_check(&report, "plain-text-taken")?;
            let detail = found["detail"].as_str().unwrap_or_default();
            let is_warning = found["warning"] == true;
            ensure!(
                is_warning != warning.is_empty() && detail.starts_with(warning),
                "{found}"
            );
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}

/// The API server has no sidecar, so strict mTLS blocks its calls to a meshed webhook until an
/// override allows them.
async fn check_webhook_backend(cluster: &Kubernetes) -> anyhow::Result<()> {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 443, "targetPort": 8080}]},
    });
    // No such objects are created, so the webhook is never called.
    let rule = json!({"apiGroups": ["mesh.test"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["trials"]});
    let webhook = json!({
        "name": "trials.mesh.test", "rules": [rule], "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"name": "web", "namespace": "shop"}},
    });
    let webhooks = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "trials"}, "webhooks": [webhook],
    });
    let permissive_on = |port: u16| {
        let open = json!({"namespace": "shop", "ports": [port], "mode": "Permissive"});
        json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings", "metadata": {"name": "default"},
            "spec": {"mtls": {"mode": "Strict", "overrides": [open]}},
        })
    };
    // An override must name the pod's port, not the Service's.
    for object in [service, webhooks, permissive_on(443)] {
        cluster.apply(&object.to_string()).await?;
    }
    wait_for_plaintext_warning(cluster, "shop/web (pod port 8080, ").await?;
    cluster.apply(&permissive_on(8080).to_string()).await?;
    wait_for_plaintext_warning(cluster, "").await
}

/// Rotates the root CA. Namespaces and the API server trust both roots, and injection still works.
async fn rotate_root(cluster: &Kubernetes) -> anyhow::Result<()> {
    maille_ok(cluster, &["ca", "rotate"]).await?;
    let pem = r"jsonpath={.data.roots\.pem}";
    let roots = ["-n", "shop", "get", "configmap", "maille-roots", "-o", pem];
    let bundle = "jsonpath={.webhooks[0].clientConfig.caBundle}";
    let webhook = "mutatingwebhookconfiguration/maille-injector";
    let bundle = ["get", webhook, "-o", bundle];
    wait::until_slow("the new root signs", START_TIMEOUT, async || {
        let rotation = maille_ok(cluster, &["ca", "rotation", "-o", "json"]).await?;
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
    wait_until_healthy(cluster).await.map(drop)
}

/// In CI, `calls::getting_started` covers an installation on the pod network.
mod full_tier {
    use super::*;

    /// For API servers that cannot reach the pod network. Controllers keep their pod's name, not
    /// the node's.
    #[test]
    fn controllers_work_on_the_host_network() -> anyhow::Result<()> {
        Kubernetes::shared(async |cluster| {
            cluster.load_product().await?;
            let values = "image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,hostNetwork=true";
            let install = maille_ok(cluster, &["install", "--set", values]).await?;
            cluster.apply(&install).await?;
            wait_until_healthy(cluster).await?;
            let members = maille_ok(cluster, &["members", "-o", "json"]).await?;
            let members: Value = serde_json::from_str(&members)?;
            ensure!(members[0]["name"] == "maille-controller-0", "{members}");
            run_meshed_pod(cluster).await
        })
    }
}

/// Validates the manifests of other install options with a server-side dry run.
async fn dry_run_options(cluster: &Kubernetes) -> anyhow::Result<()> {
    let options = "--set=injector.linkerdCompat=true,cni.enabled=true,hosts.service=LoadBalancer,hosts.sourceRanges={10.0.0.0/8},openshift=true";
    let manifests = maille_ok(cluster, &["install", "--ha", options]).await?;
    let file = cluster.directory().join("options.yaml");
    std::fs::write(&file, manifests)?;
    let file = file.to_string_lossy();
    let dry_run = ["apply", "--dry-run=server", "-f", &file];
    cluster.kubectl(&dry_run).await.map(drop)
}

/// Checks each way of reaching the controllers.
async fn query_controllers(cluster: &Kubernetes) -> anyhow::Result<()> {
    let members = cluster.kubectl_maille(&["members", "-o", "json"]).await?;
    let members: Value = serde_json::from_str(&members)?;
    ensure!(
        members.as_array().is_some_and(|members| members.len() == 3),
        "{members}"
    );
    maille_ok(cluster, &["get", "all", "-A"]).await?;
    let args = ["--endpoint", "maille-controller-1", "ca", "verify"];
    maille_ok(cluster, &args).await?;
    // The CLI fails over to another controller.
    let delete = [
        "-n",
        SYSTEM,
        "delete",
        "pod",
        "--wait=false",
        "maille-controller-0",
    ];
    cluster.kubectl(&delete).await?;
    maille_ok(cluster, &["proxies"]).await.map(drop)
}

/// Checks that an upgrade keeps the chosen values and rejects changes that Kubernetes cannot apply.
async fn upgrade(cluster: &Kubernetes) -> anyhow::Result<()> {
    let grown = maille(cluster, &["upgrade", "--set", "storage.size=5Gi"]).await?;
    ensure!(
        grown.code == Some(4) && grown.stdout.is_empty(),
        "Kubernetes would reject this upgrade: {grown:?}"
    );
    let upgrade = maille_ok(cluster, &["upgrade", "--set", "log.level=debug"]).await?;
    ensure!(
        upgrade.contains("trustDomain: mesh.test"),
        "the values were lost: {upgrade}"
    );
    cluster.apply(&upgrade).await?;
    // An upgrade restarts the controllers one at a time.
    wait_until_healthy(cluster).await.map(drop)
}

/// Checks that meshed pods block an uninstall, and that a forced one removes all but the keys.
async fn check_uninstall(cluster: &Kubernetes) -> anyhow::Result<()> {
    let rejected = maille(cluster, &["uninstall"]).await?;
    ensure!(
        rejected.code == Some(4) && rejected.stderr.contains("shop/web"),
        "{rejected:?}"
    );

    // `kubectl apply` does not prune the objects of a disabled feature.
    let off = maille(cluster, &["upgrade", "--set", "injector.enabled=false"]).await?;
    let webhook = "mutatingwebhookconfigurations.admissionregistration.k8s.io/maille-injector";
    let removal = format!("kubectl delete -n {SYSTEM} {webhook}\n");
    ensure!(
        off.code == Some(0) && off.stderr.ends_with(&removal),
        "{off:?}"
    );
    cluster.apply(&off.stdout).await?;
    let uninstall = maille_ok(cluster, &["uninstall", "--force"]).await?;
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
    let remaining = [
        "get",
        "clusterrole,clusterrolebinding,mutatingwebhookconfiguration",
        "-o",
        "name",
    ];
    let remaining = cluster.kubectl(&remaining).await?;
    ensure!(!remaining.contains("maille"), "{remaining}");
    let secrets = cluster
        .kubectl(&["-n", SYSTEM, "get", "secrets", "-o", "name"])
        .await?;
    ensure!(
        secrets.contains("maille-secrets"),
        "the keys were deleted: {secrets}"
    );
    Ok(())
}

#[test]
fn the_daemons_take_their_values_from_the_installation() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let values = "--set=trustDomain=prod.test,image.registry=registry.test/mesh";
        let installed = cluster
            .maille(&["install", "--no-crds", "-o=json", values])
            .await?;
        let mut installed: Value = serde_json::from_str(&installed)?;
        let objects = installed["items"]
            .as_array_mut()
            .context("a list has items")?;
        objects.retain(|object| object["kind"] == "Namespace" || object["kind"] == "ConfigMap");
        cluster.apply(&installed.to_string()).await?;

        let node = cluster.maille(&["install-node"]).await?;
        ensure!(node.contains("--trust-domain=prod.test"), "{node}");
        ensure!(node.contains("registry.test/mesh/maille-proxy:"), "{node}");
        let cni = cluster.maille(&["install-cni"]).await?;
        ensure!(cni.contains("registry.test/mesh/maille-init:"), "{cni}");
        Ok(())
    })
}

#[test]
fn the_cli_installs_upgrades_and_uninstalls_the_mesh() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let report = maille_ok(cluster, &["check", "--pre", "-o", "json"]).await?;
        let report: Value = serde_json::from_str(&report)?;
        ensure!(find_check(&report, "rights")?["passed"] == true, "{report}");
        ensure!(
            find_check(&report, "storage")?["warning"] == true,
            "{report}"
        );
        let allowed = find_check(&report, "sidecars-allowed")?;
        ensure!(allowed["warning"] != true, "{allowed}");

        prepare_namespace(cluster).await?;
        dry_run_options(cluster).await?;
        cluster.load_product().await?;
        let file = cluster.directory().join("values.json");
        let values = values(json!({"injector": {"enabled": true}}));
        std::fs::write(&file, values.to_string())?;
        let install = maille_ok(cluster, &["install", "--values", &file.to_string_lossy()]).await?;
        cluster.apply(&install).await?;
        wait_until_healthy(cluster).await?;

        query_controllers(cluster).await?;
        upgrade(cluster).await?;
        run_meshed_pod(cluster).await?;
        let report = maille_ok(cluster, &["check", "--proxy", "-n", "shop", "-o", "json"]).await?;
        let report: Value = serde_json::from_str(&report)?;
        for name in [
            "namespaces-understood",
            "pods-injected",
            "sidecars-ready",
            "sidecars-current",
            "mesh-port-open",
            "roots-spread",
        ] {
            let found = find_check(&report, name)?;
            ensure!(
                found["passed"] == true && found["warning"] != true,
                "{found}"
            );
        }
        check_webhook_backend(cluster).await?;
        rotate_root(cluster).await?;
        let typo = "config.maille.dev/proxy-memory-limt";
        let set = ["annotate", "namespace", "shop", &format!("{typo}=1Gi")];
        let rejected = cluster.kubectl(&set).await.err();
        let rejected = rejected
            .context("an unknown setting was accepted")?
            .to_string();
        ensure!(rejected.contains(typo), "{rejected}");
        maille_ok(cluster, &["proxy", "--pod", "web", "-n", "shop", "status"]).await?;
        check_uninstall(cluster).await
    })
}
