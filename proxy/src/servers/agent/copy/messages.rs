//! The messages of an ADS stream in either protocol variant, reduced to what the copy needs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};
use tokio_util::io::StreamReader;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::{
    DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
};
use xds_api::resource::{Resource, Version};
use xds_api::server::XdsVariant;
use xds_api::services::Service;
use xds_api::type_url::TypeUrl;

/// A gRPC message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;
/// The limit of the native proxy.
pub(super) const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// The request stream of a relayed RPC.
pub(in crate::servers::agent) type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// Returns the protocol variant of an RPC, if it is an ADS stream.
pub(in crate::servers::agent) fn ads_variant(path: &str) -> Option<XdsVariant> {
    let (service, variant) = Service::find(path)?;
    service.kind.is_none().then_some(variant)
}

/// Returns a decoder that splits a stream into gRPC messages, each with its prefix.
pub(super) fn framing() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .length_field_offset(1)
        .length_adjustment(PREFIX_BYTES.cast_signed())
        .num_skip(0)
        .max_frame_length(MAX_MESSAGE_BYTES)
        .new_codec()
}

/// Splits a request stream into its messages.
pub(super) fn split(body: RequestBody) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin {
    let reader = StreamReader::new(body.into_data_stream());
    FramedRead::new(reader, framing()).map_ok(BytesMut::freeze)
}

/// Reverses [`split`].
pub(super) fn join(
    messages: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> RequestBody {
    StreamBody::new(messages.map_ok(Frame::data)).boxed_unsync()
}

/// A discovery request.
#[derive(Debug)]
pub(super) struct ClientRequest {
    pub(super) kind: TypeUrl,
    pub(super) node: Option<Node>,
    /// The nonce of the response that the request acknowledges, unless it is a NACK.
    pub(super) acknowledged: Option<String>,
    pub(super) names: Subscription,
}

#[derive(Debug)]
pub(super) enum Subscription {
    Delta {
        subscribe: Vec<String>,
        unsubscribe: Vec<String>,
        /// The resources that the client has from an earlier stream.
        versions: BTreeMap<String, String>,
    },
    StateOfTheWorld {
        names: Vec<String>,
        /// Whether the client has any resources of this type.
        has_version: bool,
    },
}

impl ClientRequest {
    /// Decodes a gRPC message. Returns `None` for one that the controller will reject or ignore.
    pub(super) fn decode(variant: XdsVariant, message: &[u8]) -> Option<Self> {
        let payload = message.get(PREFIX_BYTES..)?;
        Some(match variant {
            XdsVariant::Delta => {
                let request = DeltaDiscoveryRequest::decode(payload).ok()?;
                Self {
                    kind: TypeUrl::parse(&request.type_url)?,
                    node: request.node,
                    acknowledged: request
                        .error_detail
                        .is_none()
                        .then_some(request.response_nonce),
                    names: Subscription::Delta {
                        subscribe: request.resource_names_subscribe,
                        unsubscribe: request.resource_names_unsubscribe,
                        versions: request.initial_resource_versions,
                    },
                }
            }
            XdsVariant::StateOfTheWorld => {
                let request = DiscoveryRequest::decode(payload).ok()?;
                Self {
                    kind: TypeUrl::parse(&request.type_url)?,
                    node: request.node,
                    acknowledged: request
                        .error_detail
                        .is_none()
                        .then_some(request.response_nonce),
                    names: Subscription::StateOfTheWorld {
                        names: request.resource_names,
                        has_version: !request.version_info.is_empty(),
                    },
                }
            }
        })
    }
}

/// Makes a delta request claim another version of some resources, so that the controller sends
/// them again. Appending keeps the fields that this binary does not know: in protobuf, a later
/// entry of a map replaces an earlier one.
pub(super) fn with_unknown_versions(message: &[u8], names: Vec<String>) -> Bytes {
    let unknown = Version::of(b"").to_string();
    let versions = names.into_iter().map(|name| (name, unknown.clone()));
    let suffix = DeltaDiscoveryRequest {
        initial_resource_versions: versions.collect(),
        ..DeltaDiscoveryRequest::default()
    };
    let payload = [&message[PREFIX_BYTES..], &suffix.encode_to_vec()].concat();
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + payload.len());
    framed.put_u8(0);
    framed.put_u32(u32::try_from(payload.len()).expect("a message is far below 4 GiB"));
    framed.put_slice(&payload);
    framed.freeze()
}

/// A discovery response.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) kind: TypeUrl,
    pub(super) nonce: String,
    pub(super) resources: Vec<Arc<Resource>>,
    pub(super) removed: Removed,
}

#[derive(Debug)]
pub(super) enum Removed {
    Named(Vec<String>),
    /// All of the client's resources of this type that the response omits.
    Omitted,
}

/// Every resource type has its name in field 1.
#[derive(Message)]
struct NamedResource {
    #[prost(string, tag = "1")]
    name: String,
}

impl Update {
    /// Decodes a gRPC message.
    pub(super) fn decode(variant: XdsVariant, message: &[u8]) -> Option<Self> {
        let payload = message.get(PREFIX_BYTES..)?;
        match variant {
            XdsVariant::Delta => Self::from_delta(DeltaDiscoveryResponse::decode(payload).ok()?),
            XdsVariant::StateOfTheWorld => {
                Self::from_sotw(DiscoveryResponse::decode(payload).ok()?)
            }
        }
    }

    pub(super) fn from_delta(response: DeltaDiscoveryResponse) -> Option<Self> {
        let kind = TypeUrl::parse(&response.type_url)?;
        let mut resources = Vec::new();
        for entry in response.resources {
            let resource = Resource::from_bytes(kind, entry.name.into(), &entry.resource?.value);
            resources.push(Arc::new(resource));
        }
        Some(Self {
            kind,
            nonce: response.nonce,
            resources,
            removed: Removed::Named(response.removed_resources),
        })
    }

    fn from_sotw(response: DiscoveryResponse) -> Option<Self> {
        let kind = TypeUrl::parse(&response.type_url)?;
        let mut resources = Vec::new();
        for any in response.resources {
            let name = NamedResource::decode(&any.value[..]).ok()?.name;
            resources.push(Arc::new(Resource::from_bytes(
                kind,
                name.into(),
                &any.value,
            )));
        }
        let removed = match kind {
            TypeUrl::Listener | TypeUrl::Cluster => Removed::Omitted,
            _ => Removed::Named(Vec::new()),
        };
        Some(Self {
            kind,
            nonce: response.nonce,
            resources,
            removed,
        })
    }
}
