//! What the controllers know about the running proxies.

use std::collections::HashMap;

use xds_api::maille::v1::Proxy;

use controller_capabilities::LimitedProxies;
use controller_model::Name;

/// Some xDS streams of all controllers. A prediction needs those that cannot enforce everything.
#[derive(Debug, Default)]
pub struct Proxies {
    /// By `<namespace>/<workload>`. An Envoy and its agent have one each.
    streams: HashMap<String, Vec<Proxy>>,
    pub(crate) limited: LimitedProxies,
}

impl Proxies {
    /// Indexes the streams.
    pub fn new(all: Vec<Proxy>) -> Self {
        let limited = LimitedProxies::new(&all);
        let mut streams = HashMap::<String, Vec<Proxy>>::new();
        for stream in all {
            streams.entry(stream.node.clone()).or_default().push(stream);
        }
        Self { streams, limited }
    }

    fn of(&self, workload: &Name) -> &[Proxy] {
        let streams = self.streams.get(&workload.to_string());
        streams.map_or(&[], Vec::as_slice)
    }

    /// Returns the feature level of a workload's proxy, if it is lower than the mesh's.
    pub(crate) fn older_level(&self, workload: &Name) -> Option<u32> {
        let levels = self.of(workload).iter().map(|it| it.older_level);
        levels.filter(|level| *level > 0).min()
    }

    pub(crate) fn is_connected(&self, workload: &Name) -> bool {
        self.of(workload).iter().any(|it| !it.controller.is_empty())
    }

    /// Says why a workload's proxy may have an older configuration.
    pub fn lag(&self, workload: &Name) -> Option<String> {
        let state = self.of(workload).iter().find_map(|it| {
            if it.controller.is_empty() {
                Some("is not connected to a controller".to_owned())
            } else if !it.last_nack.is_empty() {
                Some(format!("rejects its configuration ({})", it.last_nack))
            } else {
                (it.behind_seconds > 0).then(|| format!("lags by {} s", it.behind_seconds))
            }
        })?;
        Some(format!(
            "the proxy of {workload} {state}, so it may still follow an older configuration"
        ))
    }
}
