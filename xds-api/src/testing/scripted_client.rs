//! A scripted client for either protocol variant, which counts requests and responses.

use std::collections::{BTreeMap, BTreeSet};

use tonic::transport::Channel;
use tonic::{Code, Status};

use super::RawStream;
use crate::envoy::config::cluster::v3::Cluster;
use crate::envoy::config::core::v3::{Node, TypedExtensionConfig};
use crate::envoy::config::endpoint::v3::ClusterLoadAssignment;
use crate::envoy::config::listener::v3::Listener;
use crate::envoy::config::route::v3::RouteConfiguration;
use crate::envoy::extensions::transport_sockets::tls::v3::Secret;
use crate::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse, Resource,
    ResourceError,
};
use crate::google::protobuf::Any;
use crate::xds::server::XdsVariant;
use crate::xds::services::Service;
use crate::xds::type_url::{Served, TypeUrl};

#[derive(Debug)]
enum VariantStream {
    Delta(RawStream<DeltaDiscoveryRequest, DeltaDiscoveryResponse>),
    Sotw(RawStream<DiscoveryRequest, DiscoveryResponse>),
}

/// A response of either protocol variant.
#[derive(Debug, Clone)]
pub struct ScriptedResponse {
    /// The resource type.
    pub kind: TypeUrl,
    /// The version of the whole response.
    pub version: String,
    /// The nonce that an ACK or NACK must carry.
    pub nonce: String,
    /// The resources, by name.
    pub resources: BTreeMap<String, Any>,
    /// The names of removed resources. Delta only.
    pub removed: Vec<String>,
    /// The requested names that do not exist.
    pub missing: Vec<String>,
}

impl ScriptedResponse {
    /// Returns the resource names, sorted.
    pub fn names(&self) -> Vec<&str> {
        self.resources.keys().map(String::as_str).collect()
    }
}

/// A client with one stream, which sends full name lists or deltas, depending on the variant.
#[derive(Debug)]
pub struct ScriptedClient {
    stream: VariantStream,
    subscribed: BTreeMap<TypeUrl, BTreeSet<String>>,
    nonces: BTreeMap<TypeUrl, String>,
    /// The number of requests sent, including ACKs.
    pub requests: usize,
    /// The number of responses received.
    pub responses: usize,
}

impl ScriptedClient {
    /// Opens a stream that subscribes to these names. Fails if the server rejects it.
    pub async fn open(
        channel: Channel,
        node: Node,
        service: &Service,
        variant: XdsVariant,
        kind: TypeUrl,
        names: &[impl AsRef<str>],
    ) -> Result<Self, Status> {
        let (path, subscribed) = (service.path(variant), to_set(names));
        let (node, type_url) = (Some(node), kind.to_string());
        let stream = match variant {
            XdsVariant::Delta => {
                let first = DeltaDiscoveryRequest {
                    node,
                    type_url,
                    resource_names_subscribe: subscribed.iter().cloned().collect(),
                    ..Default::default()
                };
                VariantStream::Delta(RawStream::open(channel, &path, first).await?)
            }
            XdsVariant::StateOfTheWorld => {
                let first = DiscoveryRequest {
                    node,
                    type_url,
                    resource_names: subscribed.iter().cloned().collect(),
                    ..Default::default()
                };
                VariantStream::Sotw(RawStream::open(channel, &path, first).await?)
            }
        };
        Ok(Self {
            stream,
            subscribed: BTreeMap::from([(kind, subscribed)]),
            nonces: BTreeMap::new(),
            requests: 1,
            responses: 0,
        })
    }

    /// Replaces the subscription of a type with these names.
    pub async fn set_subscription(
        &mut self,
        kind: TypeUrl,
        names: &[impl AsRef<str>],
    ) -> Result<(), Status> {
        let before = self
            .subscribed
            .insert(kind, to_set(names))
            .unwrap_or_default();
        self.requests += 1;
        let VariantStream::Delta(stream) = &self.stream else {
            return self.send_list(kind).await;
        };
        let current = &self.subscribed[&kind];
        let request = DeltaDiscoveryRequest {
            type_url: kind.to_string(),
            resource_names_subscribe: current.difference(&before).cloned().collect(),
            resource_names_unsubscribe: before.difference(current).cloned().collect(),
            ..Default::default()
        };
        stream.send(request).await
    }

    /// Sends a type's full subscription with the nonce of its last response.
    async fn send_list(&self, kind: TypeUrl) -> Result<(), Status> {
        let nonce = self.nonces.get(&kind).map(String::as_str);
        self.send_with_nonce(kind, nonce.unwrap_or_default()).await
    }

    /// Sends a type's full subscription with the given nonce. Fails on a delta stream.
    pub async fn send_with_nonce(&self, kind: TypeUrl, nonce: &str) -> Result<(), Status> {
        let VariantStream::Sotw(stream) = &self.stream else {
            return Err(Status::failed_precondition(
                "a delta stream cannot send a full subscription",
            ));
        };
        let names = self.subscribed.get(&kind).into_iter().flatten();
        let request = DiscoveryRequest {
            type_url: kind.to_string(),
            resource_names: names.cloned().collect(),
            response_nonce: nonce.to_owned(),
            ..Default::default()
        };
        stream.send(request).await
    }

    /// Receives a response without acknowledging it. Also fails if the response is malformed.
    pub async fn receive(&mut self) -> Result<ScriptedResponse, Status> {
        let response = match &mut self.stream {
            VariantStream::Delta(stream) => from_delta(stream.receive().await?)?,
            VariantStream::Sotw(stream) => from_sotw(stream.receive().await?)?,
        };
        self.responses += 1;
        self.nonces.insert(response.kind, response.nonce.clone());
        Ok(response)
    }

    /// Acknowledges a type's last response.
    pub async fn ack(&mut self, kind: TypeUrl) -> Result<(), Status> {
        self.requests += 1;
        let VariantStream::Delta(stream) = &self.stream else {
            return self.send_list(kind).await;
        };
        let request = DeltaDiscoveryRequest {
            type_url: kind.to_string(),
            response_nonce: self.nonces.get(&kind).cloned().unwrap_or_default(),
            ..Default::default()
        };
        stream.send(request).await
    }

    /// Receives and acknowledges one response.
    pub async fn receive_and_ack(&mut self) -> Result<ScriptedResponse, Status> {
        let response = self.receive().await?;
        self.ack(response.kind).await?;
        Ok(response)
    }

    /// Returns the next response of a type, acknowledging it and all earlier ones.
    pub async fn ack_until_type(&mut self, kind: TypeUrl) -> Result<ScriptedResponse, Status> {
        loop {
            let response = self.receive_and_ack().await?;
            if response.kind == kind {
                return Ok(response);
            }
        }
    }
}

fn to_set(names: &[impl AsRef<str>]) -> BTreeSet<String> {
    names.iter().map(|name| name.as_ref().to_owned()).collect()
}

fn from_delta(response: DeltaDiscoveryResponse) -> Result<ScriptedResponse, Status> {
    let body = |resource: Resource| match resource.resource {
        Some(any) => Ok((resource.name, any)),
        None => Err(malformed(&resource.name, "has no body")),
    };
    Ok(ScriptedResponse {
        kind: parse_kind(&response.type_url)?,
        version: response.system_version_info,
        nonce: response.nonce,
        resources: by_name(response.resources.into_iter().map(body))?,
        removed: response.removed_resources,
        missing: missing_names(response.resource_errors)?,
    })
}

fn from_sotw(response: DiscoveryResponse) -> Result<ScriptedResponse, Status> {
    let kind = parse_kind(&response.type_url)?;
    let named = |any: Any| Ok((resource_name(kind, &any)?, any));
    Ok(ScriptedResponse {
        kind,
        version: response.version_info,
        nonce: response.nonce,
        resources: by_name(response.resources.into_iter().map(named))?,
        removed: Vec::new(),
        missing: missing_names(response.resource_errors)?,
    })
}

fn by_name(
    resources: impl Iterator<Item = Result<(String, Any), Status>>,
) -> Result<BTreeMap<String, Any>, Status> {
    let mut map = BTreeMap::new();
    for resource in resources {
        let (name, any) = resource?;
        if map.contains_key(&name) {
            return Err(malformed(&name, "appears twice"));
        }
        map.insert(name, any);
    }
    Ok(map)
}

fn missing_names(errors: Vec<ResourceError>) -> Result<Vec<String>, Status> {
    let name = |error: ResourceError| {
        let name = error.resource_name.unwrap_or_default().name;
        match error.error_detail {
            Some(status) if status.code == Code::NotFound as i32 => Ok(name),
            other => Err(malformed(
                &name,
                &format!("has an error other than NOT_FOUND: {other:?}"),
            )),
        }
    };
    errors.into_iter().map(name).collect()
}

fn parse_kind(type_url: &str) -> Result<TypeUrl, Status> {
    TypeUrl::parse(type_url).ok_or_else(|| malformed(type_url, "is not a supported type"))
}

/// Decodes the name of a resource.
fn resource_name(kind: TypeUrl, any: &Any) -> Result<String, Status> {
    fn decode<M: Served>(any: &Any) -> Result<M, Status> {
        if any.type_url != M::TYPE.as_str() {
            return Err(malformed(&any.type_url, "differs from the response's type"));
        }
        M::decode(&*any.value).map_err(|error| malformed(&any.type_url, &error.to_string()))
    }
    Ok(match kind {
        TypeUrl::Cluster => decode::<Cluster>(any)?.name,
        TypeUrl::Endpoints => decode::<ClusterLoadAssignment>(any)?.cluster_name,
        TypeUrl::Secret => decode::<Secret>(any)?.name,
        TypeUrl::Listener => decode::<Listener>(any)?.name,
        TypeUrl::Extension => decode::<TypedExtensionConfig>(any)?.name,
        TypeUrl::Route => decode::<RouteConfiguration>(any)?.name,
    })
}

fn malformed(subject: &str, reason: &str) -> Status {
    Status::internal(format!("malformed response: {subject:?} {reason}"))
}
