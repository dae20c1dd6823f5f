//! `maille check --pre`, and the checks of an installation that need no running pod.

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::kubernetes::{Crds, Kubernetes};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::{apply, deny_egress, kubectl, namespace, pod};

#[test]
fn problems_of_a_cluster_are_reported() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |cluster| {
        let pre = Checker::for_kubernetes(cluster).with_args(&["--pre"]);
        missing_permissions(cluster).await?;
        restrictive_namespaces(cluster, &pre).await?;
        exclusive_cilium(cluster, &pre).await?;
        unsuitable_nodes(cluster, &pre).await?;
        conflicting_software(cluster, &pre).await?;
        stalled_installation(cluster, &pre).await
    })
}

async fn missing_permissions(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut config: Value = serde_json::from_slice(&std::fs::read(cluster.kubeconfig())?)?;
    config["users"][0]["user"]["as"] = json!("guest");
    let file = cluster.directory().join("guest.json");
    std::fs::write(&file, config.to_string())?;
    let guest = Checker::new("--kubeconfig", &file).with_args(&["--pre"]);
    let report = guest.fails("rights", &["permission"]).await?;
    ensure!(
        report.names_with("ok") == ["kubernetes-version"],
        "{report:#?}"
    );
    report.expect("services-seen", "unknown", &["forbidden"])?;
    report.expect("cluster-domain", "unknown", &["forbidden"])
}

async fn restrictive_namespaces(cluster: &Kubernetes, pre: &Checker) -> anyhow::Result<()> {
    let enforce = "pod-security.kubernetes.io/enforce";
    namespace(cluster, "open", &format!("{enforce}=privileged")).await?;
    namespace(cluster, "guarded", &format!("{enforce}=baseline")).await?;
    let (open, guarded) = (
        pre.with_args(&["-n", "open"]),
        pre.with_args(&["-n", "guarded"]),
    );
    pre.warns("pod-security", &["guarded: "]).await?;
    let words = ["namespace guarded rejects", "PodSecurity", "CNI plugin"];
    guarded.warns("sidecars-allowed", &words).await?;
    let report = open.passes("sidecars-allowed").await?;
    report.expect("pod-security", "ok", &[])?;
    report.expect("network-policies", "ok", &[])?;

    // Enough for the trial pod, but not for its sidecar.
    kubectl(cluster, "-n open create quota cpu --hard=requests.cpu=30m").await?;
    let words = ["rejects pods with a sidecar", "exceeded quota"];
    open.warns("sidecars-allowed", &words).await?;

    let typo = cluster.maille(&["check", "--pre", "-n", "gaurded"]).await;
    let is_suggested = |error: &anyhow::Error| error.to_string().contains("mean `guarded`");
    ensure!(typo.as_ref().is_err_and(is_suggested), "{typo:?}");

    apply(cluster, ("v1", "Pod"), "guarded/app", pod(json!({}))).await?;
    deny_egress(cluster, "guarded").await?;
    pre.warns("network-policies", &["guarded/deny"]).await?;
    open.passes("network-policies").await.map(drop)
}

/// Cilium's default is fatal only where pods need the CNI plugin.
async fn exclusive_cilium(cluster: &Kubernetes, pre: &Checker) -> anyhow::Result<()> {
    let configure = async |exclusive: &str| {
        let file = "/host/etc/cni/net.d/05-cilium.conflist";
        let map = json!({"data": {"cni-exclusive": exclusive, "write-cni-conf-when-ready": file}});
        apply(
            cluster,
            ("v1", "ConfigMap"),
            "kube-system/cilium-config",
            map,
        )
        .await
    };
    let (guarded, words) = (pre.with_args(&["-n", "guarded"]), ["cni.exclusive=false"]);
    configure("true").await?;
    pre.warns("cni-chaining", &words).await?;
    guarded.fails("cni-chaining", &words).await?;
    configure("false").await?;
    guarded.passes("cni-chaining").await?;
    kubectl(cluster, "-n kube-system delete configmap cilium-config").await
}

async fn unsuitable_nodes(cluster: &Kubernetes, pre: &Checker) -> anyhow::Result<()> {
    let node = async |name: &str, version: &str, architecture: &str| {
        let node = json!({
            "metadata": {"labels": {"kubernetes.io/os": "linux"}},
            "spec": {"unschedulable": true},
            "status": {
                "nodeInfo": {"kubeletVersion": version, "architecture": architecture},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        });
        apply(cluster, ("v1", "Node"), name, node).await
    };
    node("new", "v1.33.0", "amd64").await?;
    let report = pre.passes("node-versions").await?;
    report.expect("architectures", "ok", &[])?;
    report.expect("clocks", "ok", &[])?;

    node("old", "v1.29.15", "arm64").await?;
    pre.warns("node-versions", &["old: older than"]).await?;
    pre.warns("architectures", &["amd64, arm64"]).await?;
    let lease = json!({"spec": {"renewTime": "2099-01-01T00:00:00.000000Z"}});
    let kind = ("coordination.k8s.io/v1", "Lease");
    apply(cluster, kind, "kube-node-lease/old", lease).await?;
    pre.warns("clocks", &["old (", "NTP"]).await.map(drop)
}

async fn conflicting_software(cluster: &Kubernetes, pre: &Checker) -> anyhow::Result<()> {
    pre.warns("storage", &["no default storage class"]).await?;
    pre.warns("gateway-api", &["not installed"]).await?;
    let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    let class = json!({"metadata": {"annotations": default}, "provisioner": "mesh.test/none"});
    apply(
        cluster,
        ("storage.k8s.io/v1", "StorageClass"),
        "fast",
        class,
    )
    .await?;
    cluster.install_crds(Crds::GatewayApi).await?;
    let report = pre.passes("gateway-api").await?;
    report.expect("storage", "ok", &["fast"])?;
    report.expect("other-meshes", "ok", &[])?;

    let group = "admissionregistration.k8s.io/v1";
    let kind = (group, "MutatingWebhookConfiguration");
    apply(cluster, kind, "istio-sidecar-injector", json!({})).await?;
    pre.warns("other-meshes", &["Istio"]).await?;

    let cilium = json!({"data": {"kube-proxy-replacement": "true"}});
    let name = "kube-system/cilium-config";
    apply(cluster, ("v1", "ConfigMap"), name, cilium).await?;
    pre.fails("services-seen", &["Cilium"]).await?;

    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let constraints = json!({"spec": {
        "group": "security.openshift.io", "scope": "Cluster",
        "names": {"kind": "SecurityContextConstraints", "plural": "securitycontextconstraints"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    let kind = ("apiextensions.k8s.io/v1", "CustomResourceDefinition");
    let name = "securitycontextconstraints.security.openshift.io";
    apply(cluster, kind, name, constraints).await?;
    pre.warns("openshift", &["openshift=true"]).await.map(drop)
}

/// No node can run a pod, so neither the controller nor the CNI plugin starts.
async fn stalled_installation(cluster: &Kubernetes, pre: &Checker) -> anyhow::Result<()> {
    pre.passes("not-installed").await?;
    let values = "--set=replicas=1,storage.memory=true,cni.enabled=true";
    let manifests = cluster.maille(&["install", values]).await?;
    cluster.apply(&manifests).await?;
    pre.warns("not-installed", &["maille-system"]).await?;

    let check = Checker::for_kubernetes(cluster).with_args(&["--wait=0", "--proxy"]);
    let report = check.fails("controllers-run", &["0 of 1 ready"]).await?;
    report.expect("kinds-current", "ok", &[])?;
    for name in ["webhooks-called", "one-leader", "namespaces-understood"] {
        report.expect(name, "unknown", &[])?;
    }
    check.fails("webhooks-registered", &["caBundle"]).await?;
    check.fails("nodes-redirect", &["new, old: "]).await?;
    kubectl(cluster, "delete crd trafficpolicies.maille.dev").await?;
    let words = ["trafficpolicies.maille.dev (missing)"];
    check.fails("kinds-current", &words).await.map(drop)
}

/// Serves only `/version`. A real API server can emulate only its last three minor versions.
async fn serve_old_version(listener: TcpListener) -> anyhow::Result<()> {
    loop {
        let mut stream = BufReader::new(listener.accept().await?.0);
        let mut request = String::new();
        stream.read_line(&mut request).await?;
        let (status, body) = if request.starts_with("GET /version ") {
            let version = json!({"major": "1", "minor": "29", "gitVersion": "v1.29.15"});
            ("200 OK", version.to_string())
        } else {
            ("500 Internal Server Error", String::new())
        };
        let length = body.len();
        let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}");
        let response = format!("{head}\r\n\r\n{body}");
        // The client may have closed the connection. Unread bytes would reset it.
        stream.write_all(response.as_bytes()).await.ok();
        tokio::spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
    }
}

#[tokio::test]
async fn an_old_and_failing_api_server_passes_no_check() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let server = format!("http://{}", listener.local_addr()?);
    let config = json!({
        "current-context": "old",
        "contexts": [{"name": "old", "context": {"cluster": "old", "user": "old"}}],
        "clusters": [{"name": "old", "cluster": {"server": server}}],
        "users": [{"name": "old", "user": {}}],
    });
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, config.to_string())?;
    let pre = Checker::new("--kubeconfig", file.path()).with_args(&["--pre"]);
    let report = tokio::select! {
        failed = serve_old_version(listener) => return failed,
        report = pre.fails("kubernetes-version", &["v1.29.15 is too old"]) => report?,
    };
    ensure!(report.names_with("ok").is_empty(), "{report:#?}");
    Ok(())
}
