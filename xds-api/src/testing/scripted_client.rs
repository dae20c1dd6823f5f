//! A client that speaks either form by hand, and counts what is said.

use std::collections::{BTreeMap, BTreeSet};

use tonic::transport::Channel;
use tonic::{Code, Status};

use super::RawStream;
use crate::conversation::Form;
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
use crate::services::Service;
use crate::type_url::{Served, TypeUrl};

#[derive(Debug)]
enum Stream {
    Delta(RawStream<DeltaDiscoveryRequest, DeltaDiscoveryResponse>),
    State(RawStream<DiscoveryRequest, DiscoveryResponse>),
}

/// A response of either form.
#[derive(Debug, Clone)]
pub struct Heard {
    /// The type of what is in it.
    pub kind: TypeUrl,
    /// The version of the whole response.
    pub version: String,
    /// What answers to it bear.
    pub nonce: String,
    /// By name.
    pub resources: BTreeMap<String, Any>,
    /// The names of what is gone, which only deltas say.
    pub removed: Vec<String>,
    /// The names that were asked for in vain.
    pub missing: Vec<String>,
}

impl Heard {
    /// The names of the resources in it, sorted.
    pub fn names(&self) -> Vec<&str> {
        self.resources.keys().map(String::as_str).collect()
    }
}

/// A client with one stream. It lists all that it wants of a type, or says the differences.
#[derive(Debug)]
pub struct Talk {
    stream: Stream,
    wanted: BTreeMap<TypeUrl, BTreeSet<String>>,
    nonces: BTreeMap<TypeUrl, String>,
    /// How many requests it has sent, acknowledgements included.
    pub requests: usize,
    /// How many responses have come.
    pub responses: usize,
}

impl Talk {
    /// Opens a stream with a request for these names. An error where the server refuses it.
    pub async fn open(
        channel: Channel,
        node: Node,
        service: &Service,
        form: Form,
        kind: TypeUrl,
        names: &[impl AsRef<str>],
    ) -> Result<Self, Status> {
        let (path, wanted) = (service.path(form), set(names));
        let (node, type_url) = (Some(node), kind.to_string());
        let stream = match form {
            Form::Delta => {
                let first = DeltaDiscoveryRequest {
                    node,
                    type_url,
                    resource_names_subscribe: wanted.iter().cloned().collect(),
                    ..Default::default()
                };
                Stream::Delta(RawStream::open(channel, &path, first).await?)
            }
            Form::StateOfTheWorld => {
                let first = DiscoveryRequest {
                    node,
                    type_url,
                    resource_names: wanted.iter().cloned().collect(),
                    ..Default::default()
                };
                Stream::State(RawStream::open(channel, &path, first).await?)
            }
        };
        Ok(Self {
            stream,
            wanted: BTreeMap::from([(kind, wanted)]),
            nonces: BTreeMap::new(),
            requests: 1,
            responses: 0,
        })
    }

    /// Wants these names of a type, and no others any more.
    pub async fn want(&mut self, kind: TypeUrl, names: &[impl AsRef<str>]) -> Result<(), Status> {
        let before = self.wanted.insert(kind, set(names)).unwrap_or_default();
        self.requests += 1;
        let Stream::Delta(stream) = &self.stream else {
            return self.list(kind).await;
        };
        let now = &self.wanted[&kind];
        let request = DeltaDiscoveryRequest {
            type_url: kind.to_string(),
            resource_names_subscribe: now.difference(&before).cloned().collect(),
            resource_names_unsubscribe: before.difference(now).cloned().collect(),
            ..Default::default()
        };
        stream.send(request).await
    }

    /// Lists all that is wanted of a type, with the nonce of its last response.
    async fn list(&self, kind: TypeUrl) -> Result<(), Status> {
        let nonce = self.nonces.get(&kind).map(String::as_str);
        self.say(kind, nonce.unwrap_or_default()).await
    }

    /// Lists all that is wanted of a type, with any nonce. An error in deltas, which have no lists.
    pub async fn say(&self, kind: TypeUrl, nonce: &str) -> Result<(), Status> {
        let Stream::State(stream) = &self.stream else {
            return Err(Status::failed_precondition("deltas have no lists"));
        };
        let names = self.wanted.get(&kind).into_iter().flatten();
        let request = DiscoveryRequest {
            type_url: kind.to_string(),
            resource_names: names.cloned().collect(),
            response_nonce: nonce.to_owned(),
            ..Default::default()
        };
        stream.send(request).await
    }

    /// The next response, not yet acknowledged. An error, too, where no client could take it.
    pub async fn hear(&mut self) -> Result<Heard, Status> {
        let heard = match &mut self.stream {
            Stream::Delta(stream) => of_delta(stream.receive().await?)?,
            Stream::State(stream) => of_state(stream.receive().await?)?,
        };
        self.responses += 1;
        self.nonces.insert(heard.kind, heard.nonce.clone());
        Ok(heard)
    }

    /// Acknowledges a type's last response.
    pub async fn ack(&mut self, kind: TypeUrl) -> Result<(), Status> {
        self.requests += 1;
        let Stream::Delta(stream) = &self.stream else {
            return self.list(kind).await;
        };
        let request = DeltaDiscoveryRequest {
            type_url: kind.to_string(),
            response_nonce: self.nonces.get(&kind).cloned().unwrap_or_default(),
            ..Default::default()
        };
        stream.send(request).await
    }

    /// Hears and acknowledges one response.
    pub async fn take(&mut self) -> Result<Heard, Status> {
        let heard = self.hear().await?;
        self.ack(heard.kind).await?;
        Ok(heard)
    }

    /// The next response of a type; what comes before it is acknowledged too.
    pub async fn take_of(&mut self, kind: TypeUrl) -> Result<Heard, Status> {
        loop {
            let heard = self.take().await?;
            if heard.kind == kind {
                return Ok(heard);
            }
        }
    }
}

fn set(names: &[impl AsRef<str>]) -> BTreeSet<String> {
    names.iter().map(|name| name.as_ref().to_owned()).collect()
}

fn of_delta(response: DeltaDiscoveryResponse) -> Result<Heard, Status> {
    let body = |one: Resource| match one.resource {
        Some(any) => Ok((one.name, any)),
        None => Err(wrong(&one.name, "has no body")),
    };
    Ok(Heard {
        kind: kind(&response.type_url)?,
        version: response.system_version_info,
        nonce: response.nonce,
        resources: by_name(response.resources.into_iter().map(body))?,
        removed: response.removed_resources,
        missing: missing(response.resource_errors)?,
    })
}

fn of_state(response: DiscoveryResponse) -> Result<Heard, Status> {
    let kind = kind(&response.type_url)?;
    let named = |any: Any| Ok((name(kind, &any)?, any));
    Ok(Heard {
        kind,
        version: response.version_info,
        nonce: response.nonce,
        resources: by_name(response.resources.into_iter().map(named))?,
        removed: Vec::new(),
        missing: missing(response.resource_errors)?,
    })
}

fn by_name(
    resources: impl Iterator<Item = Result<(String, Any), Status>>,
) -> Result<BTreeMap<String, Any>, Status> {
    let mut all = BTreeMap::new();
    for resource in resources {
        let (name, any) = resource?;
        if all.contains_key(&name) {
            return Err(wrong(&name, "is there twice"));
        }
        all.insert(name, any);
    }
    Ok(all)
}

fn missing(errors: Vec<ResourceError>) -> Result<Vec<String>, Status> {
    let name = |error: ResourceError| {
        let name = error.resource_name.unwrap_or_default().name;
        match error.error_detail {
            Some(status) if status.code == Code::NotFound as i32 => Ok(name),
            other => Err(wrong(&name, &format!("is not just missing: {other:?}"))),
        }
    };
    errors.into_iter().map(name).collect()
}

fn kind(type_url: &str) -> Result<TypeUrl, Status> {
    TypeUrl::parse(type_url).ok_or_else(|| wrong(type_url, "is no type of ours"))
}

/// The name that stands in a resource.
fn name(kind: TypeUrl, any: &Any) -> Result<String, Status> {
    fn read<M: Served>(any: &Any) -> Result<M, Status> {
        if any.type_url != M::TYPE.as_str() {
            return Err(wrong(&any.type_url, "is another type than the response's"));
        }
        M::decode(&*any.value).map_err(|failure| wrong(&any.type_url, &failure.to_string()))
    }
    Ok(match kind {
        TypeUrl::Cluster => read::<Cluster>(any)?.name,
        TypeUrl::Endpoints => read::<ClusterLoadAssignment>(any)?.cluster_name,
        TypeUrl::Secret => read::<Secret>(any)?.name,
        TypeUrl::Listener => read::<Listener>(any)?.name,
        TypeUrl::Extension => read::<TypedExtensionConfig>(any)?.name,
        TypeUrl::Route => read::<RouteConfiguration>(any)?.name,
    })
}

fn wrong(what: &str, why: &str) -> Status {
    Status::internal(format!(
        "a response that no client could take: {what:?} {why}"
    ))
}
