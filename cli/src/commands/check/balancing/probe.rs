//! Finds socket load balancing by its effect: a proxy dials a Service's cluster IP, and reports the
//! destination that it would see for that connection.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{ObjectExt, Pod, Service};
use cli_core::kubernetes::pod::{is_active, is_injected, is_ready, node_name};
use cli_core::kubernetes::{Kubernetes, service};
use cli_core::util::http_client::exchange_over;
use futures_util::future::join_all;
use http::Method;
use xds_api::ports::PROXY_ADMIN;

use crate::commands::check::{CheckId, Finding};
use crate::commands::install::GATEWAY_LABEL;

const ID: CheckId = CheckId::SocketBalancing;
/// Each node costs one port forwarding through the API server, and all run at once.
const MAX_NODES: usize = 32;
/// Limits the wait for a node that is down while its pods still look ready.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns `None` if no meshed pod is ready.
pub(super) async fn finding(
    kubernetes: &Kubernetes,
    control_plane: &str,
    only: Option<&str>,
) -> Outcome<Option<Finding>> {
    let pods = one_for_each_node(kubernetes.list_in(only).await?);
    if pods.is_empty() {
        return Ok(None);
    }
    let service = format!("/api/v1/namespaces/{control_plane}/services/maille-webhook");
    let Some(dialled) = kubernetes
        .get_as::<Service>(&service)
        .await?
        .as_ref()
        .and_then(cluster_address)
    else {
        return Ok(Some(Finding::unknown(
            ID,
            "the Service maille-webhook has no cluster IP",
        )));
    };
    let probes = pods.iter().take(MAX_NODES).map(async |pod| {
        let result = tokio::time::timeout(TIMEOUT, observe(kubernetes, pod, dialled)).await;
        result.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")))
    });
    Ok(Some(evaluate(dialled, &pods, &join_all(probes).await)))
}

/// Selects each node's newest meshed pod, which is the least likely to have an outdated proxy.
fn one_for_each_node(mut pods: Vec<Pod>) -> Vec<Pod> {
    pods.retain(|pod| is_injected(pod) && is_active(pod) && is_ready(pod));
    // A gateway redirects nothing, so its network tracks no connections.
    pods.retain(|pod| pod.label(GATEWAY_LABEL).is_none());
    pods.sort_by_key(|pod| Reverse(pod.metadata.creation_timestamp.clone()));
    let mut nodes = BTreeSet::new();
    pods.retain(|pod| nodes.insert(node_name(pod).map(str::to_owned)));
    pods
}

fn cluster_address(service: &Service) -> Option<SocketAddr> {
    let address = service::cluster_ip(service)?.parse().ok()?;
    let port = u16::try_from(service::ports(service).next()?.port).ok()?;
    Some(SocketAddr::new(address, port))
}

async fn observe(
    kubernetes: &Kubernetes,
    pod: &Pod,
    dialled: SocketAddr,
) -> Result<SocketAddr, String> {
    let port = kubernetes.port(pod.namespace(), pod.name(), PROXY_ADMIN);
    let stream = port.connect().await.map_err(|error| error.to_string())?;
    let request = exchange_over(
        stream,
        "localhost",
        Method::POST,
        "/destination",
        dialled.to_string(),
    );
    let (status, text) = request.await.map_err(|error| error.to_string())?;
    let text = text.trim();
    text.parse().map_err(|_| format!("{status}: {text:?}"))
}

fn evaluate(dialled: SocketAddr, pods: &[Pod], results: &[Result<SocketAddr, String>]) -> Finding {
    let (mut offenders, mut gap) = (Vec::new(), None);
    for (pod, result) in pods.iter().zip(results) {
        let node = node_name(pod).unwrap_or_default();
        let pod = pod.qualified_name();
        match result {
            Ok(seen) if *seen == dialled => {}
            Ok(seen) => offenders.push(format!("{node} ({pod} sees {seen} for {dialled})")),
            Err(reason) => gap = Some(format!("cannot probe from {pod}: {reason}")),
        }
    }
    Finding::from_offenders(
        ID,
        &offenders,
        &format!("proxies see the addresses of Services; probed {} of {} nodes with meshed pods", results.len(), pods.len()),
        "socket load balancing replaces a Service's address with a pod's, so routes and policies for Services have no effect, and Envoy sidecars send plaintext; turn it off for pods in the network plugin (see docs/reference/platforms.md)",
    )
    .unknown_if(gap.as_deref())
}

#[cfg(test)]
mod tests {
    use cli_core::kubernetes::pod::INJECTED_ANNOTATION;
    use serde_json::json;

    use super::*;
    use crate::commands::check::Verdict;
    use crate::commands::check::testing::typed_list;

    #[test]
    fn the_newest_ready_pod_of_each_node_is_probed() {
        let pod = |node: &str, year: &str, ready: &str| {
            json!({
                "metadata": {"creationTimestamp": format!("{year}-01-01T00:00:00Z"), "annotations": {INJECTED_ANNOTATION: "native"}},
                "spec": {"nodeName": node},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let expected = [pod("a", "2023", "True"), pod("b", "2022", "True")];
        let mut gateway = pod("a", "2025", "True");
        gateway["metadata"]["labels"] = json!({GATEWAY_LABEL: "edge"});
        let others = [gateway, pod("a", "2021", "True"), pod("b", "2024", "False")];
        assert_eq!(
            one_for_each_node(typed_list(&[&others[..], &expected[..]].concat())),
            typed_list::<Pod>(&expected)
        );
    }

    #[test]
    fn a_failed_probe_neither_passes_nor_hides_another_nodes_fault() {
        let [service, pod] = [96, 244].map(|it: u8| SocketAddr::from(([10, it, 0, 1], 443)));
        let check = |results: [Result<SocketAddr, String>; 2], expected: Verdict| {
            assert_eq!(
                evaluate(service, &[Pod::default(), Pod::default()], &results).verdict,
                expected
            );
        };
        check([Ok(service), Ok(service)], Verdict::Ok);
        check([Ok(service), Err(String::new())], Verdict::Unknown);
        check([Err(String::new()), Ok(pod)], Verdict::Failed);
    }
}
