//! Preflight checks of the cluster itself: versions, architectures, clocks, domain and storage.

use std::collections::BTreeSet;

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{Lease, Node, ObjectExt, StorageClass};
use cli_core::kubernetes::{Kubernetes, node};
use cli_core::util::json::ValueExt;
use jiff::Timestamp;
use serde_json::Value;

use super::name;
use crate::commands::check::finding::list_names;
use crate::commands::check::{CheckId, Finding};

/// The first minor version that supports `preStop.sleep`.
const MIN_MINOR: u64 = 30;
/// The chart's default `clusterDomain`.
const DEFAULT_DOMAIN: &str = "cluster.local";
/// Certificates are backdated by five minutes. This warns well before skew makes them invalid.
const MAX_SKEW_SECONDS: i64 = 30;

pub(super) fn server_version(version: &Value) -> Finding {
    let text = |key: &str| version[key].text();
    // Some vendors write `33+`.
    let minor = text("minor").trim_end_matches(|c: char| !c.is_ascii_digit());
    let minor = minor.parse::<u64>().unwrap_or_default();
    Finding::new(
        CheckId::KubernetesVersion,
        text("major") != "1" || minor >= MIN_MINOR,
        text("gitVersion").to_owned(),
        format!(
            "{} is too old: Maille needs 1.{MIN_MINOR} or later, for native sidecar containers and preStop sleep hooks",
            text("gitVersion")
        ),
    )
}

/// Checks the kubelets. They may lag three minor versions behind the API server, which accepts
/// fields that they do not support.
pub(super) fn node_versions(nodes: &[Node]) -> Finding {
    let is_old = |node: &&Node| {
        let version = node::info(node).map(|info| &info.kubelet_version);
        let minor = version.and_then(|version| version.strip_prefix("v1.")?.split('.').next());
        minor.is_some_and(|minor| minor.parse::<u64>().is_ok_and(|minor| minor < MIN_MINOR))
    };
    let old: Vec<String> = nodes.iter().filter(is_old).map(name).collect();
    Finding::from_offenders(
        CheckId::NodeVersions,
        &old,
        "all nodes run a supported version",
        &format!(
            "older than 1.{MIN_MINOR}: pods with sidecars fail to start on these nodes, or drop requests when they terminate; upgrade the nodes"
        ),
    )
    .or_warning()
    .unknown_if(nodes.is_empty().then_some("the cluster has no nodes"))
}

/// Warns about mixed architectures. Whether the images support them all is unknown here.
pub(super) fn architectures(nodes: &[Node]) -> Finding {
    let reported = nodes.iter().filter_map(node::info);
    let distinct: BTreeSet<String> = reported.map(|info| info.architecture.clone()).collect();
    let distinct = Vec::from_iter(distinct);
    let mixed: &[String] = match distinct.as_slice() {
        [_] => &[],
        distinct => distinct,
    };
    Finding::from_offenders(
        CheckId::Architectures,
        mixed,
        "all nodes have the same architecture",
        "the nodes have different architectures, and `make images` builds only for the local one; controllers and pods with sidecars fail on nodes that have no matching image (see docs/guides/install-kubernetes.md)",
    )
    .or_warning()
    .unknown_if(distinct.is_empty().then_some("no node reports an architecture"))
}

/// Compares the clocks of this machine and the nodes with the API server's. Each node renews its
/// lease every ten seconds.
pub(super) fn clocks(leases: &[Lease], server: Option<Timestamp>, local: Timestamp) -> Finding {
    let Some(server) = server else {
        return Finding::unknown(CheckId::ClusterClocks, "the API server reported no time");
    };
    let mut skewed = Vec::new();
    let offset = local.as_second() - server.as_second();
    if offset.abs() > MAX_SKEW_SECONDS {
        skewed.push(format!("this machine ({offset} s)"));
    }
    for lease in leases {
        let renewed = lease.spec.as_ref().and_then(|it| it.renew_time.as_ref());
        // A lease far in the past belongs to a node that is gone, so only check for clocks ahead.
        let ahead = renewed.map_or(0, |time| time.0.as_second() - server.as_second());
        if ahead > MAX_SKEW_SECONDS {
            skewed.push(format!("{} ({ahead} s)", name(lease)));
        }
    }
    Finding::from_offenders(
        CheckId::ClusterClocks,
        &skewed,
        "clocks are in sync",
        "the clock differs from the API server's; certificates require synchronized clocks, so enable time synchronization (NTP)",
    )
    .or_warning()
}

/// Reads the cluster domain from the configuration of a kubelet.
pub(super) async fn domain(kubernetes: &Kubernetes, nodes: &[Node]) -> Outcome<Finding> {
    let Some(node) = nodes.iter().find(|node| node::is_ready(node)) else {
        return Ok(Finding::unknown(CheckId::ClusterDomain, "no node is ready"));
    };
    let settings = format!("/api/v1/nodes/{}/proxy/configz", name(node));
    let settings = kubernetes.get(&settings).await?.unwrap_or_default();
    let domain = settings["kubeletconfig"]["clusterDomain"].as_str();
    Ok(evaluate_domain(domain.unwrap_or_default()))
}

fn evaluate_domain(domain: &str) -> Finding {
    let domain = domain.trim_end_matches('.');
    if domain.is_empty() {
        return Finding::unknown(CheckId::ClusterDomain, "the kubelet reports no domain");
    }
    let finding = Finding::new(
        CheckId::ClusterDomain,
        domain == DEFAULT_DOMAIN,
        format!("the cluster domain is {domain}"),
        format!(
            "the cluster domain is {domain}, so the controllers' names under {DEFAULT_DOMAIN} would not resolve; install with --set clusterDomain={domain}"
        ),
    );
    finding.or_warning()
}

pub(super) fn storage(classes: &[StorageClass]) -> Finding {
    let is_default = |class: &&StorageClass| {
        class.annotation("storageclass.kubernetes.io/is-default-class") == Some("true")
    };
    let default = classes.iter().find(is_default).map(name);
    let available = match classes {
        [] => String::new(),
        classes => format!(
            " (available: {})",
            list_names(&classes.iter().map(name).collect::<Vec<_>>())
        ),
    };
    Finding::new(
        CheckId::Storage,
        default.is_some(),
        format!("volumes use the default storage class {}", default.unwrap_or_default()),
        format!("there is no default storage class; install with --set storage.class=NAME{available}, or, for evaluation only, with --set storage.memory=true"),
    )
    .or_warning()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cli_charts::Chart;
    use serde_json::json;

    use super::*;
    use crate::commands::check::preflight::tests::check;
    use crate::commands::check::testing::typed;

    #[test]
    fn vendor_version_formats_are_parsed() {
        let version = |minor: &str| json!({"major": "1", "minor": minor, "gitVersion": "v1.x"});
        check(&server_version(&version("36")), true, "v1.x");
        check(&server_version(&version("30+")), true, "v1.x");
        check(&server_version(&version("29")), false, "needs 1.30");
    }

    #[test]
    fn outdated_nodes_are_reported() {
        let node = |version: &str| {
            typed(
                &json!({"metadata": {"name": "a"}, "status": {"nodeInfo": {"kubeletVersion": version}}}),
            )
        };
        let new = [node("v1.30.4+k3s1"), node("v1.36.3-gke.1200"), node("")];
        check(&node_versions(&new), true, "supported version");
        let old = [node("v1.29.15-eks-1"), node("v1.36.3")];
        check(&node_versions(&old), false, "a: older than 1.30");
    }

    #[test]
    fn mixed_architectures_are_reported() {
        let node =
            |name: &str| typed::<Node>(&json!({"status": {"nodeInfo": {"architecture": name}}}));
        let (one, other) = (node("arm64"), node("amd64"));
        check(&architectures(&[one.clone(), one.clone()]), true, "same");
        check(&architectures(&[one, other]), false, "amd64, arm64: ");
    }

    #[test]
    fn clock_skew_is_reported() {
        let time = |second: i64| Timestamp::from_second(1_800_000_000 + second).unwrap();
        let lease = |second: i64| {
            typed(
                &json!({"metadata": {"name": "node-1"}, "spec": {"renewTime": time(second).to_string()}}),
            )
        };
        check(
            &clocks(&[lease(-8)], Some(time(0)), time(1)),
            true,
            "in sync",
        );
        check(
            &clocks(&[lease(-9999)], Some(time(0)), time(0)),
            true,
            "in sync",
        );
        check(
            &clocks(&[lease(60)], Some(time(0)), time(0)),
            false,
            "node-1 (60 s)",
        );
        check(
            &clocks(&[], Some(time(0)), time(-90)),
            false,
            "this machine (-90 s)",
        );
    }

    #[test]
    fn a_non_default_cluster_domain_is_reported_with_its_value() {
        let chart = Chart::control_plane().values("values.yaml").unwrap();
        assert_eq!(chart["clusterDomain"], DEFAULT_DOMAIN);
        check(&evaluate_domain("cluster.local."), true, "cluster.local");
        let other = evaluate_domain("k8s.example.com");
        check(&other, false, "--set clusterDomain=k8s.example.com");
        assert!(!evaluate_domain("").passed());
    }

    #[test]
    fn the_storage_check_lists_the_available_classes() {
        let class = |default: &str| {
            typed(
                &json!({"metadata": {"name": "fast", "annotations": {"storageclass.kubernetes.io/is-default-class": default}}}),
            )
        };
        check(&storage(&[class("true")]), true, "fast");
        check(&storage(&[class("false")]), false, "available: fast");
        check(&storage(&[]), false, "storage.memory=true");
    }
}
