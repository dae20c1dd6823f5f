//! The copied resources, and the streams whose clients have them. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use proxy_core::config::AgentKind;
use xds_api::envoy::config::core::v3::Node;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::messages::{ClientRequest, Removed, Subscription, Update};

pub(super) type ResourceKey = (TypeUrl, Arc<str>);
pub(super) type Resources = BTreeMap<ResourceKey, Arc<Resource>>;

/// The number of a relayed stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct StreamId(u64);

/// The acknowledged configuration.
#[derive(Debug, Default)]
pub(super) struct ConfigCopy {
    pub(super) resources: Resources,
    /// The node of the latest stream.
    pub(super) node: Option<Node>,
    /// Counts the changes to `resources`.
    pub(super) revision: u64,
    streams: HashMap<StreamId, RelayedStream>,
    opened: u64,
}

#[derive(Debug, Default)]
struct RelayedStream {
    /// The resources that the controller keeps current on this stream.
    held: HashSet<ResourceKey>,
    /// The responses that await their ACK. A controller has one of each type in flight.
    pending: HashMap<TypeUrl, Update>,
}

/// What the relay must do before it forwards a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RequestEffect {
    /// Whether the request acknowledges a policy, whose predecessor a crash must not bring back.
    pub(super) needs_save: bool,
    /// The resources that the client has, and the copy lacks.
    pub(super) lacking: Vec<String>,
}

/// The effect of an update to the resources that no client holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OrphanUpdate {
    Current,
    Discarded,
}

impl ConfigCopy {
    pub(super) fn new(resources: Resources, node: Option<Node>) -> Self {
        Self {
            resources,
            node,
            ..Self::default()
        }
    }

    pub(super) fn open_stream(&mut self) -> StreamId {
        self.opened += 1;
        let id = StreamId(self.opened);
        self.streams.insert(id, RelayedStream::default());
        id
    }

    pub(super) fn close_stream(&mut self, id: StreamId) {
        self.streams.remove(&id);
    }

    pub(super) fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Notes a response. It joins the copy only when the client acknowledges it.
    pub(super) fn on_response(&mut self, id: StreamId, update: Update) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.pending.insert(update.kind, update);
        }
    }

    pub(super) fn on_request(&mut self, id: StreamId, request: ClientRequest) -> RequestEffect {
        let mut effect = RequestEffect::default();
        let Some(mut stream) = self.streams.remove(&id) else {
            return effect;
        };
        let kind = request.kind;
        if request.node.is_some() {
            self.node = request.node;
        }

        let pending = stream.pending.get(&kind).map(|update| &update.nonce);
        let is_ack = pending.is_some() && pending == request.acknowledged.as_ref();
        let accepted = is_ack.then(|| stream.pending.remove(&kind)).flatten();
        match request.names {
            Subscription::Delta {
                unsubscribe,
                versions,
                ..
            } => {
                for name in unsubscribe {
                    self.remove(&mut stream, &(kind, name.into()));
                }
                for (name, version) in versions {
                    let key = (kind, Arc::from(name.as_str()));
                    let copied = self.resources.get(&key);
                    if copied.is_some_and(|copied| version.parse() == Ok(copied.version())) {
                        stream.held.insert(key);
                    } else {
                        effect.lacking.push(name);
                    }
                }
            }
            // gRPC unsubscribes when a channel closes, and the next call needs the same resources.
            Subscription::StateOfTheWorld { names, .. } => {
                let is_named = |name: &str| names.iter().any(|it| it == name || it == "*");
                stream
                    .held
                    .retain(|(held, name)| *held != kind || is_named(name));
            }
        }
        if let Some(update) = accepted {
            effect.needs_save = self.accept(&mut stream, update);
        }
        self.streams.insert(id, stream);
        effect
    }

    /// Applies an acknowledged response. Returns whether it has replaced or removed a policy.
    fn accept(&mut self, stream: &mut RelayedStream, update: Update) -> bool {
        let kind = update.kind;
        let removed: Vec<ResourceKey> = match update.removed {
            Removed::Named(names) => names.into_iter().map(|it| (kind, it.into())).collect(),
            Removed::Omitted => {
                let sent: HashSet<_> = update.resources.iter().map(|it| it.name()).collect();
                let held = stream.held.iter().filter(|(held, _)| *held == kind);
                held.filter(|(_, name)| !sent.contains(name))
                    .cloned()
                    .collect()
            }
        };
        let mut has_replaced = false;
        for key in &removed {
            has_replaced |= self.remove(stream, key);
        }
        for resource in update.resources {
            let key = (kind, Arc::clone(resource.name()));
            has_replaced |= self.put(key.clone(), resource);
            stream.held.insert(key);
        }
        has_replaced && may_hold_policies(kind)
    }

    /// Returns whether another version was replaced.
    fn put(&mut self, key: ResourceKey, resource: Arc<Resource>) -> bool {
        let version = resource.version();
        let previous = self.resources.insert(key, resource).map(|it| it.version());
        self.revision += u64::from(previous != Some(version));
        previous.is_some_and(|previous| previous != version)
    }

    /// Returns whether the copy had the resource.
    fn remove(&mut self, stream: &mut RelayedStream, key: &ResourceKey) -> bool {
        stream.held.remove(key);
        let existed = self.resources.remove(key).is_some();
        self.revision += u64::from(existed);
        existed
    }

    fn is_held(&self, key: &ResourceKey) -> bool {
        self.streams.values().any(|it| it.held.contains(key))
    }

    /// Returns the resources that no open stream keeps current.
    pub(super) fn orphans(&self) -> impl Iterator<Item = (&ResourceKey, &Arc<Resource>)> {
        self.resources.iter().filter(|(key, _)| !self.is_held(key))
    }

    /// Applies a response that no client has seen. Endpoints and trust refer to nothing, and so are
    /// updated. Any other change could need resources that only the client would ask for, so all
    /// orphans are discarded.
    pub(super) fn update_orphans(&mut self, update: Update, client: AgentKind) -> OrphanUpdate {
        let kind = update.kind;
        // A gRPC cluster lists the identities of its endpoints, and so changes with those.
        let is_updated = matches!(
            (kind, client),
            (TypeUrl::Endpoints | TypeUrl::Secret, _) | (TypeUrl::Cluster, AgentKind::Grpc)
        );
        let mut is_outdated = false;
        if let Removed::Named(names) = update.removed {
            let mut keys = names.into_iter().map(|name| (kind, Arc::from(name)));
            is_outdated = keys.any(|key| self.resources.contains_key(&key) && !self.is_held(&key));
        }
        for resource in update.resources {
            let key = (kind, Arc::clone(resource.name()));
            let copied = self.resources.get(&key).map(|copied| copied.version());
            if self.is_held(&key) || copied == Some(resource.version()) {
                continue;
            }
            if is_updated {
                self.put(key, resource);
            } else {
                is_outdated = true;
            }
        }
        if !is_outdated {
            return OrphanUpdate::Current;
        }
        let orphans: Vec<ResourceKey> = self.orphans().map(|(key, _)| key.clone()).collect();
        for key in &orphans {
            self.resources.remove(key);
        }
        self.revision += 1;
        OrphanUpdate::Discarded
    }

    /// Returns whether the copy can answer the first request of a stream. A client that has
    /// resources already may have newer ones, and only a controller may say that one is missing.
    pub(super) fn can_answer(&self, request: &ClientRequest) -> bool {
        let (names, has_resources) = match &request.names {
            Subscription::Delta {
                subscribe,
                versions,
                ..
            } => (subscribe, !versions.is_empty()),
            Subscription::StateOfTheWorld { names, has_version } => (names, *has_version),
        };
        let is_copied = |name: &String| {
            name == "*"
                || self
                    .resources
                    .contains_key(&(request.kind, name.as_str().into()))
        };
        let has_kind = self.resources.keys().any(|(kind, _)| *kind == request.kind);
        !has_resources && has_kind && names.iter().all(is_copied)
    }
}

/// Returns whether resources of a type can hold authorization rules or revocations.
pub(super) fn may_hold_policies(kind: TypeUrl) -> bool {
    matches!(
        kind,
        TypeUrl::Listener | TypeUrl::Extension | TypeUrl::Secret
    )
}
