//! `maille proxies`: lists the proxies of all controllers, with their lag and last NACK.

mod agents;
mod config;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint, format_time, or_dash};
use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use crate::args::operate::Proxies;
use crate::convergence::warn_unreachable;

pub(super) use agents::{merge_previews, merge_streams};

/// A controller considers itself partitioned after this long without contact with its peers.
const PARTITION_MILLIS: u64 = 30_000;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ProxyView {
    node: String,
    kind: String,
    version: String,
    spiffe_id: String,
    controller: String,
    clean_through: u64,
    behind_seconds: u64,
    last_nack: String,
    certificate_not_after: String,
    resources: u64,
    resource_bytes: u64,
    connected_at: String,
    older_level: u32,
    /// Whether the node daemon runs the proxy.
    is_node_proxy: bool,
}

pub(super) async fn run(args: &Proxies, cluster: &Cluster, printer: Printer) -> Outcome {
    if let Some(node) = &args.config {
        return config::run(node, cluster, printer).await;
    }
    let response = cluster.proxies().await?;
    warn_unreachable(&response.silent_controllers);
    if let Some(warning) = response.state.as_ref().and_then(partition_warning) {
        eprint(&warning);
    }
    let proxies = merge_streams(response.proxies).into_iter();
    let mut proxies = proxies.map(to_view).collect::<Vec<_>>();
    if let Some(namespace) = &args.namespace {
        proxies.retain(|proxy| proxy.node.split('/').next() == Some(namespace));
        if proxies.is_empty() {
            eprint(&format!(
                "no proxies found in {namespace}; omit -n to list all namespaces"
            ));
        }
    }
    printer.result(&proxies, || table(&proxies))
}

/// Returns a warning if the responding controller may be stale itself, which would hide lag.
fn partition_warning(state: &api::ReadState) -> Option<String> {
    (state.age_millis >= PARTITION_MILLIS).then(|| {
        format!(
            "{} has been partitioned from the other controllers for {} s: it still serves its proxies, but its configuration and theirs may be stale; run `maille check` for advice",
            state.controller,
            state.age_millis / 1_000
        )
    })
}

fn to_view(proxy: api::Proxy) -> ProxyView {
    ProxyView {
        node: proxy.node,
        kind: proxy.kind,
        version: proxy.version,
        spiffe_id: proxy.spiffe_id,
        controller: proxy.controller,
        clean_through: proxy.clean_through,
        behind_seconds: proxy.behind_seconds,
        last_nack: proxy.last_nack,
        certificate_not_after: format_time(proxy.certificate_not_after),
        resources: proxy.resources,
        resource_bytes: proxy.resource_bytes,
        connected_at: format_time(proxy.connected_at),
        older_level: proxy.older_level,
        is_node_proxy: proxy.is_node_proxy,
    }
}

fn table(proxies: &[ProxyView]) -> Rows {
    let columns = [
        "workload",
        "identity",
        "controller",
        "acked index",
        "lag",
        "last rejection",
    ];
    let mut rows = Rows::new(columns).wide([
        "kind",
        "version",
        "certificate expires",
        "resources",
        "bytes",
        "connected",
        "outdated feature level",
        "runs in",
    ]);
    for proxy in proxies {
        rows.push([
            proxy.node.clone(),
            proxy.spiffe_id.clone(),
            or_dash(&proxy.controller),
            proxy.clean_through.to_string(),
            format!("{}s", proxy.behind_seconds),
            or_dash(&proxy.last_nack),
            proxy.kind.clone(),
            proxy.version.clone(),
            proxy.certificate_not_after.clone(),
            proxy.resources.to_string(),
            proxy.resource_bytes.to_string(),
            proxy.connected_at.clone(),
            match proxy.older_level {
                0 => or_dash(""),
                level => level.to_string(),
            },
            if proxy.is_node_proxy {
                "node daemon"
            } else {
                "workload"
            }
            .to_owned(),
        ]);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_partitioned_controller_causes_a_warning() {
        let warning_at = |age_millis| {
            partition_warning(&api::ReadState {
                age_millis,
                controller: "c3".into(),
                ..Default::default()
            })
        };
        assert_eq!(warning_at(250), None);
        let text = warning_at(95_400).unwrap_or_default();
        assert!(text.starts_with("c3 has been partitioned"), "{text}");
        assert!(text.contains("for 95 s"), "{text}");
    }
}
