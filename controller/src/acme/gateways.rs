//! Checks that all proxies of a Gateway can answer a challenge. The server may reach any of them,
//! and each failed validation counts against its rate limits.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use xds_api::maille::v1::Proxy;

use super::error::AttemptError;
use crate::fleet::ClientsBackend;

/// The interval between two queries of all controllers, however many orders wait.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Covers a proxy's reconnection after its controller has died.
const ACK_TIMEOUT: Duration = Duration::from_secs(15);

/// A recent list of the proxies of all controllers.
#[derive(Debug)]
pub(super) struct GatewayProxies {
    clients: Arc<dyn ClientsBackend>,
    cached: Mutex<Option<(Instant, Vec<Proxy>)>>,
}

impl GatewayProxies {
    pub(super) fn new(clients: Arc<dyn ClientsBackend>) -> Self {
        Self {
            clients,
            cached: Mutex::default(),
        }
    }

    /// Fails unless a proxy with a Gateway's identity is connected.
    pub(super) async fn check(&self, identity: &str) -> Result<(), AttemptError> {
        self.check_at(identity, None).await
    }

    /// Waits until the proxies have also ACKed a mesh index.
    pub(super) async fn await_ack(&self, identity: &str, index: u64) -> Result<(), AttemptError> {
        let deadline = Instant::now() + ACK_TIMEOUT;
        loop {
            let result = self.check_at(identity, Some(index)).await;
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_at(&self, identity: &str, index: Option<u64>) -> Result<(), AttemptError> {
        let mut cached = self.cached.lock().await;
        cached.take_if(|(since, _)| since.elapsed() >= POLL_INTERVAL);
        if cached.is_none() {
            let listed = self.clients.proxies().await;
            let listed = listed.map_err(|status| AttemptError::internal(status.message()))?;
            *cached = Some((Instant::now(), listed.proxies));
        }
        let proxies = cached.iter().flat_map(|(_, proxies)| proxies);
        // A certificate may have any name of the trust domain.
        let is_own = |proxy: &&Proxy| path(&proxy.spiffe_id).eq(path(identity));
        let own: Vec<&Proxy> = proxies.filter(is_own).collect();
        blocker(&own, index).map_or(Ok(()), |text| Err(AttemptError::Waiting(text)))
    }
}

/// Returns the segments of a SPIFFE ID's path.
fn path(identity: &str) -> impl Iterator<Item = &str> {
    identity.split('/').skip(3)
}

/// Returns why the server must not validate a challenge yet. A registered proxy without a stream
/// has no controller, and counts as lagging.
fn blocker(proxies: &[&Proxy], index: Option<u64>) -> Option<String> {
    if proxies.iter().all(|it| it.controller.is_empty()) {
        let text = "no proxy of the Gateway is connected; start `maille-proxy gateway`";
        return Some(text.to_owned());
    }
    let index = index?;
    let node = &proxies.iter().find(|it| !it.has_acked(index))?.node;
    Some(format!(
        "the proxy {node} has not accepted the challenge; see `maille proxies`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_proxy_must_have_the_challenge() {
        let proxy = |node: &str, controller: &str, clean_through: u64| Proxy {
            node: node.to_owned(),
            controller: controller.to_owned(),
            clean_through,
            ..Proxy::default()
        };
        let check = |proxies: &[&Proxy], index: Option<u64>, expected: &str| {
            let found = blocker(proxies, index).unwrap_or_default();
            assert_eq!(found.is_empty(), expected.is_empty(), "{found}");
            assert!(found.contains(expected), "{found}");
        };
        let ready = proxy("ready", "c1", 9);
        let lagging = proxy("lagging", "c1", 8);
        let absent = proxy("absent", "", 0);
        check(&[&ready], Some(9), "");
        check(&[&ready, &lagging, &absent], None, "");
        check(&[], None, "no proxy");
        check(&[&absent], None, "no proxy");
        check(&[&ready, &lagging], Some(9), "lagging has not accepted");
        check(&[&ready, &absent], Some(9), "absent has not accepted");
    }
}
