//! By default, an attempt stops connecting early only in favour of another endpoint. Otherwise it
//! waits as an application would. A timeout that the user has set applies to every attempt.

use super::endpoint::EndpointClient;
use crate::balance::EndpointState;
use proxy_rules::snapshot::{Cluster, Endpoint};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The connect timeouts of one endpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectTimeout {
    /// The timeout of each step of connecting.
    pub(super) limit: Duration,
    /// The interval at which a waiting attempt looks for another endpoint.
    failover_after: Option<Duration>,
}

impl ConnectTimeout {
    pub(super) fn new(cluster: &Cluster, endpoint: &Endpoint) -> Self {
        let remote = endpoint.mesh.as_ref().and_then(|mesh| mesh.remote.as_ref());
        let early = cluster
            .connect_timeout
            .max(remote.map_or(Duration::ZERO, |route| route.connect_timeout));
        let is_default = early < cluster.last_connect_timeout
            && remote.is_none_or(|route| route.is_timeout_default);
        Self {
            limit: if is_default {
                cluster.last_connect_timeout
            } else {
                cluster.connect_timeout
            },
            failover_after: is_default.then_some(early),
        }
    }

    /// Completes when an attempt that is still connecting should give way to another endpoint.
    pub(super) async fn failover(self, has_alternative: impl Fn() -> bool) {
        let Some(interval) = self.failover_after else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(interval).await;
            if has_alternative() {
                return;
            }
        }
    }
}

/// The first endpoint that gave way to another. If all others fail quickly, it gets the last
/// attempt.
#[derive(Debug)]
pub(super) enum SlowEndpoint {
    None,
    GaveWay(Arc<EndpointState<EndpointClient>>, Instant),
    Resumed,
}

impl SlowEndpoint {
    pub(super) fn remember(&mut self, endpoint: &Arc<EndpointState<EndpointClient>>) {
        if matches!(self, Self::None) {
            *self = Self::GaveWay(endpoint.clone(), Instant::now());
        }
    }

    /// Returns the endpoint once, unless a later attempt has used up the time.
    pub(super) fn resume(&mut self) -> Option<Arc<EndpointState<EndpointClient>>> {
        match std::mem::replace(self, Self::Resumed) {
            Self::GaveWay(endpoint, at) if at.elapsed() < endpoint.data.timeout.limit => {
                Some(endpoint)
            }
            _ => None,
        }
    }
}
