//! Leases the shares of mesh-wide rate limits. Requests never wait for this task: if it fails, the
//! buckets keep their last shares.

use super::stream::XdsStreamError;
use crate::control_plane::call_with_timeout;
use crate::limiter::{PolicyLimiter, RateLimiter};
use crate::metrics::Metrics;
use crate::snapshot::{RateLimitPolicy, Snapshot};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Channel;
use tracing::debug;
use xds_api::envoy::config::core::v3::Node;
use xds_api::maille::v1::ShareRequest;
use xds_api::maille::v1::rate_limit_shares_client::RateLimitSharesClient;

/// The interval between requests. Shares settle two or three requests after the load changes.
const LEASE_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one request, after which its demands are outdated.
const LEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to stay with a controller that grants nothing, because it may be partitioned from the
/// leader. An election and the new leader's warm-up take about three seconds.
const FAILOVER_AFTER: Duration = Duration::from_secs(10);

/// The client of `maille.v1.RateLimitShares`, which outlives the connections.
pub(super) struct ShareClient {
    pub(super) limiter: RateLimiter,
    pub(super) metrics: Metrics,
    pub(super) snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl ShareClient {
    /// Leases shares until the controller has granted none for too long. Sends nothing while the
    /// workload has no mesh-wide policy.
    pub(super) async fn run(&mut self, channel: Channel, node: Node) -> XdsStreamError {
        let mut client = RateLimitSharesClient::new(channel);
        let mut granted_at = Instant::now();
        loop {
            let policies = self.sync_policies();
            if policies.is_empty() {
                if self.snapshots.changed().await.is_err() {
                    // The process is exiting, and the final report needs the connection.
                    std::future::pending::<()>().await;
                }
                granted_at = Instant::now();
                continue;
            }
            for policy in &policies {
                match lease(&mut client, &node, policy).await {
                    Ok(()) => granted_at = Instant::now(),
                    Err(status) if granted_at.elapsed() > FAILOVER_AFTER => {
                        return XdsStreamError::Status(status);
                    }
                    Err(status) => debug!(reason = status.message(), "keeping the last shares"),
                }
            }
            sleep(LEASE_INTERVAL).await;
        }
    }

    /// Frees the buckets of removed policies, and returns the mesh-wide policies.
    fn sync_policies(&mut self) -> Vec<PolicyLimiter> {
        let snapshot = self.snapshots.borrow_and_update().clone();
        let mut policies: Vec<Arc<RateLimitPolicy>> = Vec::new();
        if let Some(inbound) = &snapshot.inbound {
            policies.extend_from_slice(&inbound.rate_limits);
        }
        if let Some(gateway) = &snapshot.gateway {
            policies.extend(gateway.rate_limits().cloned());
            policies.sort_by(|left, right| left.name.cmp(&right.name));
            policies.dedup_by(|left, right| left.name == right.name && left.limits == right.limits);
        }
        self.limiter.retain(&policies);
        let mesh_wide = policies.iter().filter(|policy| policy.replicas.is_some());
        mesh_wide
            .map(|policy| self.limiter.policy(policy, &self.metrics))
            .collect()
    }
}

async fn lease(
    client: &mut RateLimitSharesClient<Channel>,
    node: &Node,
    limiter: &PolicyLimiter,
) -> Result<(), Status> {
    let demands = limiter.demands(Instant::now());
    let request = ShareRequest {
        node: Some(node.clone()),
        policy: limiter.policy.name.to_string(),
        demands: demands.clone(),
    };
    let response = call_with_timeout(LEASE_TIMEOUT, client.lease_shares(request)).await?;
    limiter.set_shares(&demands, &response.shares);
    Ok(())
}
