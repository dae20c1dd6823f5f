//! The handle to the xDS client: the current snapshot, on-demand name resolution and stream status.

use super::stream::XdsConnection;
use super::subscriptions::{SubscriptionState, Subscriptions};
use proxy_rules::snapshot::{
    DestinationResolver, GatewayPorts, Host, INSTANCES_PREFIX, InUse, InboundStatus,
    OpenConnections, Resolution, ResolveFuture, RevalidateFuture, ServiceInstances, Snapshot,
    Upstreams,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long after losing its controller a revalidation waits for another. Beyond that, every
/// request to a service that is down would wait in vain.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The status of the xDS stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct XdsStatus {
    /// The connected controller, or `None` without a stream.
    pub controller: Option<String>,
    /// The controller's notice that it is partitioned from the others, so its config may be stale.
    pub cut_off: Option<String>,
    /// The error of the last stream or connection attempt.
    pub last_error: Option<String>,
    /// The reason for the last NACK.
    pub last_refusal: Option<String>,
    /// The number of accepted responses.
    pub accepted: u64,
    /// The number of rejected responses.
    pub refused: u64,
    /// The missing dependency that keeps the newest version of the Gateway from taking effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway_waits_for: Option<String>,
}

/// The result of an on-demand lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum XdsLookup<T> {
    /// The resource exists.
    Found(T),
    /// The control plane reports that the resource does not exist.
    Missing,
    /// No result was available before the deadline.
    Unavailable,
}

/// The state shared between the handles and the client task.
#[derive(Debug, Default)]
pub(super) struct XdsShared {
    pub(super) snapshots: watch::Sender<Arc<Snapshot>>,
    pub(super) status: watch::Sender<XdsStatus>,
    /// The current connection, which reports follow.
    pub(super) connection: watch::Sender<Option<XdsConnection>>,
    pub(super) inbound_status: watch::Sender<InboundStatus>,
    pub(super) subscriptions: Subscriptions,
    /// Whether to fetch Services before their first use.
    pub(super) preloading: watch::Sender<bool>,
    /// Wakes the client task when the subscriptions change.
    pub(super) wakeup: Notify,
    /// A response counter, which wakes pending lookups.
    pub(super) responses: watch::Sender<u64>,
    /// The time of the last response from a controller that is not partitioned, in Unix seconds.
    pub(super) last_response: AtomicI64,
    upstreams: Upstreams,
    connections: OpenConnections,
    gateway_ports: GatewayPorts,
}

/// A handle to the config from the control plane. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct XdsHandle {
    pub(super) shared: Arc<XdsShared>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl XdsHandle {
    pub(super) fn new(publish: watch::Sender<Arc<Snapshot>>) -> Self {
        let snapshots = publish.subscribe();
        let shared = XdsShared {
            snapshots: publish,
            ..XdsShared::default()
        };
        // A stream may never open, for example without a certificate.
        shared.subscriptions.set_connected(false);
        Self {
            shared: Arc::new(shared),
            snapshots,
        }
    }

    /// Subscribes to the status of the stream.
    pub(crate) fn status(&self) -> watch::Receiver<XdsStatus> {
        self.shared.status.subscribe()
    }

    /// Returns the status of the inbound listener. Set it to request the listener again.
    pub(crate) fn inbound_status(&self) -> watch::Sender<InboundStatus> {
        self.shared.inbound_status.clone()
    }

    /// Returns the Unix time, in seconds, of the last response from a controller that is not
    /// partitioned, which dates the config. Returns 0 if this process has received none.
    pub(crate) fn last_response_at(&self) -> i64 {
        self.shared.last_response.load(Ordering::Relaxed)
    }

    /// Returns the bind status of the Gateway's ports.
    pub(crate) fn gateway_ports(&self) -> &GatewayPorts {
        &self.shared.gateway_ports
    }

    /// Starts fetching the Services that the workload is likely to call.
    pub(crate) fn start_preloading(&self) {
        self.shared.preloading.send_replace(true);
    }

    /// Returns the number of on-demand subscriptions.
    pub(crate) fn subscription_count(&self) -> usize {
        self.shared.subscriptions.count()
    }

    /// Looks up the DNS records of `<service>.<namespace>`.
    pub(crate) async fn host(&self, name: &str, deadline: Instant) -> XdsLookup<Arc<Host>> {
        let name = format!("host/{name}");
        let find = |snapshot: &Snapshot| snapshot.hosts.get(name.as_str()).cloned();
        self.lookup(&name, deadline, find).await
    }

    /// Looks up the real addresses of `<service>.<namespace>`.
    pub(crate) async fn instances(
        &self,
        name: &str,
        deadline: Instant,
    ) -> XdsLookup<Arc<ServiceInstances>> {
        let name = format!("{INSTANCES_PREFIX}{name}");
        let find = |snapshot: &Snapshot| snapshot.instances.get(name.as_str()).cloned();
        self.lookup(&name, deadline, find).await
    }

    /// Finds a name in the snapshot, or else subscribes to it and waits for the response.
    async fn lookup<T>(
        &self,
        name: &str,
        deadline: Instant,
        find: impl Fn(&Snapshot) -> Option<T>,
    ) -> XdsLookup<T> {
        // Subscribe first, so that no response is missed between the check and the wait.
        let mut responses = self.shared.responses.subscribe();
        loop {
            if let Some(found) = find(&self.snapshots.borrow()) {
                self.shared.subscriptions.touch(name);
                return XdsLookup::Found(found);
            }
            match self.shared.subscriptions.subscribe(name) {
                SubscriptionState::New => self.shared.wakeup.notify_one(),
                SubscriptionState::Pending => {}
                SubscriptionState::Missing => return XdsLookup::Missing,
                SubscriptionState::Full => return XdsLookup::Unavailable,
            }
            let changed = tokio::time::timeout_at(deadline, responses.changed()).await;
            if !matches!(changed, Ok(Ok(()))) {
                return XdsLookup::Unavailable;
            }
        }
    }
}

impl DestinationResolver for XdsHandle {
    fn snapshots(&self) -> &watch::Receiver<Arc<Snapshot>> {
        &self.snapshots
    }

    fn resolve<'a>(&'a self, name: &'a str, deadline: Instant) -> ResolveFuture<'a> {
        Box::pin(async move {
            let find = |snapshot: &Snapshot| snapshot.listeners.get(name).cloned();
            match self.lookup(name, deadline, find).await {
                XdsLookup::Found(listener) => Resolution::Found(listener),
                XdsLookup::Missing => Resolution::Missing,
                XdsLookup::Unavailable => Resolution::Unavailable,
            }
        })
    }

    fn hold(&self, name: &str) -> InUse {
        self.shared.subscriptions.hold(name)
    }

    fn is_disconnected(&self) -> bool {
        let lost = self.shared.subscriptions.disconnected_since();
        lost.is_some_and(|lost| lost.elapsed() > FAILOVER_TIMEOUT)
    }

    fn revalidate(&self, name: &str) {
        if self.shared.subscriptions.revalidate(name, Instant::now()) {
            self.shared.wakeup.notify_one();
        }
    }

    fn revalidated<'a>(&'a self, name: &'a str, deadline: Instant) -> RevalidateFuture<'a> {
        let mut responses = self.shared.responses.subscribe();
        Box::pin(async move {
            let lost = self.shared.subscriptions.disconnected_since();
            let deadline = lost.map_or(deadline, |lost| deadline.min(lost + FAILOVER_TIMEOUT));
            while self.shared.subscriptions.is_revalidating(name) {
                let changed = tokio::time::timeout_at(deadline, responses.changed()).await;
                if !matches!(changed, Ok(Ok(()))) {
                    return;
                }
            }
        })
    }

    fn upstreams(&self) -> &Upstreams {
        &self.shared.upstreams
    }

    fn connections(&self) -> &OpenConnections {
        &self.shared.connections
    }
}
