//! All types of one stream.

use super::subscription::Subscription;
use crate::type_url::TypeUrl;

/// How far a client is with what there is for it of one type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It has answered all of it.
    Settled,
    /// All of it was sent, and the last response is unanswered.
    Sent,
    /// Something is still to be sent.
    Due,
}

/// What is asked of every type at each step. It stands beside that of the others: of ten thousand streams the whole of each is in no cache, and of most
/// types this is all that a change needs to know.
#[derive(Debug, Clone, Copy)]
pub(super) struct TypeSummary {
    /// The client has sent a request of this type.
    pub(super) opened: bool,
    pub(super) progress: Progress,
    /// A response may go out.
    pub(super) can_send: bool,
    /// The client refuses something that it holds.
    pub(super) has_rejected: bool,
    /// How many resources it holds.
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

/// One state a type.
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

    /// The only way to change a type: its summary changes with it.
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
