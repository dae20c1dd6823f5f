//! The controllers' memory and connections, and the part of them that pods and proxies cause.

use std::path::Path;
use std::time::Duration;

use maille_tests::cluster::Cluster;
use maille_tests::proc_stats;

use crate::testbed::CONTROLLERS;

/// The allocator returns the memory of a controller's start within this time.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Sums over all controllers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// Anonymous resident memory, in units of 1,000 bytes.
    kilobytes: f64,
    /// The connections to the xDS ports.
    connections: usize,
}

impl Usage {
    pub(crate) fn measure(cluster: &Cluster) -> anyhow::Result<Self> {
        let mut sum = Self::default();
        for controller in &cluster.controllers {
            sum.kilobytes += proc_stats::anonymous(controller.pid()?)? as f64 * 1.024;
            sum.connections += proc_stats::connections(controller.address("xds"))?;
        }
        Ok(sum)
    }

    pub(crate) async fn after_start(cluster: &Cluster) -> anyhow::Result<Self> {
        tokio::time::sleep(SETTLE_TIME).await;
        Self::measure(cluster)
    }

    /// Measures controllers without pods and proxies.
    pub(crate) async fn of_empty_mesh(binary: &Path) -> anyhow::Result<Self> {
        let mut cluster = Cluster::prepare(CONTROLLERS, |_| ()).await?;
        (0..CONTROLLERS).try_for_each(|index| cluster.start_binary(index, binary))?;
        cluster.ready().await?;
        Self::after_start(&cluster).await
    }

    /// Prints the growth for each pod. Every controller stores every pod.
    pub(crate) fn print_per_pod(self, empty: Self, pods: u32) {
        println!(
            "  memory for each pod: {:.1} KB (goal: 2.5), above {:.0} MB for an empty mesh",
            (self.kilobytes - empty.kilobytes) / CONTROLLERS as f64 / f64::from(pods),
            empty.kilobytes / CONTROLLERS as f64 / 1e3
        );
    }

    /// Prints the growth for each proxy, which includes the cached resources and the statistics.
    pub(crate) fn print_per_proxy(self, without: Self, proxies: u32) {
        println!(
            "  for each proxy: {:.0} KB (goal: 70) and {:.2} connections (goal: 1)",
            (self.kilobytes - without.kilobytes) / f64::from(proxies),
            self.connections as f64 / f64::from(proxies)
        );
    }
}
