//! Makes the edits with which the findings of `finalization` say to keep today's traffic.

use anyhow::{Context, bail, ensure};
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use serde_json::{Value, json};
use xds_api::maille::v1::{EnforcementGapsRequest, FinalizationChange};

/// The objects whose traffic would change. Any other finding is a false alarm.
pub(super) const EXPECTED: [&str; 5] = [
    "AuthorizationPolicy front/api-no-admin",
    "AuthorizationPolicy front/web",
    "HTTPRoute egress/payments",
    "HTTPRoute retries-and-timeouts/api",
    "TrafficPolicy retries-and-timeouts/api",
];

/// Edits each object that has a finding, and returns their names in order.
pub(super) async fn follow(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut admin = cluster.any_admin().await?;
    let gaps = admin.enforcement_gaps(EnforcementGapsRequest {}).await?;
    let findings = gaps.into_inner().finalization.unwrap_or_default();
    let mut edited = Vec::new();
    for finding in findings.changes {
        let mut object = get(cluster, &finding.object).await?;
        edit(&mut object, &finding)?;
        let manifest = object.to_string();
        let output = cluster.cli_with_file(&["apply"], &manifest).await?;
        ensure!(output.code == Some(0), "{manifest}: {output:?}");
        edited.push(finding.object);
    }
    edited.sort();
    Ok(edited)
}

/// Reads the object `Kind namespace/name`.
async fn get(cluster: &Cluster, key: &str) -> anyhow::Result<Value> {
    let [kind, namespace, name] = Vec::from_iter(key.split([' ', '/']))[..] else {
        bail!("{key} is not in a namespace");
    };
    let get = ["get", kind, name, "-n", namespace, "-ojson"];
    Ok(serde_json::from_str(&cluster.cli(&get).await?.stdout)?)
}

fn edit(object: &mut Value, finding: &FinalizationChange) -> anyhow::Result<()> {
    let advises = |text| finding.message.contains(text);
    if advises("set `routedBackends: Exempt`") {
        object["spec"]["routedBackends"] = json!("Exempt");
    } else if advises("`maille.dev/retry-methods` to `all`") {
        object["metadata"]["labels"]["maille.dev/retry-methods"] = json!("all");
    } else if advises("each such source's `trustDomains`") {
        let sources = object["spec"]["rules"][0]["from"].as_array_mut();
        for source in sources.context("the rule has sources")? {
            source["trustDomains"] = json!([TRUST_DOMAIN]);
        }
    } else {
        bail!("unexpected advice: {finding:?}");
    }
    Ok(())
}
