//! What a server keeps of one type on one stream: what the client asked for, what it holds, and what it is due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::variant::Form;
use crate::resource::{Resource, Version};

/// A name in a subscription that stands for everything.
pub(crate) const WILDCARD: &str = "*";

/// What a name takes beside its text wherever it is kept: a place in a tree.
const NAME_OVERHEAD: usize = 64;

/// Why a name must be looked at. Ordered: a stronger reason replaces a weaker one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DirtyReason {
    /// It may have changed: send it if the client holds another version.
    Changed,
    /// It was asked for: as `Check`, and an answer even if it does not exist.
    Requested,
    /// Send it even if the client holds this version.
    Forced,
}

/// A response that was sent and not yet answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) nonce: u64,
    /// The resources in it.
    pub(super) names: Vec<Arc<str>>,
    /// The endpoints of the clusters in it, on a stream of the state of the world: until it is acknowledged they may be
    /// asked for again.
    pub(super) endpoints: Vec<Arc<str>>,
}

/// One type's state.
#[derive(Debug, Default, Clone)]
pub(super) struct Subscription {
    /// Whether the client has sent a request of this type.
    pub(super) opened: bool,
    pub(super) wildcard: bool,
    /// No request has named anything yet, and that means everything.
    pub(super) legacy_wildcard: bool,
    pub(super) named: BTreeSet<Arc<str>>,
    /// What the client holds, sent and not yet acknowledged included; `None`: in a version that is not ours.
    pub(super) held: BTreeMap<Arc<str>, Option<Version>>,
    /// The same with bodies, where each response must hold all of it.
    pub(super) bodies: BTreeMap<Arc<str>, Arc<Resource>>,
    /// Of what the client holds, that which stood last in a response that it refused, with its words.
    pub(super) rejected: BTreeMap<Arc<str>, Arc<str>>,
    /// Parts of refused responses that are still to be sent by themselves, so that the client says which of their resources it means; by how many each has.
    pub(super) bisect_queue: BTreeSet<(usize, Vec<Arc<str>>)>,
    /// How many of them were sent since there were none.
    pub(super) bisect_attempts: u8,
    /// Whether the client has taken anything since then.
    pub(super) bisect_progress: bool,
    pub(super) dirty: BTreeMap<Arc<str>, DirtyReason>,
    /// Everything that `*` stands for must be looked at.
    pub(super) dirty_wildcard: Option<DirtyReason>,
    /// A response must go out even if it is empty.
    pub(super) force_response: bool,
    pub(super) in_flight: Option<InFlight>,
    /// Names that were left while a response was in flight that may hold them. Should everything be asked for before it is
    /// answered, the client takes them from it after all.
    pub(super) unsubscribed: BTreeSet<Arc<str>>,
    /// The nonce of the last response; 0: there was none.
    pub(super) last_nonce: u64,
}

impl Subscription {
    /// Takes the type's first request on this stream. `initial`: what the client already has. `legacy`: without names it
    /// asks for everything.
    pub(super) fn open(
        &mut self,
        subscribe: &BTreeSet<Arc<str>>,
        initial: &BTreeMap<String, String>,
        legacy: bool,
    ) {
        self.opened = true;
        for (name, version) in initial {
            let name: Arc<str> = name.as_str().into();
            self.mark_dirty(name.clone(), DirtyReason::Changed);
            self.held.insert(name, version.parse().ok());
        }
        if subscribe.is_empty() && legacy {
            self.legacy_wildcard = true;
            self.open_wildcard();
        }
        for name in subscribe {
            if &**name == WILDCARD {
                self.open_wildcard();
            } else if self.named.insert(name.clone()) {
                self.mark_dirty(name.clone(), DirtyReason::Requested);
            }
        }
    }

    fn open_wildcard(&mut self) {
        self.wildcard = true;
        self.force_response = true;
        for name in std::mem::take(&mut self.unsubscribed) {
            self.held.entry(name.clone()).or_insert(None);
            self.mark_dirty(name, DirtyReason::Changed);
        }
        self.mark_wildcard_dirty(DirtyReason::Changed);
    }

    /// Takes a subscription after the first request: what is named is sent, even again.
    pub(super) fn subscribe(&mut self, name: &Arc<str>, form: Form) {
        let legacy = std::mem::take(&mut self.legacy_wildcard);
        if &**name != WILDCARD {
            self.named.insert(name.clone());
            self.mark_dirty(name.clone(), DirtyReason::Forced);
        } else if !self.wildcard {
            self.open_wildcard();
        } else if form == Form::Delta || !legacy {
            self.mark_wildcard_dirty(DirtyReason::Forced);
        }
    }

    /// Takes the end of a subscription. What `*` still covers is answered where deltas are spoken, the rest is silently
    /// forgotten.
    pub(super) fn unsubscribe(&mut self, name: &str, form: Form) {
        if name == WILDCARD {
            return self.close_wildcard();
        }
        let Some(name) = self.named.take(name) else {
            return;
        };
        match form {
            _ if !self.wildcard => {
                self.remove(&name);
                self.unsubscribed
                    .extend(self.in_flight.is_some().then(|| name.clone()));
                // Something else that was asked for may imply it still: then it comes again.
                self.dirty.insert(name, DirtyReason::Changed);
            }
            // The client drops what it named; what `*` covers must come again, and what it does not must go.
            Form::Delta => {
                self.held.entry(name.clone()).or_insert(None);
                self.mark_dirty(name, DirtyReason::Forced);
            }
            Form::StateOfTheWorld => self.mark_dirty(name, DirtyReason::Changed),
        }
    }

    fn close_wildcard(&mut self) {
        self.wildcard = false;
        self.legacy_wildcard = false;
        self.force_response = false;
        self.dirty_wildcard = None;
        let named = &self.named;
        if self.in_flight.is_some() {
            let dropped = self.held.keys().filter(|name| !named.contains(*name));
            self.unsubscribed.extend(dropped.cloned());
        }
        self.held.retain(|name, _| named.contains(name));
        self.bodies.retain(|name, _| named.contains(name));
        self.rejected.retain(|name, _| named.contains(name));
        self.dirty.retain(|name, _| named.contains(name));
    }

    /// Notes that the client gets a resource. `whole`: its body will be needed again.
    pub(super) fn record_sent(
        &mut self,
        name: Arc<str>,
        resource: &Arc<Resource>,
        keep_body: bool,
    ) {
        if keep_body {
            self.bodies.insert(name.clone(), resource.clone());
        }
        self.held.insert(name, Some(resource.version()));
    }

    /// Notes that the client has a resource no more.
    pub(super) fn remove(&mut self, name: &str) {
        self.held.remove(name);
        self.bodies.remove(name);
        self.rejected.remove(name);
    }

    /// One version for all that the client holds.
    pub(super) fn version(&self) -> Version {
        let held = self.held.iter();
        Version::of_all(held.filter_map(|(name, version)| Some((&**name, (*version)?))))
    }

    /// Notes that a name must be looked at.
    pub(super) fn mark_dirty(&mut self, name: Arc<str>, reason: DirtyReason) {
        let entry = self.dirty.entry(name).or_insert(reason);
        *entry = reason.max(*entry);
    }

    fn mark_wildcard_dirty(&mut self, reason: DirtyReason) {
        self.dirty_wildcard = self.dirty_wildcard.max(Some(reason));
    }

    /// Notes that anything may have changed.
    pub(super) fn mark_all_dirty(&mut self) {
        let names = self.named.iter().chain(self.held.keys());
        let names: Vec<_> = names.cloned().collect();
        names
            .into_iter()
            .for_each(|name| self.mark_dirty(name, DirtyReason::Changed));
        if self.wildcard {
            self.mark_wildcard_dirty(DirtyReason::Changed);
        }
    }

    /// About how many bytes all names take that are kept. One that is kept twice counts twice.
    pub(super) fn size(&self) -> usize {
        let pending = self.dirty.keys().chain(&self.unsubscribed);
        let names = self.named.iter().chain(self.held.keys()).chain(pending);
        names.map(|name| NAME_OVERHEAD + name.len()).sum()
    }

    /// How many names are kept until a response may go out.
    pub(super) fn pending_names(&self) -> usize {
        self.dirty.len() + self.unsubscribed.len()
    }

    /// Nothing is due and nothing unanswered.
    pub(super) fn is_idle(&self) -> bool {
        !self.opened || (self.is_drained() && self.in_flight.is_none())
    }

    /// Whether there is any use in looking for a response. Once nothing is due, the count of tries begins anew.
    pub(super) fn can_send(&self) -> bool {
        self.opened && self.in_flight.is_none() && (!self.is_drained() || self.bisect_attempts > 0)
    }

    /// Nothing is due.
    pub(super) fn is_drained(&self) -> bool {
        self.dirty.is_empty()
            && self.dirty_wildcard.is_none()
            && !self.force_response
            && self.bisect_queue.is_empty()
    }
}
