//! The default balancer and the locality preference change only when the upgrade is finalized.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, object, policy};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::node::LEVEL;

use crate::{RELEASE, released_cluster, replace, replace_all, wait_for_level};

/// For every controller to apply a write.
const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn the_finalization_names_the_objects_whose_balancing_changes() -> anyhow::Result<()> {
    let mut cluster = released_cluster(RELEASE).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller");
    let _caller = Sidecar::start(&cluster, plan).await?;
    let warming = json!({"balancer": {"slowStart": "1m"}});
    let objects = [
        object("Workload", "caller", &json!({"locality": "eu/a"})),
        replica("one", "127.0.0.2", "eu/a"),
        replica("two", "127.0.0.3", "eu/b"),
        service("stored", None),
        policy("stored", &warming),
        service("applied", Some("PreferSameZone")),
    ];
    cluster.apply(&objects.join("\n---\n")).await?;

    // The released controllers read a balancer without a type, and serve the same bytes for it.
    replace(&mut cluster, 0, Binaries::get()).await?;
    let endpoint = format!("--endpoint={}", cluster.controllers[0].address("admin"));
    let applied = policy("applied", &warming);
    let output = cluster
        .cli_with_file(&["apply", &endpoint], &applied)
        .await?;
    ensure!(output.code == Some(0), "{output:?}");
    wait_for_equal_hashes(&cluster).await?;

    replace_all(&mut cluster, Binaries::get()).await?;
    let check = Checker::for_hosts(&cluster);
    let balancer = "TrafficPolicy shop/applied: the default balancer becomes roundRobin";
    let locality = "Service shop/stored: Envoy and proxyless gRPC stop preferring their zone";
    let words = [balancer, locality];
    let report = check.warns("finalization", &words).await?;
    for unaffected in ["TrafficPolicy shop/stored", "Service shop/applied"] {
        let is_listed = report
            .expect("finalization", "warning", &[unaffected])
            .is_ok();
        ensure!(!is_listed, "{unaffected}: {report:#?}");
    }
    let elsewhere = check.with_args(&["-n", "bank"]);
    elsewhere.passes("finalization").await?;
    wait_for_level(&mut cluster, RELEASE.level).await?;

    let output = cluster.cli(&["upgrade", "finalize"]).await?;
    let has_notes = words.iter().all(|text| output.stderr.contains(text));
    ensure!(output.code == Some(0) && has_notes, "{output:?}");
    wait_for_level(&mut cluster, LEVEL).await?;
    check.passes("finalization").await?;

    // The release has stored its default as a choice, until the manifest is applied again.
    ensure!(balancer_type(&cluster, "applied").await?.is_null());
    ensure!(balancer_type(&cluster, "stored").await? == "peakEwma");
    cluster.apply(&policy("stored", &warming)).await?;
    ensure!(balancer_type(&cluster, "stored").await?.is_null());
    Ok(())
}

fn service(name: &str, distribution: Option<&str>) -> String {
    let mut spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    if let Some(distribution) = distribution {
        spec["trafficDistribution"] = json!(distribution);
    }
    object("Service", name, &spec)
}

/// Builds an endpoint of every Service, which the test never calls.
fn replica(name: &str, address: &str, locality: &str) -> String {
    let metadata = json!({"name": name, "namespace": NAMESPACE, "labels": {"app": "web"}});
    let spec = json!({"addresses": [address], "locality": locality, "ports": [{"port": 80}]});
    let version = "maille.dev/v1alpha1";
    json!({"apiVersion": version, "kind": "Workload", "metadata": metadata, "spec": spec})
        .to_string()
}

async fn balancer_type(cluster: &Cluster, policy: &str) -> anyhow::Result<Value> {
    let get = ["get", "trafficpolicy", policy, "-n", NAMESPACE, "-ojson"];
    let found: Value = serde_json::from_str(&cluster.cli(&get).await?.stdout)?;
    let balancer = &found["spec"]["balancer"];
    ensure!(balancer.is_object(), "{found}");
    Ok(balancer["type"].clone())
}

async fn wait_for_equal_hashes(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until_slow(
        "all controllers serve the same bytes",
        TIMEOUT,
        async || {
            let output = cluster.cli(&["status", "-ojson", "--hashes"]).await?;
            let statuses: [Value; 3] = serde_json::from_str(&output.stdout)?;
            for key in ["meshHash", "resourceHashes"] {
                let first = &statuses[0][key];
                let are_equal = statuses.iter().all(|status| status[key] == *first);
                ensure!(!first.is_null() && are_equal, "{statuses:#?}");
            }
            Ok(())
        },
    )
    .await
}
