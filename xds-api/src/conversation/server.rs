//! One stream's state: takes requests, and says what may be sent now.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::request::{MAX_NAMES, MAX_PENDING, Refusal, Request, Verdict, collect_names};
use super::response::{ResponseBody, ResponseBuilder};
use super::subscription::{DirtyReason, InFlight, Subscription, WILDCARD};
use super::type_states::{Progress, TypeStates};
use super::variant::Form;
use super::view::View;
use crate::envoy::config::core::v3::Node;
use crate::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use crate::resource::{Resource, Version};
use crate::type_url::TypeUrl;

/// What goes out: one response without its mesh version.
#[derive(Debug, Clone)]
pub struct Response {
    /// Its type.
    pub kind: TypeUrl,
    /// Its nonce, unique within the stream.
    pub nonce: u64,
    /// What was added or has changed; no name twice. Where the state of the world is spoken, clusters and listeners are
    /// all that the client is to have.
    pub resources: Vec<Arc<Resource>>,
    /// What is no longer there, or was asked for and is not there. Where the state of the world is spoken, this is not said: it is what is omitted.
    pub removed: Vec<Arc<str>>,
    /// What was asked for by name and is not there: `resource_errors`.
    pub missing: Vec<Arc<str>>,
    /// `version_info` of the state of the world: the version of all that the client then holds of the type. `None` in
    /// deltas, where only the resources' versions count.
    pub version: Option<Version>,
    /// It only repeats a part of what was refused, to learn which of it the client means.
    pub again: bool,
}

/// One stream's state. State belongs to the stream, never to the node id: a client may have several streams.
/// A copy shows what would be said next, should the mesh change.
#[derive(Debug, Default, Clone)]
pub struct Server {
    form: Form,
    /// A first request without names asks for nothing, instead of for everything.
    names_only: bool,
    node: Option<Node>,
    states: TypeStates,
    last_nonce: u64,
    name_count: usize,
}

impl Server {
    /// A stream of deltas on which nothing was said yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// A stream of the state of the world on which nothing was said yet. Its requests pass through
    /// [`Self::differences`].
    pub fn of_the_world() -> Self {
        Self {
            form: Form::StateOfTheWorld,
            ..Self::default()
        }
    }

    /// Takes a first request without names as asking for nothing: gRPC never means everything by it.
    pub fn names_only(mut self) -> Self {
        self.names_only = true;
        self
    }

    /// Who the client said it is, in its first request; what later requests say is ignored.
    pub fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    /// Whether the client has sent a request of this type.
    pub fn is_open(&self, kind: TypeUrl) -> bool {
        self.states.summary(kind).opened
    }

    /// The names subscribed to, without `*`.
    pub fn names(&self, kind: TypeUrl) -> &BTreeSet<Arc<str>> {
        &self.subscription(kind).named
    }

    /// Whether everything of this type is wanted.
    pub fn is_wildcard(&self, kind: TypeUrl) -> bool {
        self.subscription(kind).wildcard
    }

    /// Whether everything of this type is wanted only because no request has named anything.
    pub fn is_unnamed(&self, kind: TypeUrl) -> bool {
        self.subscription(kind).legacy_wildcard
    }

    /// How many resources the client holds, what is under way included.
    pub fn held(&self) -> usize {
        self.states
            .summaries()
            .iter()
            .map(|summary| summary.held)
            .sum()
    }

    /// About how many bytes are taken by the names that are kept for the client: it looks at each of them.
    pub fn size(&self) -> usize {
        let kinds = TypeUrl::ALL.into_iter();
        kinds.map(|kind| self.subscription(kind).size()).sum()
    }

    /// Whether nothing is due and every response was answered.
    pub fn is_idle(&self) -> bool {
        let mut summaries = self.states.summaries().iter();
        summaries.all(|summary| summary.progress == Progress::Settled)
    }

    /// How far the client is with a type.
    pub fn progress(&self, kind: TypeUrl) -> Progress {
        self.states.summary(kind).progress
    }

    /// Takes a request. Call [`Self::next`] afterwards until it has nothing to say.
    pub fn request(&mut self, request: DeltaDiscoveryRequest) -> Result<Request, Refusal> {
        if self.node.is_none() {
            self.node = Some(request.node.ok_or(Refusal::NoNode)?);
        }
        if request.type_url.is_empty() {
            return Err(Refusal::NoType);
        }
        let Some(kind) = TypeUrl::parse(&request.type_url) else {
            return Ok(Request::unknown());
        };
        let subscribe = collect_names(
            request.resource_names_subscribe,
            request.resource_locators_subscribe,
        )?;
        let unsubscribe = collect_names(
            request.resource_names_unsubscribe,
            request.resource_locators_unsubscribe,
        )?;
        let subscription = self.subscription(kind);
        let is_added =
            |name: &&Arc<str>| &***name != WILDCARD && !subscription.named.contains(*name);
        let subscribed: Vec<_> = subscribe.iter().filter(is_added).cloned().collect();
        let is_removed =
            |name: &&Arc<str>| subscription.named.contains(*name) && !subscribe.contains(*name);
        let unsubscribed: Vec<_> = unsubscribe.iter().filter(is_removed).cloned().collect();
        let named = self.name_count + subscribed.len() - unsubscribed.len();
        if named > MAX_NAMES {
            return Err(Refusal::TooManyNames);
        }
        if request.initial_resource_versions.len() > MAX_PENDING {
            return Err(Refusal::TooManyHeld);
        }
        if subscription.pending_names() > MAX_PENDING {
            return Err(Refusal::TooManyWaiting);
        }
        self.name_count = named;
        let (form, legacy) = (self.form, !self.names_only);
        self.states.update(kind, |subscription| {
            if subscription.opened {
                let removed = unsubscribe.iter();
                removed.for_each(|name| subscription.unsubscribe(name, form));
                subscribe
                    .iter()
                    .for_each(|name| subscription.subscribe(name, form));
            } else {
                subscription.open(&subscribe, &request.initial_resource_versions, legacy);
            }
        });
        let error = request.error_detail.map(|status| status.message);
        let is_unchanged = subscribe.is_empty() && unsubscribe.is_empty() && error.is_none();
        if is_unchanged && is_repeated(self.subscription(kind), &request.response_nonce) {
            self.resend_warming_endpoints(kind);
        }
        let verdict = self.handle_ack(kind, &request.response_nonce, error);
        Ok(Request {
            kind: Some(kind),
            subscribed,
            unsubscribed,
            verdict,
        })
    }

    /// Answers a request that only repeats what is known. Envoy asks in this way for the endpoints of a cluster that has
    /// changed, and takes in no other cluster before they have come.
    fn resend_warming_endpoints(&mut self, kind: TypeUrl) {
        if kind != TypeUrl::Endpoints || self.form != Form::StateOfTheWorld {
            return;
        }
        let warming = self.subscription(TypeUrl::Cluster).in_flight.as_ref();
        let warming = warming.map(|response| response.endpoints.clone());
        self.states.update(kind, |endpoints| {
            for name in warming.into_iter().flatten() {
                if endpoints.named.contains(&name) {
                    endpoints.mark_dirty(name, DirtyReason::Forced);
                }
            }
        });
    }

    /// Notes that a resource that the client may care for has changed, appeared or gone, or may have.
    pub fn changed(&mut self, kind: TypeUrl, name: &Arc<str>) {
        if self.is_open(kind) {
            let mark = |subscription: &mut Subscription| {
                subscription.mark_dirty(name.clone(), DirtyReason::Changed)
            };
            self.states.update(kind, mark);
        }
    }

    /// Notes that anything may have changed: everything that the client holds or wants is looked at.
    pub fn changed_all(&mut self) {
        for kind in TypeUrl::ALL {
            if self.is_open(kind) {
                self.states.update(kind, Subscription::mark_all_dirty);
            }
        }
    }

    /// Goes on as if everything that was sent had been accepted.
    pub fn assume_accepted(&mut self) {
        for kind in TypeUrl::ALL {
            self.states.update(kind, |subscription| {
                subscription.in_flight = None;
                subscription.unsubscribed.clear();
            });
        }
    }

    /// The next response that may go out now; `None`: nothing until a request, a change, or both.
    ///
    /// One response is in flight per type and none waits for another type's answer, but for removals: those go when
    /// nothing that could refer to what is removed is under way any more.
    pub fn next(&mut self, view: &impl View) -> Option<Response> {
        TypeUrl::ALL
            .into_iter()
            .find_map(|kind| self.next_for_type(kind, view))
    }

    /// An empty response, to show that the stream lives; `None` where the type is closed or has one in flight, and where
    /// it would mean that there is nothing any more.
    pub fn beat(&mut self, kind: TypeUrl) -> Option<Response> {
        let subscription = self.subscription(kind);
        let can_send =
            subscription.opened && subscription.in_flight.is_none() && self.form == Form::Delta;
        can_send.then(|| self.send(kind, ResponseBody::default(), false))
    }

    fn next_for_type(&mut self, kind: TypeUrl, view: &impl View) -> Option<Response> {
        if !self.states.summary(kind).can_send || !view.ready(kind) {
            return None;
        }
        let may_remove = self.may_remove(kind) && view.may_remove(kind);
        let form = self.form;
        let (body, force, again) = self.states.update(kind, |subscription| {
            let again = subscription.bisect();
            let mut builder = ResponseBuilder {
                may_remove,
                subscription,
                kind,
                form,
                view,
            };
            let body = builder.build();
            (
                body,
                std::mem::take(&mut subscription.force_response),
                again,
            )
        });
        (force || !body.is_empty()).then(|| self.send(kind, body, again))
    }

    fn send(&mut self, kind: TypeUrl, body: ResponseBody, again: bool) -> Response {
        self.last_nonce += 1;
        let nonce = self.last_nonce;
        let endpoints: Vec<Arc<str>> = body
            .resources
            .iter()
            .filter_map(|resource| resource.endpoints().cloned())
            .collect();
        if !endpoints.is_empty() {
            // Envoy holds back the whole cluster type until the endpoints of each changed cluster come (again).
            self.states.update(TypeUrl::Endpoints, |subscription| {
                let changed = endpoints.iter().cloned();
                changed.for_each(|name| subscription.mark_dirty(name, DirtyReason::Forced));
            });
        }
        let form = self.form;
        let mut response = Response {
            kind,
            nonce,
            resources: body.resources,
            removed: body.removed,
            missing: body.missing,
            version: None,
            again,
        };
        self.states.update(kind, |subscription| {
            subscription.last_nonce = nonce;
            if form == Form::StateOfTheWorld {
                response.version = Some(subscription.version());
                if form.requires_full_state(kind) {
                    response.resources = subscription.bodies.values().cloned().collect();
                }
            }
            let names = response.resources.iter();
            subscription.in_flight = Some(InFlight {
                nonce,
                names: names.map(|resource| resource.name().clone()).collect(),
                endpoints: match form {
                    Form::Delta => Vec::new(),
                    Form::StateOfTheWorld => endpoints,
                },
            });
        });
        response
    }

    /// Removals are the last to go: when nothing that could refer to what is removed is under way any more.
    fn may_remove(&self, kind: TypeUrl) -> bool {
        let referring: &[TypeUrl] = match kind {
            TypeUrl::Listener => &[],
            TypeUrl::Extension | TypeUrl::Route => &[TypeUrl::Listener],
            TypeUrl::Secret => &[TypeUrl::Listener, TypeUrl::Cluster],
            TypeUrl::Cluster => &[TypeUrl::Listener, TypeUrl::Extension, TypeUrl::Route],
            TypeUrl::Endpoints => &[
                TypeUrl::Listener,
                TypeUrl::Extension,
                TypeUrl::Route,
                TypeUrl::Cluster,
            ],
        };
        let settled = |referrer: &TypeUrl| self.progress(*referrer) == Progress::Settled;
        referring.iter().all(settled)
    }

    /// The verdict of a request, where it speaks of the response in flight. Names count whatever the nonce says.
    fn handle_ack(&mut self, kind: TypeUrl, nonce: &str, error: Option<String>) -> Option<Verdict> {
        let full_state = self.form.requires_full_state(kind);
        self.states.update(kind, |subscription| {
            let matches_nonce = |response: &mut InFlight| nonce == response.nonce.to_string();
            let acked = subscription.in_flight.take_if(matches_nonce)?;
            subscription.unsubscribed.clear();
            subscription.record_ack(acked.names, error.as_deref(), full_state);
            Some(match error {
                None => Verdict::Accepted,
                Some(message) => Verdict::Rejected(message),
            })
        })
    }

    /// What is kept of a type.
    pub(super) fn subscription(&self, kind: TypeUrl) -> &Subscription {
        self.states.get(kind)
    }

    /// Whether the client refuses something of a type.
    pub(super) fn has_rejected(&self, kind: TypeUrl) -> bool {
        self.states.summary(kind).has_rejected
    }
}

/// Whether a request without differences answers a response that was answered before.
fn is_repeated(subscription: &Subscription, nonce: &str) -> bool {
    let is_acked = subscription.in_flight.is_none() && subscription.last_nonce > 0;
    is_acked && nonce == subscription.last_nonce.to_string()
}
