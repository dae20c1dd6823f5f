//! Fake xDS clients of the native dialect. They record every update, and NACK what the test
//! specifies.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use rustls::ClientConfig;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use xds_api::node::{NATIVE_AGENT, NodeInfo};
use xds_api::testing::FakeClient;
use xds_api::type_url::TypeUrl;

use crate::cluster::Cluster;
use crate::identity;

const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);
/// How long a stream may take to open before another controller is tried.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The service account of all clients.
const ACCOUNT: &str = "fleet";

/// One received or removed resource.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceUpdate {
    pub kind: TypeUrl,
    pub name: String,
    /// The encoded resource, or `None` if it was removed.
    pub body: Option<Vec<u8>>,
}

type UpdateLog = Arc<Mutex<Vec<ResourceUpdate>>>;

/// Clients named `<namespace>/fleet-<number>`. Dropping this closes their streams.
#[derive(Debug)]
pub struct Fleet {
    namespace: String,
    updates: Vec<UpdateLog>,
    switches: Vec<Arc<Notify>>,
    tasks: JoinSet<()>,
}

impl Fleet {
    /// Starts `count` clients, round-robin over the controllers, each subscribed to one listener
    /// and its dependencies. They NACK every resource whose bytes contain `reject_text`.
    ///
    /// # Errors
    /// Fails if a stream cannot be opened, or does not deliver the listener.
    pub async fn start(
        cluster: &Cluster,
        namespace: &str,
        count: usize,
        listener: &'static str,
        reject_text: &'static str,
    ) -> anyhow::Result<Fleet> {
        let indexes = (0..count).map(|number| number % cluster.controllers.len());
        Fleet::start_at(cluster, namespace, indexes, listener, reject_text).await
    }

    /// Starts one client at each of these controller indexes. Fails as [`Fleet::start`].
    pub async fn start_at(
        cluster: &Cluster,
        namespace: &str,
        indexes: impl IntoIterator<Item = usize>,
        listener: &'static str,
        reject_text: &'static str,
    ) -> anyhow::Result<Fleet> {
        Fleet::start_with_level(u32::MAX, cluster, namespace, indexes, listener, reject_text).await
    }

    /// Starts clients that support feature levels up to `level`. Fails as [`Fleet::start`].
    pub async fn start_with_level(
        level: u32,
        cluster: &Cluster,
        namespace: &str,
        indexes: impl IntoIterator<Item = usize>,
        listener: &'static str,
        reject_text: &'static str,
    ) -> anyhow::Result<Fleet> {
        let caller = identity::obtain(cluster, namespace, ACCOUNT).await?;
        let mut fleet = Fleet {
            namespace: namespace.to_owned(),
            updates: Vec::new(),
            switches: Vec::new(),
            tasks: JoinSet::new(),
        };
        for (number, index) in indexes.into_iter().enumerate() {
            let controllers = cluster.controllers.iter();
            let mut dialer = Dialer {
                tls: caller.tls(b"h2")?,
                controllers: controllers.map(|one| one.address("xds")).collect(),
                switch: Arc::default(),
            };
            dialer.controllers.rotate_left(index);
            let channel = identity::channel(Arc::clone(&dialer.tls), dialer.controllers[0]).await?;
            let claim = NodeInfo {
                namespace: namespace.to_owned(),
                workload: format!("{ACCOUNT}-{number}"),
                service_account: ACCOUNT.to_owned(),
                agent: NATIVE_AGENT.to_owned(),
                level: Some(level),
                ..NodeInfo::default()
            };
            let mut client = FakeClient::new(claim.to_node());
            client.subscribe(TypeUrl::Listener, &[listener]).await?;
            for kind in [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route] {
                client.subscribe_all(kind).await?;
            }
            client.reconnect(channel).await?;
            let first =
                client.ack_until(|state| !state.resource_versions(TypeUrl::Route).is_empty());
            first.await.context("the first responses")?;
            let updates = UpdateLog::default();
            fleet.updates.push(Arc::clone(&updates));
            fleet.switches.push(Arc::clone(&dialer.switch));
            fleet
                .tasks
                .spawn(serve(client, dialer, updates, reject_text));
        }
        Ok(fleet)
    }

    /// Returns a client's node ID.
    pub fn node(&self, number: usize) -> String {
        format!("{}/{ACCOUNT}-{number}", self.namespace)
    }

    /// Returns the updates that a client received since the last call, including NACKed ones.
    pub fn take_updates(&self, number: usize) -> Vec<ResourceUpdate> {
        let mut updates = self.updates[number]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut updates)
    }

    /// Makes a client switch to the next controller immediately.
    pub fn switch(&self, number: usize) {
        self.switches[number].notify_one();
    }

    /// Returns the number of clients.
    pub fn count(&self) -> usize {
        self.updates.len()
    }
}

/// A client's connection settings and controller rotation.
#[derive(Debug)]
struct Dialer {
    tls: Arc<ClientConfig>,
    controllers: Vec<SocketAddr>,
    switch: Arc<Notify>,
}

impl Dialer {
    /// Opens a stream at the next responsive controller, declaring the client's current versions.
    async fn reconnect(&mut self, client: &mut FakeClient) {
        loop {
            self.controllers.rotate_left(1);
            let opened = async {
                let channel = identity::channel(Arc::clone(&self.tls), self.controllers[0]).await?;
                Ok::<_, anyhow::Error>(client.reconnect(channel).await?)
            };
            // A paused controller accepts connections but never responds.
            if let Ok(Ok(())) = tokio::time::timeout(OPEN_TIMEOUT, opened).await {
                return;
            }
            tokio::time::sleep(RECONNECT_BACKOFF).await;
        }
    }
}

/// ACKs or NACKs responses forever, and moves to the next controller when a stream closes.
async fn serve(
    mut client: FakeClient,
    mut dialer: Dialer,
    updates: UpdateLog,
    reject_text: &'static str,
) {
    loop {
        let received = tokio::select! {
            received = client.receive() => received,
            () = dialer.switch.notified() => {
                dialer.reconnect(&mut client).await;
                continue;
            }
        };
        let received = match received {
            Ok(received) => received,
            Err(status) if status.code() == tonic::Code::DeadlineExceeded => continue,
            Err(_) => {
                dialer.reconnect(&mut client).await;
                continue;
            }
        };
        let changed = received.resources.iter().map(|one| ResourceUpdate {
            kind: received.kind,
            name: one.name.to_string(),
            body: Some(one.body.to_vec()),
        });
        let removed = received.removed.iter().map(|name| ResourceUpdate {
            kind: received.kind,
            name: name.to_string(),
            body: None,
        });
        let batch: Vec<ResourceUpdate> = changed.chain(removed).collect();
        let should_nack = batch.iter().any(|one| one.contains(reject_text));
        updates
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(batch);
        let result = if should_nack {
            client.reject(received, "rejected by the test client").await
        } else {
            client.accept(received).await.map(drop)
        };
        if result.is_err() {
            dialer.reconnect(&mut client).await;
        }
    }
}

impl ResourceUpdate {
    /// Returns whether the resource's bytes contain `text`.
    pub fn contains(&self, text: &str) -> bool {
        let body = self.body.as_deref().unwrap_or_default();
        !text.is_empty() && body.windows(text.len()).any(|one| one == text.as_bytes())
    }
}
