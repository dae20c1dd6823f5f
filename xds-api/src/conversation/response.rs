//! The walk over what is due of one type: what goes out, and what must wait.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::subscription::{DirtyReason, Subscription};
use super::variant::Form;
use super::view::View;
use crate::resource::Resource;
use crate::type_url::TypeUrl;

/// Resources are added to a response until it has this many bytes; the rest follows under the next nonce. A bigger
/// response would keep the other types waiting on a slow connection. One that must be whole cannot be split.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// What a walk has found.
#[derive(Debug, Default)]
pub(super) struct ResponseBody {
    /// What is new to the client.
    pub(super) resources: Vec<Arc<Resource>>,
    /// What it has no more, or asked for in vain.
    pub(super) removed: Vec<Arc<str>>,
    /// Those of them that it asked for by name.
    pub(super) missing: Vec<Arc<str>>,
    bytes: usize,
}

impl ResponseBody {
    pub(super) fn is_empty(&self) -> bool {
        self.resources.is_empty() && self.removed.is_empty()
    }
}

/// One type of one stream, and the mesh to answer it from.
pub(super) struct ResponseBuilder<'a, V> {
    pub(super) subscription: &'a mut Subscription,
    pub(super) kind: TypeUrl,
    pub(super) form: Form,
    pub(super) view: &'a V,
    /// Nothing that could refer to what goes is on its way any more.
    pub(super) may_remove: bool,
}

impl<V: View> ResponseBuilder<'_, V> {
    /// Takes what is due until the response is full.
    pub(super) fn build(&mut self) -> ResponseBody {
        self.expand_wildcard();
        let full_state = self.form.requires_full_state(self.kind);
        let (mut body, mut deferred) = (ResponseBody::default(), BTreeMap::new());
        while full_state || body.bytes < MAX_RESPONSE_BYTES {
            let Some((name, reason)) = self.subscription.dirty.pop_first() else {
                break;
            };
            if let Some(name) = self.process(name, reason, &mut body) {
                deferred.insert(name, reason);
            }
        }
        self.subscription.dirty.append(&mut deferred);
        body
    }

    /// Turns "all that `*` stands for" into names.
    fn expand_wildcard(&mut self) {
        if let Some(reason) = self.subscription.dirty_wildcard.take() {
            for name in self.view.wildcard(self.kind) {
                self.subscription.mark_dirty(name, reason);
            }
        }
    }

    /// Decides about one name; gives it back where it must wait.
    fn process(
        &mut self,
        name: Arc<str>,
        reason: DirtyReason,
        body: &mut ResponseBody,
    ) -> Option<Arc<str>> {
        let named = self.subscription.named.contains(&name);
        let wanted = named
            || self
                .view
                .covers(self.kind, &name, self.subscription.wildcard);
        if wanted && let Some(resource) = self.view.get(self.kind, &name) {
            self.add(name, resource, reason, body);
            return None;
        }
        let held = self.subscription.held.contains_key(&name);
        if held && !self.may_remove {
            return Some(name);
        }
        if named && let Some(placeholder) = self.view.placeholder(self.kind, &name) {
            self.add(name, placeholder, reason, body);
        } else if held || (named && reason > DirtyReason::Changed) {
            self.remove(name, named, body);
        }
        None
    }

    fn add(
        &mut self,
        name: Arc<str>,
        resource: Arc<Resource>,
        reason: DirtyReason,
        body: &mut ResponseBody,
    ) {
        let is_current = self.subscription.held.get(&name) == Some(&Some(resource.version()));
        if reason == DirtyReason::Forced || !is_current {
            body.bytes += resource.segment().len();
            self.subscription.record_sent(
                name,
                &resource,
                self.form.requires_full_state(self.kind),
            );
            body.resources.push(resource);
        }
    }

    fn remove(&mut self, name: Arc<str>, named: bool, body: &mut ResponseBody) {
        self.subscription.remove(&name);
        if self.form == Form::StateOfTheWorld {
            // The list of one empty name is how a client says "nothing" without saying "everything".
            let is_empty_name = name.is_empty();
            // To omit it says nothing where a response need not be whole.
            let needs_no_response = !named && !self.form.requires_full_state(self.kind);
            if is_empty_name || needs_no_response {
                return;
            }
        }
        body.bytes += name.len();
        body.missing.extend(named.then(|| name.clone()));
        body.removed.push(name);
    }
}
