//! The objects of a peering, applied with kubectl. `make conformance-multicluster` sends traffic
//! between two clusters.

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::mesh::{object, object_in, service};
use maille_tests::wait;
use serde_json::{Value, json};

use crate::routes::{
    SHOP, create_services, define_all, route, wait_for_committed, wait_for_status,
};
use crate::sync::{SETTLE_TIMEOUT, controllers};

/// Returns the names and the subresource of a CRD of the Multi-Cluster Services API.
fn definition(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.multicluster.x-k8s.io")},
        "spec": {
            "group": "multicluster.x-k8s.io", "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{
                "name": "v1alpha1", "served": true, "storage": true,
                "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema},
            }],
        },
    })
}

/// Waits until the ServiceImports have these names, ports and clusters.
async fn wait_for_imports(cluster: &Kubernetes, expected: &str) -> anyhow::Result<()> {
    let format = "--output=jsonpath={range .items[*]}{.metadata.name} {.spec.ports[*].port} {.status.clusters[*].cluster};{end}";
    wait::until_slow(
        "the ServiceImports are current",
        SETTLE_TIMEOUT,
        async || {
            let found = cluster
                .kubectl(&["get", "serviceimports", "-n", SHOP, format])
                .await?;
            ensure!(found == expected, found);
            Ok(())
        },
    )
    .await
}

/// Gives an installed mesh an import, in a cluster without the CRD for it.
pub(crate) async fn check_unpublished_import(
    cluster: &Kubernetes,
    checker: &Checker,
) -> anyhow::Result<()> {
    cluster
        .apply(&definition("ServiceExport").to_string())
        .await?;
    cluster
        .kubectl(&["wait", "--for=condition=Established", "crd", "--all"])
        .await?;
    let peering = cluster.maille(&["peering", "manifest", "-ojson"]).await?;
    let mut peering: Value = serde_json::from_str(&peering)?;
    peering["spec"]["trustDomain"] = json!("east.test");
    cluster.apply(&peering.to_string()).await?;
    cluster
        .kubectl(&[
            "create",
            "service",
            "clusterip",
            "shared",
            "--tcp=80",
            "-n",
            "default",
        ])
        .await?;
    cluster
        .apply(&object_in("default", "ServiceExport", "shared", &json!({})))
        .await?;
    checker
        .warns("imports-published", &["default/shared"])
        .await?;
    cluster
        .apply(&definition("ServiceImport").to_string())
        .await?;
    checker.passes("imports-published").await?;
    cluster
        .kubectl(&["delete", "peerings", "--all"])
        .await
        .map(drop)
}

#[test]
fn exports_imports_and_routes_follow_a_peering() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |cluster| {
        for kind in ["ServiceExport", "ServiceImport"] {
            cluster.apply(&definition(kind).to_string()).await?;
        }
        define_all(cluster).await?;
        let controllers = controllers(cluster).await?;
        create_services(cluster, &["web"]).await?;
        let export = object("ServiceExport", "web", &json!({}));
        cluster.apply(&export).await?;
        // Another controller has written this one.
        let taken = object("ServiceExport", "taken", &json!({"ports": [{"port": 1}]}));
        cluster
            .apply(&taken.replace("ServiceExport", "ServiceImport"))
            .await?;
        wait_for_committed(&controllers, "serviceexports", &["web"]).await?;

        let other = Cluster::bootstrap_in("east.test", 1, |_| ()).await?;
        let manifest = ["peering", "manifest"];
        cluster.apply(&other.cli(&manifest).await?.stdout).await?;
        other
            .apply(&controllers.cli(&manifest).await?.stdout)
            .await?;
        let connected = "Accepted=True/Accepted Connected=True/Connected Live=True/Acknowledged";
        wait_for_status(cluster, "peerings", "east.test", connected).await?;
        let exported = |ready: &str| {
            format!(
                "Accepted=True/Accepted Valid=True/Valid Ready={ready} Conflict=False/NoConflicts Live=True/Acknowledged"
            )
        };
        wait_for_status(cluster, "serviceexports", "web", &exported("True/Exported")).await?;
        wait_for_committed(&other, "serviceimports", &["web"]).await?;

        for name in ["api", "taken"] {
            let export = object("ServiceExport", name, &json!({}));
            other
                .apply(&format!("{}\n---\n{export}", service(name, name, "http")))
                .await?;
        }
        wait_for_imports(cluster, "api 80 east.test;taken 1 ;web 80 mesh.test;").await?;
        let import = controllers
            .cli(&["get", "serviceimport", "api", "-n", SHOP])
            .await?;
        let address = [
            "get",
            "serviceimport",
            "api",
            "-n",
            SHOP,
            "--output=jsonpath={.spec.ips[0]}",
        ];
        let address = cluster.kubectl(&address).await?;
        ensure!(
            !address.is_empty() && import.stdout.contains(&address),
            "{import:?}"
        );
        let backend = json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "api", "port": 80});
        cluster
            .apply(&route(
                "remote",
                "web",
                &json!([{"backendRefs": [backend]}]),
            ))
            .await?;
        let resolved = "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs";
        wait_for_status(cluster, "httproutes", "remote", resolved).await?;

        cluster.kubectl(&["delete", "peering", "east.test"]).await?;
        wait_for_imports(cluster, "taken 1 ;").await?;
        wait_for_status(
            cluster,
            "serviceexports",
            "web",
            &exported("False/NoPeering"),
        )
        .await
    })
}
