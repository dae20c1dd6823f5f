//! Fetches a Gateway's private keys from the controller of the xDS stream, which has sent their
//! certificates and so has them too.

use super::backup::KeyBackup;
use super::keys::{LoadedKey, load_key};
use futures_util::future::BoxFuture;
use proxy_control::controllers::call_with_timeout;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::transport::Channel;
use tracing::debug;
use xds_api::backoff::Backoff;
use xds_api::envoy::config::core::v3::Node;
use xds_api::maille::v1::FetchKeysRequest;
use xds_api::maille::v1::gateway_keys_client::GatewayKeysClient;

/// The backoff range after a request that returned no key. A new certificate waits for the retry.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(50), Duration::from_secs(2));
/// The timeout of one request, which the controller serves from memory.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long requests may fail before the proxy moves to another controller.
const FAILOVER_AFTER: Duration = Duration::from_secs(3);
/// The same for a controller that omits keys: it is about to replace the Gateway, or cannot decrypt
/// them. Longer than the wait of the ACK, so that the NACK names the Secret first.
const OMITTED_FAILOVER_AFTER: Duration = Duration::from_secs(15);
/// The keys in one request. Even with 8192-bit RSA, the response stays below a third of a MiB.
const MAX_KEYS_PER_REQUEST: usize = 64;

type FetchResult = Result<Vec<LoadedKey>, Status>;

/// The client of `maille.v1.GatewayKeys` for one connection.
pub(super) struct KeyFetcher {
    channel: Channel,
    node: Node,
    gateway: String,
    backup: KeyBackup,
    backoff: Backoff,
    /// The delay before the next request.
    delay: Duration,
    failing_since: Option<Instant>,
    in_flight: Option<BoxFuture<'static, FetchResult>>,
}

impl KeyFetcher {
    pub(super) fn new(channel: Channel, node: Node, gateway: String, backup: KeyBackup) -> Self {
        Self {
            channel,
            node,
            gateway,
            backup,
            backoff: BACKOFF,
            delay: Duration::ZERO,
            failing_since: None,
            in_flight: None,
        }
    }

    /// Starts a request for some of the `missing` keys, unless one is in flight.
    pub(super) fn request(&mut self, missing: &BTreeSet<&str>) {
        if missing.is_empty() {
            self.in_flight = None;
            return self.reset();
        }
        if self.in_flight.is_some() {
            return;
        }
        let key_ids = missing.iter().take(MAX_KEYS_PER_REQUEST);
        let request = FetchKeysRequest {
            node: Some(self.node.clone()),
            gateway: self.gateway.clone(),
            key_ids: key_ids.map(|id| (*id).to_owned()).collect(),
        };
        let fetching = fetch(
            self.channel.clone(),
            request,
            self.delay,
            self.backup.clone(),
        );
        self.in_flight = Some(Box::pin(fetching));
    }

    /// Waits for the request in flight, and returns its keys. Returns an error if the proxy should
    /// try another controller. Cancel-safe.
    pub(super) async fn response(&mut self) -> FetchResult {
        let Some(in_flight) = &mut self.in_flight else {
            return std::future::pending().await;
        };
        let result = in_flight.await;
        self.in_flight = None;
        self.delay = self.backoff.next_delay();
        let (status, limit) = match result {
            Ok(keys) if keys.is_empty() => {
                let text = "the controller omits them; see its log, or apply the Secrets again";
                (Status::not_found(text), OMITTED_FAILOVER_AFTER)
            }
            Ok(keys) => {
                self.reset();
                return Ok(keys);
            }
            Err(status) => (status, FAILOVER_AFTER),
        };
        let since = self.failing_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= limit {
            return Err(status);
        }
        debug!(reason = status.message(), "cannot fetch keys; retrying");
        Ok(Vec::new())
    }

    fn reset(&mut self) {
        self.backoff.reset();
        (self.delay, self.failing_since) = (Duration::ZERO, None);
    }
}

async fn fetch(
    channel: Channel,
    request: FetchKeysRequest,
    delay: Duration,
    backup: KeyBackup,
) -> FetchResult {
    if !delay.is_zero() {
        sleep(delay).await;
    }
    let requested = request.key_ids.clone();
    let mut client = GatewayKeysClient::new(channel);
    let response = call_with_timeout(FETCH_TIMEOUT, client.fetch_keys(request)).await?;
    // This thread also serves traffic.
    let loading = tokio::task::spawn_blocking(move || {
        let keys = requested.iter();
        let keys = keys.filter_map(|id| Some((id.as_str(), &response.keys.get(id)?[..])));
        backup.add(keys.clone());
        keys.map(|(id, der)| load_key(id, der)).collect::<Vec<_>>()
    });
    let loaded = loading.await;
    loaded.map_err(|_| Status::internal("cannot parse the private keys"))
}
