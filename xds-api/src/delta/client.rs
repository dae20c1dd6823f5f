//! The client's half: keeps what was asked for and what is held, across streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::conversation::WILDCARD;
use crate::envoy::config::core::v3::Node;
use crate::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use crate::google::rpc::Status;
use crate::type_url::TypeUrl;

/// The gRPC code of a NACK: the response was not acceptable.
const INVALID_ARGUMENT: i32 = 3;

/// The order of first requests on a stream: what is asked for by name comes first, since it decides what `*` means.
const SUBSCRIBE_ORDER: [TypeUrl; TypeUrl::ALL.len()] = [
    TypeUrl::Listener,
    TypeUrl::Secret,
    TypeUrl::Cluster,
    TypeUrl::Endpoints,
    TypeUrl::Extension,
    TypeUrl::Route,
];

/// A resource as it arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrived {
    /// Its name.
    pub name: Arc<str>,
    /// The server's version of it.
    pub version: String,
    /// The message's bytes.
    pub body: Bytes,
}

/// A well-formed response: look at it, then say [`Client::accept`] or [`Client::reject`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Received {
    /// Its type.
    pub kind: TypeUrl,
    /// `system_version_info`.
    pub version: String,
    /// What was asked for and has come.
    pub resources: Vec<Arrived>,
    /// What is not there any more, or never was.
    pub removed: Vec<Arc<str>>,
    nonce: String,
}

/// A response that makes no sense, and the NACK to send.
#[derive(Debug, Clone, PartialEq)]
pub struct Rejected {
    /// What was wrong with it.
    pub reason: String,
    /// The answer.
    pub request: Box<DeltaDiscoveryRequest>,
}

/// One type's state.
#[derive(Debug, Default)]
struct TypeState {
    wildcard: bool,
    named: BTreeSet<Arc<str>>,
    held: BTreeMap<Arc<str>, String>,
    /// Whether this stream has seen a request of this type.
    opened: bool,
}

/// A client's subscriptions and the versions that it holds. Lives longer than a stream.
#[derive(Debug, Default)]
pub struct Client {
    types: [TypeState; TypeUrl::ALL.len()],
    /// The node, until the stream's first request has carried it.
    node: Option<Node>,
    connected: bool,
}

impl Client {
    /// A client that wants and holds nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Notes a resource that is held from an earlier life, for example from disk.
    pub fn restore(&mut self, kind: TypeUrl, name: Arc<str>, version: String) {
        self.types[kind.index()].held.insert(name, version);
    }

    /// The names subscribed to.
    pub fn names(&self, kind: TypeUrl) -> &BTreeSet<Arc<str>> {
        &self.types[kind.index()].named
    }

    /// What is held, with versions.
    pub fn held(&self, kind: TypeUrl) -> &BTreeMap<Arc<str>, String> {
        &self.types[kind.index()].held
    }

    /// Begins a stream: the requests to send at once, in order.
    pub fn connect(&mut self, node: Node) -> Vec<DeltaDiscoveryRequest> {
        self.node = Some(node);
        self.connected = true;
        self.types.iter_mut().for_each(|state| state.opened = false);
        SUBSCRIBE_ORDER
            .into_iter()
            .filter_map(|kind| self.open(kind))
            .collect()
    }

    /// Notes that the stream is gone. Subscriptions and what is held stay.
    pub fn disconnect(&mut self) {
        self.connected = false;
    }

    /// Asks for names; asking again for one makes the server send it again. The request to send now, if any.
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

    /// Asks for all there is of a type. The request to send now, if any.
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

    /// Asks no more for names, and forgets what `*` does not cover. The request to send now, if any.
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

    /// Reads a response.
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

    /// Takes all of a response; the ACK to send.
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

    /// Refuses a response, but for the resources in `taken`; the NACK to send. What was held of the rest stays held.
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

    /// Refuses a resource that was taken, as long as the response that held it is unanswered; the NACK to send in place of `acknowledgement`. It
    /// counts as not held, so that the next stream sends it again.
    pub fn take_back(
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
                resources.push(Arrived {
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

    /// A type's first request on this stream; `None` where nothing of it is wanted or there is no stream.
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
