//! Scrapes the metrics of controllers and sidecars.

use std::net::SocketAddr;
use std::str::FromStr;

use anyhow::Context;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use maille_tests::client;
use maille_tests::kubernetes::Kubernetes;

use crate::ready::until_ready;
use crate::{CONTROLLERS, SYSTEM};

/// The metrics ports.
const CONTROLLER_PORT: u16 = 4704;
const SIDECAR_PORT: u16 = 4791;

/// Waits until all controllers are ready, and returns their metrics addresses.
pub(crate) async fn controllers(cluster: &Kubernetes) -> anyhow::Result<Vec<SocketAddr>> {
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, SYSTEM);
    let mut addresses = Vec::new();
    for name in CONTROLLERS {
        until_ready(&pods, name).await?;
        addresses.push(address(&pods, name, CONTROLLER_PORT).await?);
    }
    Ok(addresses)
}

async fn address(pods: &Api<Pod>, name: &str, port: u16) -> anyhow::Result<SocketAddr> {
    let status = pods.get(name).await?.status;
    let address = status.and_then(|status| status.pod_ip);
    let address = address.context("a ready pod has an address")?;
    Ok(SocketAddr::new(address.parse()?, port))
}

/// Fetches `/metrics` as text.
pub(crate) async fn scrape(controller: SocketAddr) -> anyhow::Result<String> {
    Ok(client::get(controller, "/metrics").await?.body)
}

/// Parses the value of one controller metric.
pub(crate) fn value_of<T>(metrics: &str, name: &str) -> anyhow::Result<T>
where
    T: FromStr<Err: std::error::Error + Send + Sync + 'static>,
{
    let prefix = format!("maille_controller_{name} ");
    let mut values = metrics
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix));
    let value = values.next();
    let value = value.with_context(|| format!("the controller has no metric {name}"))?;
    Ok(value.parse()?)
}

/// Sidecar counters that indicate failures.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetryCounts {
    /// Requests that were retried.
    pub(crate) retries: u32,
    /// Envoy's xDS streams that the agent has relayed. It grows when a stream is reopened.
    pub(crate) streams: u32,
}

/// Reads these counters from a pod's sidecar.
pub(crate) async fn retry_counts(pods: &Api<Pod>, name: &str) -> anyhow::Result<RetryCounts> {
    let metrics = scrape(address(pods, name, SIDECAR_PORT).await?).await?;
    let sum = |family: &str, label: &str| -> anyhow::Result<u32> {
        let lines = metrics.lines().filter(|line| line.starts_with(family));
        let values = lines.filter(|line| line.contains(label));
        let values = values.filter_map(|line| line.rsplit_once(' '));
        let values = values.map(|(_, value)| value.parse::<u32>());
        Ok(values.sum::<Result<u32, _>>()?)
    };
    Ok(RetryCounts {
        retries: sum("maille_retries_total{", "outcome=\"sent\"")?,
        streams: sum("maille_agent_calls_total{", "")?,
    })
}
