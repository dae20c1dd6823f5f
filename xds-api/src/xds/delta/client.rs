//! The delta xDS client state machine. Retains subscriptions and resource versions across streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::envoy::config::core::v3::Node;
use crate::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use crate::google::rpc::Status;
use crate::xds::server::WILDCARD;
use crate::xds::type_url::TypeUrl;

/// The gRPC status code of a NACK.
const INVALID_ARGUMENT: i32 = 3;

/// The order of a stream's first requests. Named subscriptions come first, because they determine
/// what `*` covers.
const SUBSCRIBE_ORDER: [TypeUrl; TypeUrl::ALL.len()] = [
    TypeUrl::Listener,
    TypeUrl::Secret,
    TypeUrl::Cluster,
    TypeUrl::Endpoints,
    TypeUrl::Extension,
    TypeUrl::Route,
];

/// A received resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedResource {
    /// The resource name.
    pub name: Arc<str>,
    /// The server's version of the resource.
    pub version: String,
    /// The encoded message.
    pub body: Bytes,
}

/// A well-formed response. Process it, then call [`Client::accept`] or [`Client::reject`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// The resource type.
    pub kind: TypeUrl,
    /// `system_version_info`.
    pub version: String,
    /// The received resources that the client subscribes to.
    pub resources: Vec<ReceivedResource>,
    /// Resources that were deleted or never existed.
    pub removed: Vec<Arc<str>>,
    nonce: String,
}

/// A malformed response, with the NACK to send.
#[derive(Debug, Clone, PartialEq)]
pub struct Rejected {
    /// Why the response is malformed.
    pub reason: String,
    /// The NACK.
    pub request: Box<DeltaDiscoveryRequest>,
}

/// The state of one resource type.
#[derive(Debug, Default)]
struct TypeState {
    wildcard: bool,
    named: BTreeSet<Arc<str>>,
    held: BTreeMap<Arc<str>, String>,
    /// Whether this stream has seen a request of this type.
    opened: bool,
}

/// A client's subscriptions and resource versions. Outlives individual streams.
#[derive(Debug, Default)]
pub struct Client {
    types: [TypeState; TypeUrl::ALL.len()],
    /// The node, until the stream's first request has carried it.
    node: Option<Node>,
    connected: bool,
}

impl Client {
    /// Creates a client without subscriptions or resources.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records a resource from an earlier run, for example one loaded from disk.
    pub fn restore(&mut self, kind: TypeUrl, name: Arc<str>, version: String) {
        self.types[kind.index()].held.insert(name, version);
    }

    /// The names subscribed to.
    pub fn subscribed_names(&self, kind: TypeUrl) -> &BTreeSet<Arc<str>> {
        &self.types[kind.index()].named
    }

    /// Returns the held resources with their versions.
    pub fn resource_versions(&self, kind: TypeUrl) -> &BTreeMap<Arc<str>, String> {
        &self.types[kind.index()].held
    }

    /// Starts a stream and returns the initial requests, in order.
    pub fn connect(&mut self, node: Node) -> Vec<DeltaDiscoveryRequest> {
        self.node = Some(node);
        self.connected = true;
        self.types.iter_mut().for_each(|state| state.opened = false);
        SUBSCRIBE_ORDER
            .into_iter()
            .filter_map(|kind| self.open(kind))
            .collect()
    }

    /// Records that the stream has closed. Subscriptions and held resources are retained.
    pub fn disconnect(&mut self) {
        self.connected = false;
    }

    /// Subscribes to names and returns the request to send, if any. Subscribing again makes the
    /// server resend a resource.
    pub fn subscribe(
        &mut self,
        kind: TypeUrl,
        names: &[Arc<str>],
    ) -> Option<DeltaDiscoveryRequest> {
        let state = &mut self.types[kind.index()];
        state.named.extend(names.iter().cloned());
        if !state.opened {
            return self.open(kind);
        }
        let subscribe = names.iter().map(|name| name.to_string()).collect();
        self.request(kind, |request| request.resource_names_subscribe = subscribe)
    }

    /// Subscribes to all resources of a type and returns the request to send, if any.
    pub fn subscribe_all(&mut self, kind: TypeUrl) -> Option<DeltaDiscoveryRequest> {
        let state = &mut self.types[kind.index()];
        state.wildcard = true;
        if !state.opened {
            return self.open(kind);
        }
        self.request(kind, |request| {
            request.resource_names_subscribe.push(WILDCARD.to_owned())
        })
    }

    /// Unsubscribes from names and drops those that `*` does not cover. Returns the request to
    /// send, if any.
    pub fn unsubscribe(
        &mut self,
        kind: TypeUrl,
        names: &[Arc<str>],
    ) -> Option<DeltaDiscoveryRequest> {
        let state = &mut self.types[kind.index()];
        for name in names {
            state.named.remove(name);
            if !state.wildcard {
                state.held.remove(name);
            }
        }
        let unsubscribe = names.iter().map(|name| name.to_string()).collect();
        let opened = state.opened;
        self.request(kind, |request| {
            request.resource_names_unsubscribe = unsubscribe
        })
        .filter(|_| opened)
    }

    /// Validates a response.
    pub fn receive(&self, response: DeltaDiscoveryResponse) -> Result<Received, Rejected> {
        let nonce = response.nonce.clone();
        let type_url = response.type_url.clone();
        self.validate(response).map_err(|reason| Rejected {
            request: Box::new(DeltaDiscoveryRequest {
                type_url,
                response_nonce: nonce,
                error_detail: Some(nack_status(reason.clone())),
                ..Default::default()
            }),
            reason,
        })
    }

    /// Accepts a whole response and returns the ACK to send.
    pub fn accept(&mut self, received: Received) -> DeltaDiscoveryRequest {
        let names: Vec<_> = received
            .resources
            .iter()
            .map(|resource| resource.name.clone())
            .collect();
        self.record(&received, &names);
        DeltaDiscoveryRequest {
            type_url: received.kind.to_string(),
            response_nonce: received.nonce,
            ..Default::default()
        }
    }

    /// Rejects a response, except for the resources in `accepted`, and returns the NACK to send.
    /// The other resources keep their previous versions.
    pub fn reject(
        &mut self,
        received: Received,
        accepted: &[Arc<str>],
        reason: String,
    ) -> DeltaDiscoveryRequest {
        self.record(&received, accepted);
        DeltaDiscoveryRequest {
            type_url: received.kind.to_string(),
            response_nonce: received.nonce,
            error_detail: Some(nack_status(reason)),
            ..Default::default()
        }
    }

    /// Rejects an accepted resource whose ACK has not been sent yet, and returns the NACK that
    /// replaces `acknowledgement`. The resource counts as not held, so the next stream resends it.
    pub fn reject_accepted(
        &mut self,
        kind: TypeUrl,
        name: &str,
        acknowledgement: DeltaDiscoveryRequest,
        reason: String,
    ) -> DeltaDiscoveryRequest {
        self.types[kind.index()].held.remove(name);
        DeltaDiscoveryRequest {
            error_detail: Some(nack_status(reason)),
            ..acknowledgement
        }
    }

    fn record(&mut self, received: &Received, names: &[Arc<str>]) {
        let held = &mut self.types[received.kind.index()].held;
        let names: BTreeSet<_> = names.iter().collect();
        for resource in received
            .resources
            .iter()
            .filter(|resource| names.contains(&&resource.name))
        {
            held.insert(resource.name.clone(), resource.version.clone());
        }
        for name in &received.removed {
            held.remove(name);
        }
    }

    fn validate(&self, response: DeltaDiscoveryResponse) -> Result<Received, String> {
        let kind = TypeUrl::parse(&response.type_url).ok_or_else(|| {
            format!(
                "the response has type {:?}, which was not requested",
                response.type_url
            )
        })?;
        let state = &self.types[kind.index()];
        let wanted = |name: &str| state.wildcard || state.named.contains(name);
        let mut seen = BTreeSet::new();
        let mut resources = Vec::new();
        for resource in response.resources {
            let name: Arc<str> = resource.name.into();
            if !seen.insert(name.clone()) {
                return Err(format!("resource {name:?} appears twice in one response"));
            }
            let any = resource
                .resource
                .ok_or_else(|| format!("resource {name:?} has no body"))?;
            if any.type_url != response.type_url {
                return Err(format!(
                    "resource {name:?} has type {:?} in a response of type {kind}",
                    any.type_url
                ));
            }
            if wanted(&name) {
                resources.push(ReceivedResource {
                    name,
                    version: resource.version,
                    body: any.value,
                });
            }
        }
        let removed: Vec<Arc<str>> = response
            .removed_resources
            .into_iter()
            .map(Arc::from)
            .collect();
        if let Some(name) = removed.iter().find(|name| seen.contains(*name)) {
            return Err(format!(
                "resource {name:?} is both sent and removed in one response"
            ));
        }
        Ok(Received {
            kind,
            version: response.system_version_info,
            resources,
            removed,
            nonce: response.nonce,
        })
    }

    /// Returns a type's first request on this stream; `None` without a subscription or a stream.
    fn open(&mut self, kind: TypeUrl) -> Option<DeltaDiscoveryRequest> {
        let state = &mut self.types[kind.index()];
        if !self.connected || (!state.wildcard && state.named.is_empty()) {
            return None;
        }
        state.opened = true;
        let mut subscribe: Vec<String> = state.named.iter().map(|name| name.to_string()).collect();
        if state.wildcard && !subscribe.is_empty() {
            subscribe.push(WILDCARD.to_owned());
        }
        let held = state
            .held
            .iter()
            .map(|(name, version)| (name.to_string(), version.clone()));
        Some(DeltaDiscoveryRequest {
            node: self.node.take(),
            type_url: kind.to_string(),
            resource_names_subscribe: subscribe,
            initial_resource_versions: held.collect(),
            ..Default::default()
        })
    }

    fn request(
        &self,
        kind: TypeUrl,
        fill: impl FnOnce(&mut DeltaDiscoveryRequest),
    ) -> Option<DeltaDiscoveryRequest> {
        let mut request = DeltaDiscoveryRequest {
            type_url: kind.to_string(),
            ..Default::default()
        };
        fill(&mut request);
        self.connected.then_some(request)
    }
}

fn nack_status(message: String) -> Status {
    Status {
        code: INVALID_ARGUMENT,
        message,
        details: Vec::new(),
    }
}
