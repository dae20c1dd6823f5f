//! Fetches the private keys of the client certificates that external clusters name, the headers of
//! span exports, and htpasswd files. They are stored beside the workload's own key, so that a proxy
//! can restart while the controllers are down.

use super::gateway::load_key;
use super::key_file::{EncodedKeys, StoredKeys};
use super::workload::WorkloadInfo;
use bytes::Bytes;
use proxy_control::controllers::{Controllers, call_with_timeout, connect};
use proxy_control::identity::Identity;
use proxy_core::config::KeyStorage;
use proxy_rules::password::Users;
use proxy_rules::snapshot::Snapshot;
use proxy_wire::tls::{ClientKey, ClientKeys};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::debug;
use xds_api::backoff::Backoff;
use xds_api::htpasswd::USERS_ID_PREFIX;
use xds_api::maille::v1::FetchKeysRequest;
use xds_api::maille::v1::gateway_keys_client::GatewayKeysClient;
use xds_api::otlp::{HEADERS_ID_PREFIX, parse_headers};

/// The file in the data directory.
const FILE_NAME: &str = "client-keys";
/// The backoff range after a round that left keys missing.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(50), Duration::from_secs(30));
/// The timeout of one request, which the controller serves from memory.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The task that keeps a workload's [`ClientKeys`] current.
#[derive(Debug)]
pub(crate) struct ClientKeyFetcher {
    /// The controllers to ask.
    pub controllers: Controllers,
    /// The workload that needs the keys.
    pub workload: WorkloadInfo,
    /// Its certificate.
    pub identity: Identity,
    /// Its data directory.
    pub directory: PathBuf,
    /// Whether the keys may be stored there.
    pub storage: KeyStorage,
    /// The receiver of the keys.
    pub keys: ClientKeys,
}

impl ClientKeyFetcher {
    /// Follows the config until the xDS client stops.
    pub(crate) async fn run(self, mut snapshots: watch::Receiver<Arc<Snapshot>>) {
        let mut held = self.file().read();
        if !held.is_empty() {
            self.publish(held.clone()).await;
        }
        let mut backoff = BACKOFF;
        loop {
            let wanted = key_ids(&snapshots.borrow_and_update(), &held);
            let wanted = wanted.unwrap_or_else(|| held.keys().cloned().collect());
            let mut current = held.clone();
            current.retain(|id, _| wanted.contains(id));
            self.fetch_missing(&wanted, &mut current).await;
            if current != held {
                held = current;
                self.publish(held.clone()).await;
                self.store(held.clone()).await;
            }
            if held.len() < wanted.len() {
                let is_changed = |it: &Arc<Snapshot>| key_ids(it, &held).as_ref() != Some(&wanted);
                let changed = async { snapshots.wait_for(is_changed).await.is_ok() };
                if tokio::time::timeout(backoff.next_delay(), changed).await == Ok(false) {
                    return;
                }
            } else if snapshots.changed().await.is_ok() {
                backoff.reset();
            } else {
                return;
            }
        }
    }

    /// Asks one controller after another, because not all may have applied the Secret yet.
    async fn fetch_missing(&self, wanted: &BTreeSet<String>, held: &mut EncodedKeys) {
        let Some(credentials) = self
            .identity
            .current()
            .filter(|_| held.len() < wanted.len())
        else {
            return;
        };
        for controller in self.controllers.shuffled().await {
            let missing = wanted.iter().filter(|id| !held.contains_key(*id));
            let request = FetchKeysRequest {
                node: Some(self.workload.claim(&credentials).to_node()),
                gateway: String::new(),
                key_ids: missing.cloned().collect(),
            };
            if request.key_ids.is_empty() {
                return;
            }
            let Ok(channel) = connect(&controller, credentials.controller_tls()).await else {
                continue;
            };
            let mut client = GatewayKeysClient::new(channel);
            match call_with_timeout(FETCH_TIMEOUT, client.fetch_keys(request)).await {
                Ok(response) => {
                    let keys = response.keys.into_iter();
                    held.extend(keys.filter(|(id, _)| wanted.contains(id)));
                }
                Err(status) => debug!(reason = status.message(), "cannot fetch client keys"),
            }
        }
    }

    /// Parses the keys off the thread that serves traffic, and makes them available.
    async fn publish(&self, keys: EncodedKeys) {
        let parsing = spawn_blocking(move || {
            let parse = |(id, bytes): (String, Bytes)| {
                let key = if id.starts_with(HEADERS_ID_PREFIX) {
                    ClientKey::Headers(parse_headers(&bytes).ok()?)
                } else if id.starts_with(USERS_ID_PREFIX) {
                    ClientKey::Users(Users::parse(&bytes)?.into())
                } else {
                    ClientKey::Private(load_key(&id, &bytes).1?)
                };
                Some((id, key))
            };
            keys.into_iter().filter_map(parse).collect()
        });
        if let Ok(parsed) = parsing.await {
            self.keys.replace(parsed);
        }
    }

    async fn store(&self, keys: EncodedKeys) {
        let file = self.file();
        spawn_blocking(move || file.write(keys)).await.ok();
    }

    fn file(&self) -> StoredKeys {
        StoredKeys {
            path: self.directory.join(FILE_NAME),
            storage: self.storage,
        }
    }
}

/// Returns the IDs of the keys that a snapshot needs, or `None` before the first config.
fn key_ids(snapshot: &Snapshot, held: &EncodedKeys) -> Option<BTreeSet<String>> {
    snapshot.inbound.as_ref()?;
    let clusters = snapshot.clusters.values();
    let own = clusters.filter_map(|cluster| cluster.external.as_ref());
    let served = snapshot
        .gateway
        .iter()
        .flat_map(|it| &it.gateway.egress_services);
    let servers = own.chain(served.map(|service| &service.servers));
    let settings = servers.filter_map(|servers| servers.tls.as_ref());
    let certificates = settings.filter_map(|tls| tls.client_certificate.as_ref());
    let headers = snapshot.tracing().and_then(|it| it.headers_id.clone());
    let users = snapshot.auth_checks().filter_map(|it| it.users_id());
    // After a start, the Gateway is absent or partial for a while, and its files must stay.
    let is_starting = snapshot.gateway.iter().all(|it| it.gateway.is_partial);
    let retained = held.keys().map(String::as_str);
    let retained = retained.filter(|id| is_starting && id.starts_with(USERS_ID_PREFIX));
    Some(
        certificates
            .map(|it| it.key_id.to_string())
            .chain(headers)
            .chain(users.chain(retained).map(str::to_owned))
            .collect(),
    )
}
