//! CSDS (Client Status Discovery Service): the config sent to this controller's clients, and their
//! ACKs and NACKs.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;
use xds_api::envoy::admin::v3::{ClientResourceStatus, UpdateFailureState};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::status::v3::client_config::GenericXdsConfig;
use xds_api::envoy::service::status::v3::{ClientConfig, ConfigStatus};
use xds_api::google::protobuf::Any;
use xds_api::server::{ResourceState, ResourceStatus};

use super::XdsShared;
use super::query::{StreamContext, StreamQuery};
use crate::interest::StreamId;

/// Fits the whole mesh for a few clients, or the resource names for thousands.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Selects clients by node (`<namespace>/<workload>`).
pub type NodeFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

struct ClientStatusQuery {
    filter: NodeFilter,
    contents: bool,
    /// The size of the response so far.
    used_bytes: AtomicUsize,
    replies: mpsc::Sender<StatusReply>,
}

#[derive(Debug)]
enum StatusReply {
    Config(Box<ClientConfig>),
    TooLarge,
}

impl fmt::Debug for ClientStatusQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientStatusQuery")
    }
}

impl StreamQuery for ClientStatusQuery {
    fn selects(&self, _stream: StreamId, node: &str) -> bool {
        (self.filter)(node)
    }

    fn respond(&self, stream: StreamContext<'_>) {
        // The channel has a slot for each queried stream. Streams opened since can be ignored.
        drop(self.replies.try_send(self.reply(stream)));
    }
}

impl ClientStatusQuery {
    fn reply(&self, stream: StreamContext<'_>) -> StatusReply {
        if self.used_bytes.load(Ordering::Relaxed) > MAX_RESPONSE_BYTES {
            return StatusReply::TooLarge;
        }
        let config = client_config(stream, self.contents);
        let bytes = config.encoded_len();
        match self.used_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes {
            used_bytes if used_bytes > MAX_RESPONSE_BYTES => StatusReply::TooLarge,
            _ => StatusReply::Config(Box::new(config)),
        }
    }
}

/// Returns the status of each selected stream, sorted by node, and the number of streams that did
/// not reply.
pub(super) async fn client_status(
    shared: &XdsShared,
    filter: NodeFilter,
    contents: bool,
) -> Result<(Vec<ClientConfig>, u32), Status> {
    let (mut clients, mut too_large) = (Vec::new(), false);
    let query = |replies| ClientStatusQuery {
        filter,
        contents,
        used_bytes: AtomicUsize::new(0),
        replies,
    };
    let permit = shared.broadcaster.acquire().await;
    let unresponsive = permit.broadcast(query, |reply| match reply {
        StatusReply::Config(client) => clients.push(*client),
        StatusReply::TooLarge => too_large = true,
    });
    let unresponsive = unresponsive.await;
    if too_large {
        return Err(Status::resource_exhausted(format!(
            "the response exceeds {MAX_RESPONSE_BYTES} bytes; match fewer nodes, or set exclude_resource_contents"
        )));
    }
    let id = |client: &ClientConfig| client.node.as_ref().map(|node| node.id.clone());
    clients.sort_by_cached_key(id);
    Ok((clients, unresponsive))
}

/// Returns one stream's status. Omits the node's metadata and features, which the client controls
/// and only the request size limits.
fn client_config(stream: StreamContext<'_>, contents: bool) -> ClientConfig {
    let session = stream.session;
    let node = session.node().map(|node| Node {
        id: node.id.clone(),
        cluster: node.cluster.clone(),
        locality: node.locality.clone(),
        user_agent_name: node.user_agent_name.clone(),
        user_agent_version_type: node.user_agent_version_type.clone(),
        ..Node::default()
    });
    let states = session.resource_states();
    let resources = states.into_iter().map(|state| {
        let sent = contents.then(|| session.sent_resource(stream.cache, &state));
        let body = sent.flatten().map(|resource| Any {
            type_url: state.kind.to_string(),
            value: resource.body().clone(),
        });
        generic_config(state, body)
    });
    ClientConfig {
        node,
        generic_xds_configs: resources.collect(),
    }
}

/// Converts a resource's status. After a NACK the client keeps an older version, if any, but only
/// the rejected one is known.
fn generic_config(state: ResourceState, body: Option<Any>) -> GenericXdsConfig {
    use {ClientResourceStatus as Client, ConfigStatus as Server};
    let (client, server) = match &state.standing {
        ResourceStatus::Requested => (Client::Requested, Server::NotSent),
        ResourceStatus::Absent => (Client::DoesNotExist, Server::NotSent),
        ResourceStatus::Sent => (Client::Requested, Server::Stale),
        ResourceStatus::Accepted => (Client::Acked, Server::Synced),
        ResourceStatus::Refused(_) => (Client::Nacked, Server::Error),
    };
    let version = state.version.map(|version| version.to_string());
    let mut resource = GenericXdsConfig {
        type_url: state.kind.to_string(),
        name: state.name.to_string(),
        config_status: server.into(),
        client_status: client.into(),
        ..GenericXdsConfig::default()
    };
    match state.standing {
        ResourceStatus::Refused(details) => {
            resource.error_state = Some(UpdateFailureState {
                failed_configuration: body,
                details: details.to_string(),
                version_info: version.unwrap_or_default(),
            });
        }
        _ => {
            resource.version_info = version.unwrap_or_default();
            resource.xds_config = body;
        }
    }
    resource
}
