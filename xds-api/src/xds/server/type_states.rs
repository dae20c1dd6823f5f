//! The subscriptions of one stream, for all resource types.

use super::subscription::Subscription;
use crate::xds::type_url::TypeUrl;

/// A client's sync progress for one resource type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Everything is sent, and ACKed or NACKed.
    Settled,
    /// Everything is sent, and the last response is in flight.
    Sent,
    /// Something is still to be sent.
    Due,
}

/// The hot fields of a subscription, stored contiguously for cache locality. With ten thousand
/// streams the full state is not in the CPU cache, and for most types a change reads only these.
#[derive(Debug, Clone, Copy)]
pub(super) struct TypeSummary {
    /// Whether the client has sent a request of this type.
    pub(super) opened: bool,
    pub(super) progress: Progress,
    pub(super) can_send: bool,
    /// Whether the client rejects a resource that it holds.
    pub(super) has_rejected: bool,
    /// The number of resources that the client holds.
    pub(super) held: usize,
}

impl TypeSummary {
    fn new(subscription: &Subscription) -> Self {
        let progress = match subscription.in_flight {
            _ if subscription.is_idle() => Progress::Settled,
            Some(_) if subscription.is_drained() => Progress::Sent,
            _ => Progress::Due,
        };
        Self {
            opened: subscription.opened,
            progress,
            can_send: subscription.can_send(),
            has_rejected: !subscription.rejected.is_empty(),
            held: subscription.held.len(),
        }
    }
}

/// One subscription per resource type.
#[derive(Debug, Clone)]
pub(super) struct TypeStates {
    subscriptions: [Subscription; TypeUrl::ALL.len()],
    summaries: [TypeSummary; TypeUrl::ALL.len()],
}

impl Default for TypeStates {
    fn default() -> Self {
        let subscriptions: [Subscription; TypeUrl::ALL.len()] = Default::default();
        Self {
            summaries: subscriptions.each_ref().map(TypeSummary::new),
            subscriptions,
        }
    }
}

impl TypeStates {
    pub(super) fn get(&self, kind: TypeUrl) -> &Subscription {
        &self.subscriptions[kind.index()]
    }

    pub(super) fn summary(&self, kind: TypeUrl) -> &TypeSummary {
        &self.summaries[kind.index()]
    }

    /// In the order of [`TypeUrl::ALL`].
    pub(super) fn summaries(&self) -> &[TypeSummary] {
        &self.summaries
    }

    /// Mutates a subscription and refreshes its summary. All mutations go through here.
    pub(super) fn update<T>(
        &mut self,
        kind: TypeUrl,
        apply: impl FnOnce(&mut Subscription) -> T,
    ) -> T {
        let subscription = &mut self.subscriptions[kind.index()];
        let outcome = apply(subscription);
        self.summaries[kind.index()] = TypeSummary::new(subscription);
        outcome
    }
}
