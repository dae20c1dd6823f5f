//! What the clients of this controller were sent, and what they said to it: client status, of CSDS.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;
use xds_api::conversation::{Stand, Standing};
use xds_api::envoy::admin::v3::{ClientResourceStatus, UpdateFailureState};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::status::v3::client_config::GenericXdsConfig;
use xds_api::envoy::service::status::v3::{ClientConfig, ConfigStatus};
use xds_api::google::protobuf::Any;

use super::XdsShared;
use super::query::{StreamContext, StreamQuery};

/// All that one answer may be. A whole mesh at a few clients, or the names of what thousands hold.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Which clients are asked for, by their nodes: `<namespace>/<workload>`.
pub(super) type NodeFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

struct ClientStatusQuery {
    filter: NodeFilter,
    contents: bool,
    /// Bytes that the answer has taken so far.
    used_bytes: AtomicUsize,
    replies: mpsc::Sender<StatusReply>,
}

#[derive(Debug)]
enum StatusReply {
    /// It is not asked for.
    NotSelected,
    Config(Box<ClientConfig>),
    TooLarge,
}

impl fmt::Debug for ClientStatusQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientStatus")
    }
}

impl StreamQuery for ClientStatusQuery {
    fn respond(&self, stream: StreamContext<'_>) {
        // There is room for every stream that was asked; one that came since is not missed.
        drop(self.replies.try_send(self.reply(stream)));
    }
}

impl ClientStatusQuery {
    fn reply(&self, stream: StreamContext<'_>) -> StatusReply {
        if !(self.filter)(stream.handle.node()) {
            return StatusReply::NotSelected;
        }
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

/// The status of the clients that are chosen, by node, one for each of their streams; and how many streams did not answer.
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
        StatusReply::NotSelected => {}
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

/// One stream. A client's metadata and features are left out: they are its own, and have no bound but a request's.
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

/// Of what was refused the client has an older version still, if any; what is known is the one that it refused.
fn generic_config(state: Stand, body: Option<Any>) -> GenericXdsConfig {
    use {ClientResourceStatus as Client, ConfigStatus as Server};
    let (client, server) = match &state.standing {
        Standing::Requested => (Client::Requested, Server::NotSent),
        Standing::Absent => (Client::DoesNotExist, Server::NotSent),
        Standing::Sent => (Client::Requested, Server::Stale),
        Standing::Accepted => (Client::Acked, Server::Synced),
        Standing::Refused(_) => (Client::Nacked, Server::Error),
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
        Standing::Refused(details) => {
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
