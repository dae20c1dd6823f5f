//! Asks the leader to fetch an issuer's keys again after a token with an unknown key ID.
//!
//! The proxy does not know the leader, so it sends the request to every controller. The request
//! that had the token does not wait.

use super::workload::WorkloadInfo;
use futures_util::future::join_all;
use proxy_control::controllers::{Controllers, connect};
use proxy_control::identity::{Credentials, Identity};
use proxy_core::config::HostPort;
use proxy_core::util::supervise::Tasks;
use proxy_rules::jwt::KeyRefreshQueue;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;
use xds_api::maille::v1::RefreshKeysRequest;
use xds_api::maille::v1::key_refresh_client::KeyRefreshClient;

/// The range of the time between two refreshes. It doubles while unknown keys keep arriving,
/// because any client can invent them, and each refresh costs the controllers TLS handshakes.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// The limit for one controller, including the handshake.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The attempts to reach the leader. Behind a load balancer, each reaches a random controller.
const MAX_ROUNDS: usize = 4;

/// Starts forwarding the issuers in `queue` to the leader.
pub(crate) fn start_key_refresh(
    controllers: Controllers,
    workload: WorkloadInfo,
    identity: &Identity,
    queue: KeyRefreshQueue,
    tasks: &Tasks,
) {
    let credentials = identity.credentials();
    tasks.spawn_until_stopped(async move {
        let mut interval = MIN_INTERVAL;
        loop {
            let idle_since = Instant::now();
            let issuers = queue.next_batch().await;
            if idle_since.elapsed() > MAX_INTERVAL {
                interval = MIN_INTERVAL;
            }
            let current = credentials.borrow().clone();
            if let Some(current) = current {
                let node = Some(workload.claim(&current).to_node());
                let request = RefreshKeysRequest { node, issuers };
                send_to_leader(&controllers, &current, &request).await;
            }
            sleep(interval).await;
            interval = MAX_INTERVAL.min(interval * 2);
        }
    });
}

async fn send_to_leader(
    controllers: &Controllers,
    credentials: &Credentials,
    request: &RefreshKeysRequest,
) {
    for _ in 0..MAX_ROUNDS {
        let (addresses, mut calls) = (controllers.shuffled().await, Vec::new());
        for controller in &addresses {
            calls.push(timeout(
                REQUEST_TIMEOUT,
                send(controller, credentials, request),
            ));
        }
        let results = join_all(calls).await;
        if results
            .iter()
            .any(|result| matches!(result, Ok(Some(true))))
        {
            return;
        }
    }
    debug!(issuers = ?request.issuers, "cannot reach the leader to refresh JWT keys");
}

/// Returns whether the controller is the leader, or `None` if the request failed.
async fn send(
    controller: &HostPort,
    credentials: &Credentials,
    request: &RefreshKeysRequest,
) -> Option<bool> {
    let channel = connect(controller, credentials.controller_tls())
        .await
        .ok()?;
    let mut client = KeyRefreshClient::new(channel);
    let response = client.refresh_keys(request.clone()).await.ok()?;
    Some(response.into_inner().is_leader)
}
