//! The work of a platform team on a real cluster: an egress gateway, the telemetry settings, and a
//! first call while the controllers are down.

use anyhow::{Context, ensure};
use maille_tests::gateway::{gateway_spec, listener};
use maille_tests::kubernetes::{Crds, Kubernetes, server};
use maille_tests::mesh::{NAMESPACE, object_in};
use maille_tests::wait;
use serde_json::{Value, json};

use crate::install::install_single;
use crate::sync::SETTLE_TIMEOUT;

/// An unmeshed namespace, whose Service stands for a server outside the cluster.
const PARTNER: &str = "partner";
const HOST: &str = "bank.partner.svc.cluster.local";

#[test]
fn egress_has_a_gateway_telemetry_has_settings_and_a_first_call_needs_no_controller()
-> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        cluster.install_crds(Crds::GatewayApi).await?;
        install_single(cluster, "gateways.enabled=true").await?;
        let script = format!(
            "for name in {NAMESPACE} {PARTNER} exit; do kubectl create namespace $name; done
             kubectl label namespace {NAMESPACE} maille.dev/inject=enabled egress=allowed"
        );
        cluster.run_as_user(&script).await?;
        let mut web = server("web", 1);
        let pod = &mut web[1]["spec"]["template"];
        pod["metadata"]["annotations"] = json!({"config.maille.dev/scope": "./*, partner/vault"});
        pod["spec"]["containers"] = json!([{
            "name": "app", "image": "localhost/busybox:1", "command": ["httpd", "-f", "-p", "8080"],
            "ports": [{"name": "http", "containerPort": 8080}],
        }]);
        for (namespace, name, objects) in [
            (NAMESPACE, "web", web),
            (NAMESPACE, "api", server("api", 1)),
            (PARTNER, "bank", server("bank", 1)),
            (PARTNER, "vault", server("vault", 1)),
        ] {
            cluster.apply_in(namespace, objects).await?;
            cluster
                .await_rollout(namespace, &format!("deployment/{name}"))
                .await?;
        }
        check_egress_and_telemetry(cluster).await?;

        let stop = "kubectl -n maille-system scale statefulset maille-controller --replicas=0
             kubectl -n maille-system wait --for=delete pod/maille-controller-0 --timeout=120s";
        cluster.run_as_user(stop).await?;
        for url in ["http://api.shop/", "http://vault.partner/"] {
            fetch(cluster, &[url]).await.context(url)?;
        }
        Ok(())
    })
}

/// Runs wget in the pod `web`.
async fn fetch(cluster: &Kubernetes, arguments: &[&str]) -> anyhow::Result<String> {
    let exec = ["-n", NAMESPACE, "exec", "deployment/web", "-c", "app", "--"];
    let wget = ["timeout", "10", "wget", "-qO-"];
    cluster
        .kubectl(&[&exec[..], &wget, arguments].concat())
        .await
}

async fn check_egress_and_telemetry(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut egress = listener("egress", "maille.dev/egress", 4743);
    let selector = json!({"matchLabels": {"egress": "allowed"}});
    egress["allowedRoutes"] = json!({"namespaces": {"from": "Selector", "selector": selector}});
    let service = json!({
        "hosts": [HOST], "ports": [{"port": 80, "appProtocol": "http"}],
        "gateway": {"namespace": "exit", "name": "exit"},
    });
    let settings = json!({
        "metrics": {"buckets": ["7s"], "labels": ["app"]},
        "accessLog": {"format": "json", "outbound": true},
    });
    let objects = [
        object_in("exit", "Gateway", "exit", &gateway_spec(&[egress])),
        object_in("maille-system", "ExternalService", "bank", &service),
        object_in("maille-system", "MeshSettings", "default", &settings),
    ];
    cluster.apply(&objects.join("\n---\n")).await?;
    let programmed = "kubectl -n exit wait gateway/exit --for=condition=Programmed --timeout=100s";
    cluster.run_as_user(programmed).await?;
    let services = cluster
        .kubectl(&["-n", "exit", "get", "services", "-oname"])
        .await?;
    ensure!(services.trim().is_empty(), "{services}");

    // Only a proxy that resolves the host itself can reach it from this address.
    let header = format!("Host: {HOST}");
    let call = ["--header", &header, "http://192.0.2.1/"];
    wait::until_slow("the gateway logs the call", SETTLE_TIMEOUT, async || {
        fetch(cluster, &call).await?;
        for (namespace, workload, value) in [
            ("exit", "exit-maille", "/ns/shop/sa/web"),
            (NAMESPACE, "web", "/ns/exit/sa/exit-maille"),
        ] {
            let deployment = format!("deployment/{workload}");
            let arguments = ["-n", namespace, "logs", &deployment, "-c", "maille-proxy"];
            let log = cluster.kubectl(&arguments).await?;
            let mut lines = log
                .lines()
                .filter_map(|it| serde_json::from_str::<Value>(it).ok());
            let is_logged = lines.any(|line| {
                line["host"] == HOST && line["peer"].as_str().is_some_and(|it| it.ends_with(value))
            });
            ensure!(is_logged, "{log}");
        }
        Ok(())
    })
    .await?;
    let metrics = fetch(cluster, &["http://127.0.0.1:4791/metrics"]).await?;
    let mut buckets = metrics.lines().filter(|line| line.contains(r#"le="7.0""#));
    ensure!(
        buckets.any(|line| line.contains(r#"label_app="web""#)),
        "{metrics}"
    );

    cluster
        .kubectl(&["label", "namespace", NAMESPACE, "egress-"])
        .await?;
    wait::until_slow(
        "the gateway denies the namespace",
        SETTLE_TIMEOUT,
        async || {
            let result = fetch(cluster, &call).await;
            wait::ensure(format!("{result:?}").contains("403"), "it admits it")
        },
    )
    .await
}
