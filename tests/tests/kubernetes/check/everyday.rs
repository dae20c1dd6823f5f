//! A healthy mesh in everyday use has no warning, and one team's objects cost no other team.

use anyhow::ensure;
use futures_util::future::try_join_all;
use maille_tests::check::Checker;
use maille_tests::kubernetes::{Crds, Kubernetes, caller};
use maille_tests::mesh::object_in;
use maille_tests::wait;
use serde_json::{Value, json};

use super::{apply, kubectl, namespace, pod};
use crate::install::{SETTLE_TIMEOUT, install, install_single, prepare_namespace, run_helm_test};

const INJECT: &str = "maille.dev/inject=enabled";
const POD: (&str, &str) = ("v1", "Pod");

fn service(namespace: &str, name: &str) -> String {
    let spec = json!({"selector": {"app": name}, "ports": [{"name": "http", "port": 80}]});
    object_in(namespace, "Service", name, &spec)
}

fn route(namespace: &str, name: &str, filters: &Value) -> String {
    let spec = json!({
        "parentRefs": [{"group": "", "kind": "Service", "name": name}],
        "rules": [{"filters": filters, "backendRefs": [{"name": name, "port": 80}]}],
    });
    object_in(namespace, "HTTPRoute", name, &spec)
}

fn policy(namespace: &str, name: &str, client: &str) -> String {
    let spec =
        json!({"targetRef": {"name": name}, "rules": [{"from": [{"namespaces": [client]}]}]});
    object_in(namespace, "AuthorizationPolicy", name, &spec)
}

/// Applies a Service and a route for another mesh, and returns kubectl's warnings.
async fn apply_foreign_objects(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<String> {
    let mut site: Value = serde_json::from_str(&service(namespace, "site"))?;
    site["metadata"]["labels"] = json!({"istio.io/use-waypoint": "waypoint"});
    let filter = json!({"group": "example.com", "kind": "Filter", "name": "one"});
    let filters = json!([{"type": "ExtensionRef", "extensionRef": filter}]);
    cluster
        .apply_with_warnings(&format!("{site}\n{}", route(namespace, "site", &filters)))
        .await
}

async fn expect_no_finding(check: &Checker) -> anyhow::Result<()> {
    let report = check.run().await?;
    let findings = Vec::from_iter(report.checks.iter().filter(|one| one.result != "ok"));
    ensure!(findings.is_empty(), "{findings:#?}");
    Ok(())
}

#[test]
fn only_what_concerns_the_mesh_and_the_namespace_is_reported() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        prepare_namespace(cluster).await?;
        cluster.load_product().await?;
        cluster.install_crds(Crds::GatewayApi).await?;
        install(
            cluster,
            json!({"injector": {"excludedNamespaces": ["istio"]}}),
        )
        .await?;
        cluster.maille(&["check"]).await?;
        let check = Checker::for_kubernetes(cluster).with_args(&["--proxy", "--wait=0"]);

        namespace(cluster, "shop", INJECT).await?;
        namespace(cluster, "istio", INJECT).await?;
        let warnings = apply_foreign_objects(cluster, "istio").await?;
        ensure!(warnings.is_empty(), "{warnings}");
        apply(cluster, POD, "istio/app", pod(json!({}))).await?;
        cluster.apply(&service("shop", "scaled-to-zero")).await?;
        cluster.apply(&service("default", "unmeshed")).await?;
        let mut waiting = pod(json!({}));
        waiting["spec"]["nodeSelector"] = json!({"pool": "new"});
        apply(cluster, POD, "shop/waiting", waiting).await?;
        apply(cluster, POD, "shop/starting", pod(json!({}))).await?;
        expect_no_finding(&check).await?;

        // Elsewhere, the same objects get warnings and a status.
        let warnings = apply_foreign_objects(cluster, "default").await?;
        ensure!(
            warnings.contains("waypoint") && warnings.contains("filters[0]"),
            "{warnings}"
        );
        let status = async |namespace: &str| {
            cluster
                .kubectl(&[
                    "-n",
                    namespace,
                    "get",
                    "httproute/site",
                    "-ojsonpath={.status}",
                ])
                .await
        };
        wait::until_slow("the route has a status", SETTLE_TIMEOUT, async || {
            ensure!(status("default").await?.contains("Accepted"));
            Ok(())
        })
        .await?;
        ensure!(status("istio").await?.is_empty());

        cluster.apply(&policy("default", "gone", "shop")).await?;
        check.fails("policies-hold", &["default/gone"]).await?;
        check
            .with_args(&["-n", "default"])
            .fails("policies-hold", &["default/gone"])
            .await?;
        expect_no_finding(&check.with_args(&["-n", "shop"])).await?;
        run_helm_test(cluster).await?;

        // The faults matter once meshed clients meet them.
        cluster
            .apply_in("shop", caller("a", "site.istio:80", 2.0, false))
            .await?;
        cluster
            .apply_in("shop", caller("b", "scaled-to-zero.shop:80", 2.0, false))
            .await?;
        check
            .warns("objects-work", &["HTTPRoute istio/site"])
            .await?;
        check
            .warns("services-healthy", &["shop/scaled-to-zero"])
            .await
            .map(drop)
    })
}

#[test]
fn advice_about_a_large_namespace_blocks_neither_edits_nor_pods() -> anyhow::Result<()> {
    const SERVICES: usize = 200;
    const EDITS: usize = 20;
    Kubernetes::shared(async |cluster| {
        cluster.install_crds(Crds::GatewayApi).await?;
        cluster.install_crds(Crds::Maille).await?;
        namespace(cluster, "shop", INJECT).await?;
        let names = Vec::from_iter((0..SERVICES).map(|number| format!("app-{number}")));
        let objects = names.iter().flat_map(|name| {
            [
                service("shop", name),
                route("shop", name, &json!([])),
                policy("shop", name, "front"),
            ]
        });
        cluster.apply(&String::from_iter(objects)).await?;
        install_single(cluster, "").await?;

        let edit = async |name: &String| cluster.apply(&policy("shop", name, "back")).await;
        let meanwhile = async {
            for _ in 0..EDITS {
                kubectl(cluster, "-n shop run new --image=app --dry-run=server").await?;
            }
            let invalid = json!({"targetRef": {"name": "app-0"}, "timeout": "soon"});
            let written = cluster
                .apply(&object_in("shop", "TrafficPolicy", "a", &invalid))
                .await;
            ensure!(written.is_err_and(|error| error.to_string().contains("spec.timeout")));
            Ok(())
        };
        tokio::try_join!(try_join_all(names[..EDITS].iter().map(edit)), meanwhile).map(drop)
    })
}
