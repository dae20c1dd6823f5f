//! The checks that need a running controller, a kubelet or pods with sidecars.

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::kubernetes::Kubernetes;
use serde_json::{Value, json};

use super::{apply, deny_egress, kubectl, namespace, pod};

const INJECT: &str = "maille.dev/inject=enabled";
const POD: (&str, &str) = ("v1", "Pod");

/// In CI, `preflight`, `cni` and `calls::getting_started` run the checks on a cluster.
mod full_tier {
    use super::*;

    #[test]
    fn problems_of_an_installation_are_reported() -> anyhow::Result<()> {
        Kubernetes::shared(async |cluster| {
            let check = Checker::for_kubernetes(cluster).with_args(&["--wait=0"]);
            let in_namespace = |namespace: &str| check.with_args(&["--proxy", "-n", namespace]);
            create_while_no_webhook_runs(cluster).await?;
            cluster.load_product().await?;
            install_without_a_storage_class(cluster, &check).await?;
            check.passes("webhooks-called").await?;

            in_namespace("early")
                .fails("pods-injected", &["early/app"])
                .await?;
            let words = ["typo (", "proxy-memory-limt"];
            in_namespace("typo")
                .fails("namespaces-understood", &words)
                .await?;
            check
                .fails("roots-spread", &["maille-roots in typo"])
                .await?;
            kubectl(cluster, "-n typo delete configmap maille-roots").await?;
            check.passes("roots-spread").await?;

            strict_mtls(cluster, &in_namespace("shop")).await?;
            dropped_policies(cluster, &check).await?;
            broken_sidecars(cluster, &in_namespace("shop")).await?;
            rejected_pods(cluster, &in_namespace("guarded")).await?;
            unwatched_policies(cluster, &check).await?;
            crate::peering::check_unpublished_import(cluster, &check).await?;

            let port = json!({"op": "replace", "path": "/webhooks/0/clientConfig/service/port", "value": 1});
            let validator = "validatingwebhookconfiguration maille-validator";
            kubectl(
                cluster,
                &format!("patch {validator} --type=json -p [{port}]"),
            )
            .await?;
            check.fails("webhooks-called", &["8443"]).await?;

            let pre = Checker::for_kubernetes(cluster).with_args(&["--pre"]);
            pre.passes("cluster-domain").await?;
            cluster
                .restart_kubelet("clusterDomain", "mesh.test")
                .await?;
            let words = ["--set clusterDomain=mesh.test"];
            pre.warns("cluster-domain", &words).await.map(drop)
        })
    }
}

/// Creates objects that the webhooks would reject or change, or the leader would repair.
async fn create_while_no_webhook_runs(cluster: &Kubernetes) -> anyhow::Result<()> {
    namespace(cluster, "early", INJECT).await?;
    apply(cluster, POD, "early/app", pod(json!({}))).await?;
    namespace(cluster, "typo", INJECT).await?;
    let typo = "config.maille.dev/proxy-memory-limt=1Gi";
    kubectl(cluster, &format!("annotate namespace typo {typo}")).await?;
    let roots = json!({"immutable": true, "data": {"roots.pem": "stale"}});
    apply(cluster, ("v1", "ConfigMap"), "typo/maille-roots", roots).await
}

async fn strict_mtls(cluster: &Kubernetes, check: &Checker) -> anyhow::Result<()> {
    namespace(cluster, "shop", INJECT).await?;
    let scraped = json!({"prometheus.io/scrape": "true", "prometheus.io/port": "9090"});
    apply(cluster, POD, "shop/api", pod(scraped)).await?;
    kubectl(cluster, "-n shop create service nodeport app --tcp=80:9090").await?;
    kubectl(
        cluster,
        "-n shop wait --for=condition=Ready pod/api --timeout=200s",
    )
    .await?;
    check.passes("services-healthy").await?;
    let healthy = check.passes("proxies-connected").await?;
    ensure!(healthy.passed, "{healthy:#?}");
    healthy.expect("scrape-ports-open", "ok", &[])?;

    let set = async |overrides: Value| {
        let settings = json!({"spec": {"mtls": {"mode": "Strict", "overrides": overrides}}});
        let kind = ("maille.dev/v1alpha1", "MeshSettings");
        apply(cluster, kind, "default", settings).await
    };
    set(json!([])).await?;
    let words = ["shop/api (port 9090)", "mode: Permissive"];
    check.warns("scrape-ports-open", &words).await?;
    let words = ["shop/app (pod port 9090, called from outside)"];
    check.warns("plain-text-taken", &words).await?;
    set(json!([{"namespace": "shop", "ports": [9090], "mode": "Permissive"}])).await?;
    let report = check.passes("scrape-ports-open").await?;
    report.expect("plain-text-taken", "ok", &[])?;
    mesh_wide_scrapes(cluster, check).await
}

/// Follows the check's advice for a Prometheus without a sidecar, under default deny.
async fn mesh_wide_scrapes(cluster: &Kubernetes, check: &Checker) -> anyhow::Result<()> {
    let mut prometheus = pod(json!({}));
    prometheus["metadata"]["labels"] = json!({"app": "prometheus"});
    apply(cluster, POD, "default/prometheus", prometheus).await?;
    kubectl(
        cluster,
        "wait --for=condition=Ready pod/prometheus --timeout=200s",
    )
    .await?;
    let set = async |default: &str, overrides: Value| {
        let mtls = json!({"mode": "Strict", "overrides": overrides});
        let settings = json!({"spec": {"mtls": mtls, "defaultAuthorization": default}});
        apply(
            cluster,
            ("maille.dev/v1alpha1", "MeshSettings"),
            "default",
            settings,
        )
        .await
    };
    let everywhere = json!([{"allNamespaces": true, "ports": [9090], "mode": "Permissive"}]);
    set("Deny", everywhere.clone()).await?;
    check
        .warns("scrape-ports-open", &["shop/api (port 9090"])
        .await?;

    let rule = json!({"from": [{"networks": ["0.0.0.0/0"]}], "to": [{"paths": ["/metrics"]}]});
    let selector = json!({"matchLabels": {"scraped": "yes"}});
    let policy = json!({"spec": {"namespaceSelector": selector, "rules": [rule]}});
    let kind = ("maille.dev/v1alpha1", "AuthorizationPolicy");
    apply(cluster, kind, "maille-system/scrape", policy).await?;
    check
        .warns("scrape-ports-open", &["shop/api (port 9090"])
        .await?;
    kubectl(cluster, "label namespace shop scraped=yes").await?;
    check.passes("scrape-ports-open").await?;

    kubectl(cluster, "delete pod prometheus --now").await?;
    kubectl(
        cluster,
        "-n maille-system delete authorizationpolicy scrape",
    )
    .await?;
    set("Allow", everywhere).await
}

/// Needs the pod of `strict_mtls`, whose port 9090 accepts plaintext.
async fn dropped_policies(cluster: &Kubernetes, check: &Checker) -> anyhow::Result<()> {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let server = json!({"podSelector": {"matchLabels": {"app": "app"}}, "port": 9090});
    let strict = json!({"mtls": {"mode": "STRICT"}});
    for (group, kind, name, spec) in [
        ("policy.linkerd.io", "Server", "shop/api", server),
        (
            "security.istio.io",
            "PeerAuthentication",
            "default/mesh",
            strict,
        ),
    ] {
        let plural = format!("{}s", kind.to_lowercase());
        let (crd, names) = (
            format!("{plural}.{group}"),
            json!({"kind": kind, "plural": plural}),
        );
        let body = json!({"spec": {"group": group, "scope": "Namespaced", "names": names, "versions": [version]}});
        apply(
            cluster,
            ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
            &crd,
            body,
        )
        .await?;
        kubectl(
            cluster,
            &format!("wait --for=condition=Established crd/{crd}"),
        )
        .await?;
        apply(
            cluster,
            (&format!("{group}/v1"), kind),
            name,
            json!({"spec": spec}),
        )
        .await?;
    }
    let config = |key: &str, text: &str| json!({"metadata": {"labels": {"istio.io/rev": "a"}}, "data": {key: text}});
    let values = config("values", "proxy: {defaultInboundPolicy: deny}");
    apply(
        cluster,
        ("v1", "ConfigMap"),
        "default/linkerd-config",
        values,
    )
    .await?;
    let mesh = config("mesh", "rootNamespace: default");
    apply(cluster, ("v1", "ConfigMap"), "default/istio", mesh).await?;
    let (server, peer) = ("Server/shop/api", "PeerAuthentication/default/mesh");
    let words = [server, peer, "default-inbound-policy (shop/api lacks"];
    check.fails("policies-migrated", &words).await?;

    let rules = json!({"spec": {"rules": [{"to": [{"methods": ["GET"]}]}]}});
    apply(
        cluster,
        ("maille.dev/v1alpha1", "AuthorizationPolicy"),
        "shop/reads",
        rules,
    )
    .await?;
    let annotation = format!("maille.dev/acknowledged-policies={peer}");
    kubectl(cluster, &format!("annotate namespace shop {annotation}")).await?;
    check.passes("policies-migrated").await?;

    let metadata = json!({"namespace": "shop", "name": "retried", "annotations": {"retry.linkerd.io/http": "5xx"}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}]}});
    let warnings = cluster.apply_with_warnings(&service.to_string()).await?;
    ensure!(
        warnings.contains("retry.linkerd.io/http has no effect"),
        "{warnings}"
    );
    kubectl(
        cluster,
        "-n shop delete service/retried authorizationpolicy.maille.dev/reads",
    )
    .await?;
    kubectl(
        cluster,
        "delete crd servers.policy.linkerd.io peerauthentications.security.istio.io",
    )
    .await
}

async fn broken_sidecars(cluster: &Kubernetes, check: &Checker) -> anyhow::Result<()> {
    let image = "config.maille.dev/proxy-image";
    let broken = pod(json!({image: "localhost/absent:1"}));
    apply(cluster, POD, "shop/broken", broken).await?;
    let report = check.fails("sidecars-ready", &["shop/broken: "]).await?;
    report.expect("sidecars-current", "ok", &[])?;
    // Without the annotation, the pod has an image that the injector would not choose.
    kubectl(cluster, &format!("-n shop annotate pod broken {image}-")).await?;
    check.warns("sidecars-current", &["shop/broken: "]).await?;

    deny_egress(cluster, "shop").await?;
    let words = ["shop/api (the NetworkPolicy deny would block the proxy"];
    check.fails("mesh-port-open", &words).await.map(drop)
}

/// Takes away the controller's permission for one kind of policy. A new pod must wait meanwhile,
/// because it may have a policy that the controller cannot see.
async fn unwatched_policies(cluster: &Kubernetes, check: &Checker) -> anyhow::Result<()> {
    check.passes("policies-watched").await?;
    let role = ["get", "clusterrole", "maille-controller", "-o", "json"];
    let mut role: Value = serde_json::from_str(&cluster.kubectl(&role).await?)?;
    role["metadata"] = json!({"name": "maille-controller"});
    let role = role.to_string();
    cluster
        .apply(&role.replace("\"jwtpolicies\"", "\"others\""))
        .await?;
    check.fails("policies-watched", &["jwtpolicies"]).await?;

    apply(cluster, POD, "shop/late", pod(json!({}))).await?;
    let has_address = "--for=jsonpath={.status.podIP}";
    kubectl(
        cluster,
        &format!("-n shop wait pod/late {has_address} --timeout=200s"),
    )
    .await?;
    let ready = "-n shop wait --for=condition=Ready pod/late";
    let early = kubectl(cluster, &format!("{ready} --timeout=10s")).await;
    ensure!(early.is_err(), "the pod serves without its policies");
    cluster.apply(&role).await?;
    check.passes("policies-watched").await?;
    kubectl(cluster, &format!("{ready} --timeout=200s")).await
}

async fn rejected_pods(cluster: &Kubernetes, check: &Checker) -> anyhow::Result<()> {
    let enforce = "pod-security.kubernetes.io/enforce";
    namespace(cluster, "guarded", &format!("{INJECT} {enforce}=baseline")).await?;
    check.passes("pods-admitted").await?;
    let selector = json!({"matchLabels": {"app": "app"}});
    let workload = json!({"spec": {"selector": selector, "template": pod(json!({}))}});
    let deployment = ("apps/v1", "Deployment");
    apply(cluster, deployment, "guarded/web", workload.clone()).await?;
    let words = ["replicaset guarded/web-", "violates PodSecurity"];
    check.fails("pods-admitted", &words).await?;
    kubectl(cluster, "-n guarded delete deployment web").await?;

    // A StatefulSet has no condition for this, only events.
    kubectl(cluster, &format!("label namespace guarded {enforce}-")).await?;
    kubectl(cluster, "-n guarded create quota none --hard=pods=0").await?;
    apply(cluster, ("apps/v1", "StatefulSet"), "guarded/db", workload).await?;
    let words = ["statefulset guarded/db", "quota"];
    check.fails("pods-admitted", &words).await?;
    kubectl(cluster, "-n guarded scale statefulset db --replicas=0").await?;
    check.passes("pods-admitted").await.map(drop)
}

/// Installs with the default storage, which cannot work here, and follows the advice.
async fn install_without_a_storage_class(
    cluster: &Kubernetes,
    check: &Checker,
) -> anyhow::Result<()> {
    let values = "--set=image.tag=dev,image.pullPolicy=Never,replicas=1";
    cluster
        .apply(&cluster.maille(&["install", values]).await?)
        .await?;
    let advice = [
        "-n maille-system delete statefulset maille-controller",
        "-n maille-system delete pvc data-maille-controller-0",
    ];
    let words = ["no default StorageClass", advice[0], advice[1]];
    check.fails("controllers-run", &words).await?;
    let upgrade = ["upgrade", "--set=storage.memory=true"];
    let refusal = cluster
        .maille(&upgrade)
        .await
        .err()
        .map(|it| it.to_string());
    for command in advice {
        ensure!(refusal.iter().any(|it| it.contains(command)), "{refusal:?}");
        kubectl(cluster, command).await?;
    }
    cluster.apply(&cluster.maille(&upgrade).await?).await
}
