//! How the rest of the proxy asks: what holds now, what a name leads to, and how the control plane is.

use super::subscriptions::{SubscriptionState, Subscriptions};
use crate::snapshot::{
    DestinationResolver, Host, InUse, Resolution, ResolveFuture, RevalidateFuture, Snapshot,
    Upstreams,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long after the last controller was lost another one is waited for with a doubt. Later every request to a service that is
/// down would wait in vain.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How the conversation with the control plane stands.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct XdsStatus {
    /// The controller that serves us. None: there is no stream.
    pub controller: Option<String>,
    /// That it is cut off from the other controllers, in its words: they may know more than we are told.
    pub cut_off: Option<String>,
    /// Why the last stream ended, or the last attempt failed.
    pub last_error: Option<String>,
    /// What we last refused, and why.
    pub last_refusal: Option<String>,
    /// Responses that were taken.
    pub accepted: u64,
    /// Responses that were refused.
    pub refused: u64,
}

/// What is known of a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum XdsLookup<T> {
    /// It exists.
    Found(T),
    /// The control plane says that it does not.
    Missing,
    /// Nobody could say in time.
    Unavailable,
}

/// What is shared between those who ask and the task that talks to the control plane.
#[derive(Debug)]
pub(super) struct XdsShared {
    pub(super) snapshots: watch::Sender<Arc<Snapshot>>,
    pub(super) status: watch::Sender<XdsStatus>,
    pub(super) subscriptions: Subscriptions,
    /// Wakes the task when names have changed.
    pub(super) wakeup: Notify,
    /// Counts responses; wakes those who wait for one.
    pub(super) responses: watch::Sender<u64>,
    /// When the last response came from a controller that is not cut off from the others, in seconds since the epoch.
    pub(super) last_response: AtomicI64,
    upstreams: Upstreams,
}

/// Everything that the control plane tells. Cheap to clone.
#[derive(Debug, Clone)]
pub struct XdsHandle {
    pub(super) shared: Arc<XdsShared>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl XdsHandle {
    pub(super) fn new(publish: watch::Sender<Arc<Snapshot>>) -> Self {
        let snapshots = publish.subscribe();
        let subscriptions = Subscriptions::default();
        // There may never be a stream, as without a certificate.
        subscriptions.set_connected(false);
        let shared = XdsShared {
            snapshots: publish,
            status: watch::Sender::default(),
            subscriptions,
            wakeup: Notify::new(),
            responses: watch::Sender::default(),
            last_response: AtomicI64::default(),
            upstreams: Upstreams::default(),
        };
        Self {
            shared: Arc::new(shared),
            snapshots,
        }
    }

    /// How the conversation stands, as it changes.
    pub fn status(&self) -> watch::Receiver<XdsStatus> {
        self.shared.status.subscribe()
    }

    /// When a controller was heard last that is not cut off from the others, in seconds since the epoch: as old is what is known. 0: not in this life of the process.
    pub fn last_response_at(&self) -> i64 {
        self.shared.last_response.load(Ordering::Relaxed)
    }

    /// How many on-demand names are held.
    pub fn subscription_count(&self) -> usize {
        self.shared.subscriptions.count()
    }

    /// What DNS answers about `<service>.<namespace>`.
    pub async fn host(&self, name: &str, deadline: Instant) -> XdsLookup<Arc<Host>> {
        let name = format!("host/{name}");
        self.lookup(&name, deadline, |snapshot| {
            snapshot.hosts.get(name.as_str()).cloned()
        })
        .await
    }

    /// Looks into the snapshot, asks for the name if it is not there, and waits for the answer.
    async fn lookup<T>(
        &self,
        name: &str,
        deadline: Instant,
        find: impl Fn(&Snapshot) -> Option<T>,
    ) -> XdsLookup<T> {
        // Before the first look, so that no answer can come unseen between look and wait.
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
}
