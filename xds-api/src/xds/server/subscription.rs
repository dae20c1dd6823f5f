//! Per-type subscription state of a stream: subscribed names, resources held and dirty resources.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::variant::XdsVariant;
use crate::xds::resource::{Resource, Version};

/// The name that subscribes to all resources.
pub(crate) const WILDCARD: &str = "*";

/// The memory per stored name besides its text: one tree entry.
const NAME_OVERHEAD: usize = 64;

/// Why a name must be re-evaluated. Ordered: a stronger reason replaces a weaker one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DirtyReason {
    /// May have changed: send it if the client holds another version.
    Changed,
    /// Newly subscribed: like `Changed`, but respond even if it does not exist.
    Requested,
    /// Send it even if the client holds this version.
    Forced,
}

/// A response that has not been ACKed or NACKed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) nonce: u64,
    /// The resources in the response.
    pub(super) names: Vec<Arc<str>>,
    /// State of the world only: the EDS names of the response's clusters. The client may request
    /// them again until it ACKs.
    pub(super) endpoints: Vec<Arc<str>>,
}

/// The state of one resource type on one stream.
#[derive(Debug, Default, Clone)]
pub(super) struct Subscription {
    /// Whether the client has sent a request of this type.
    pub(super) opened: bool,
    pub(super) wildcard: bool,
    /// Whether this is a legacy wildcard, implied because no request has named a resource yet.
    pub(super) legacy_wildcard: bool,
    pub(super) named: BTreeSet<Arc<str>>,
    /// The versions that the client holds, including unACKed ones. `None` is a foreign version.
    pub(super) held: BTreeMap<Arc<str>, Option<Version>>,
    /// The held resources with their bodies, for types whose responses carry the full state.
    pub(super) bodies: BTreeMap<Arc<str>, Arc<Resource>>,
    /// Held resources whose last response was NACKed, with the client's error message.
    pub(super) rejected: BTreeMap<Arc<str>, Arc<str>>,
    /// Halves of NACKed responses to resend separately, to find the offending resources. Ordered by
    /// size.
    pub(super) bisect_queue: BTreeSet<(usize, Vec<Arc<str>>)>,
    /// How many halves have been resent in the current bisection.
    pub(super) bisect_attempts: u8,
    /// Whether the client has ACKed anything during the current bisection.
    pub(super) bisect_progress: bool,
    pub(super) dirty: BTreeMap<Arc<str>, DirtyReason>,
    /// Whether all names that `*` covers must be re-evaluated.
    pub(super) dirty_wildcard: Option<DirtyReason>,
    /// Whether a response must be sent even if it is empty.
    pub(super) force_response: bool,
    pub(super) in_flight: Option<InFlight>,
    /// Names unsubscribed while a response that may contain them was in flight. If the client
    /// subscribes to `*` before it ACKs, it keeps them after all.
    pub(super) unsubscribed: BTreeSet<Arc<str>>,
    /// The nonce of the last response, or 0.
    pub(super) last_nonce: u64,
}

impl Subscription {
    /// Handles the stream's first request of this type. `initial` lists what the client already
    /// has. With `legacy`, an empty subscription is a wildcard.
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

    /// Handles a subscription after the first request. The resource is sent even if it is held.
    pub(super) fn subscribe(&mut self, name: &Arc<str>, variant: XdsVariant) {
        let legacy = std::mem::take(&mut self.legacy_wildcard);
        if &**name != WILDCARD {
            self.named.insert(name.clone());
            self.mark_dirty(name.clone(), DirtyReason::Forced);
        } else if !self.wildcard {
            self.open_wildcard();
        } else if variant == XdsVariant::Delta || !legacy {
            self.mark_wildcard_dirty(DirtyReason::Forced);
        }
    }

    /// Handles an unsubscription. In delta, a name that `*` still covers gets a response; other
    /// names are dropped silently.
    pub(super) fn unsubscribe(&mut self, name: &str, variant: XdsVariant) {
        if name == WILDCARD {
            return self.close_wildcard();
        }
        let Some(name) = self.named.take(name) else {
            return;
        };
        match variant {
            _ if !self.wildcard => {
                self.remove(&name);
                self.unsubscribed
                    .extend(self.in_flight.is_some().then(|| name.clone()));
                // Another subscription may still imply the resource, which is then resent.
                self.dirty.insert(name, DirtyReason::Changed);
            }
            // The client drops the resource. Resend it if `*` covers it, else report it as removed.
            XdsVariant::Delta => {
                self.held.entry(name.clone()).or_insert(None);
                self.mark_dirty(name, DirtyReason::Forced);
            }
            XdsVariant::StateOfTheWorld => self.mark_dirty(name, DirtyReason::Changed),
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

    /// Records that a resource is sent. With `keep_body`, retains its body for later responses.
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

    /// Records that the client has dropped a resource.
    pub(super) fn remove(&mut self, name: &str) {
        self.held.remove(name);
        self.bodies.remove(name);
        self.rejected.remove(name);
    }

    /// Returns the combined version of all held resources.
    pub(super) fn version(&self) -> Version {
        let held = self.held.iter();
        Version::of_all(held.filter_map(|(name, version)| Some((&**name, (*version)?))))
    }

    pub(super) fn mark_dirty(&mut self, name: Arc<str>, reason: DirtyReason) {
        let entry = self.dirty.entry(name).or_insert(reason);
        *entry = reason.max(*entry);
    }

    fn mark_wildcard_dirty(&mut self, reason: DirtyReason) {
        self.dirty_wildcard = self.dirty_wildcard.max(Some(reason));
    }

    /// Marks every subscribed or held name for re-evaluation.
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

    /// Estimates the bytes used by the stored names. A name that is stored twice counts twice.
    pub(super) fn size(&self) -> usize {
        let pending = self.dirty.keys().chain(&self.unsubscribed);
        let names = self.named.iter().chain(self.held.keys()).chain(pending);
        names.map(|name| NAME_OVERHEAD + name.len()).sum()
    }

    /// Returns the number of names that are stored until the next response.
    pub(super) fn pending_names(&self) -> usize {
        self.dirty.len() + self.unsubscribed.len()
    }

    /// Returns whether nothing is left to send and no response is in flight.
    pub(super) fn is_idle(&self) -> bool {
        !self.opened || (self.is_drained() && self.in_flight.is_none())
    }

    /// Returns whether to try building a response. Also true once after a bisection, to reset it.
    pub(super) fn can_send(&self) -> bool {
        self.opened && self.in_flight.is_none() && (!self.is_drained() || self.bisect_attempts > 0)
    }

    /// Returns whether nothing is left to send.
    pub(super) fn is_drained(&self) -> bool {
        self.dirty.is_empty()
            && self.dirty_wildcard.is_none()
            && !self.force_response
            && self.bisect_queue.is_empty()
    }
}
