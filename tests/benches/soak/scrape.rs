//! A controller's metrics at one moment.

use std::net::SocketAddr;

use anyhow::Context;
use maille_tests::client;

#[derive(Clone)]
pub(crate) struct Scrape(String);

impl Scrape {
    pub(crate) async fn fetch(health: SocketAddr) -> anyhow::Result<Self> {
        Ok(Self(client::get(health, "/metrics").await?.body))
    }

    /// Returns the value of a metric without labels, such as `heap_bytes`.
    pub(crate) fn get(&self, name: &str) -> anyhow::Result<u64> {
        let prefix = format!("maille_controller_{name} ");
        let value = self.0.lines().find_map(|line| line.strip_prefix(&prefix));
        let value = value.with_context(|| format!("the metric {name} is missing"))?;
        Ok(value.parse()?)
    }
}
