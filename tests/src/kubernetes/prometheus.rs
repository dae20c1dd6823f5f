//! Prometheus, as a component of the cluster.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::Kubernetes;
use super::control::to_flags;
use crate::clients::client;

/// The address of Prometheus in the node's network.
pub const PROMETHEUS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9090));

impl Kubernetes {
    /// Starts Prometheus, which scrapes these targets every second. They are static, because
    /// Debian's build has no Kubernetes service discovery. Fails unless all are scraped in time.
    pub async fn start_prometheus(&mut self, targets: &[SocketAddr]) -> anyhow::Result<()> {
        let config = json!({
            "global": {"scrape_interval": "1s"},
            "scrape_configs": [{"job_name": "maille", "static_configs": [{"targets": targets}]}],
        });
        let config_file = self.directory().join("prometheus.yaml");
        std::fs::write(&config_file, format!("{config:#}\n"))?;
        let data = self.directory().join("prometheus");
        let flags = to_flags(&[
            ("config.file", &config_file.to_string_lossy()),
            ("storage.tsdb.path", &data.to_string_lossy()),
            ("web.listen-address", &PROMETHEUS.to_string()),
        ]);
        self.spawn_component("prometheus", Path::new("prometheus"), &flags)?;
        self.ready("Prometheus scrapes every target", async |cluster| {
            let up = cluster.query_prometheus("sum(up)").await?;
            ensure!(up == Some(targets.len() as f64), "{up:?} are up");
            Ok(())
        })
        .await
    }

    /// Runs an instant query, and returns its value, or `None` if the result is empty or NaN. Fails
    /// if the query is invalid or returns several series.
    pub async fn query_prometheus(&self, query: &str) -> anyhow::Result<Option<f64>> {
        let escaped: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let response = client::get(PROMETHEUS, &format!("/api/v1/query?query={escaped}")).await?;
        ensure!(response.status == 200, "{query}: {}", response.body);
        let body: Value = serde_json::from_str(&response.body)?;
        let series = body["data"]["result"].as_array().context("no result")?;
        ensure!(series.len() <= 1, "{query} has several series: {body}");
        let value = series.first().and_then(|only| only["value"][1].as_str());
        let value = value.map(str::parse::<f64>).transpose()?;
        Ok(value.filter(|value| !value.is_nan()))
    }
}
