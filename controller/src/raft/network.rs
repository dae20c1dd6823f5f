//! Calls to other controllers: a connection each for entries, heartbeats, snapshots and everything else, so that none waits for another.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use rustls::pki_types::ServerName;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use xds_api::maille::v1 as proto;
use xds_api::maille::v1::peer_client::PeerClient;

use super::addresses::AddressBook;
use super::state_machine::SnapshotData;
use super::types::{NodeId, Peer, Types, Vote};
use super::wire::{self, WireError};
use crate::peer_ca::SERVER_NAME;
use crate::store::snapshot::SnapshotFile;
use crate::tls::Connector;

/// The largest message taken from a peer: a group of entries, or one entry of the largest size, with its frame.
pub(super) const MAX_MESSAGE_SIZE: usize = 24 << 20;
/// Bytes of a snapshot in one message.
const SNAPSHOT_CHUNK_SIZE: usize = 1 << 20;
/// How often a connection is probed, and how long the answer may take: a peer behind a cut cable is given up after both.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Before an absent peer is called again: far below an election, far above a busy loop.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a peer whose disk has no room for a snapshot is left alone, doubled each time up to the second: it takes in what fits before it refuses.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_DISK_FULL_BACKOFF: Duration = Duration::from_secs(30);
/// HTTP/2 windows for entries: a long distance must not throttle them.
const WINDOW_SIZE: u32 = 8 << 20;

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ChannelKind {
    Entries,
    Heartbeats,
    Snapshots,
    Control,
}

/// Who we are to others.
#[derive(Debug, Clone)]
pub(super) struct LocalIdentity {
    pub(super) cluster: String,
    pub(super) node: NodeId,
    pub(super) directory: String,
}

impl LocalIdentity {
    pub(super) fn envelope(&self, to: NodeId, directory: &str) -> proto::Envelope {
        proto::Envelope {
            cluster_id: self.cluster.clone(),
            from_node: self.node,
            to_node: to,
            to_directory: directory.to_owned(),
            from_directory: self.directory.clone(),
            format: wire::FORMAT,
        }
    }
}

/// The connections to all peers. Cheap to clone; connects when first used and again after a loss.
#[derive(Debug, Clone)]
pub(super) struct PeerConnections {
    connector: Connector,
    addresses: Arc<Mutex<AddressBook>>,
    pub(super) channels: Arc<Mutex<HashMap<(String, ChannelKind), Channel>>>,
}

impl PeerConnections {
    pub(super) fn new(tls: Arc<rustls::ClientConfig>) -> Self {
        let name = ServerName::try_from(SERVER_NAME).expect("a constant DNS name");
        Self {
            connector: Connector::new(tls, name),
            addresses: Arc::default(),
            channels: Arc::default(),
        }
    }

    /// The client for an address. Must be called within the runtime that is to drive the connection.
    pub(super) fn client(
        &self,
        address: &str,
        kind: ChannelKind,
    ) -> Result<PeerClient<Channel>, String> {
        let key = (address.to_owned(), kind);
        let mut channels = self.channels.lock().expect("held for look-ups only");
        let channel = match channels.get(&key) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.connect(address)?;
                channels.insert(key, channel.clone());
                channel
            }
        };
        Ok(PeerClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_SIZE)
            .max_encoding_message_size(MAX_MESSAGE_SIZE))
    }

    /// Returns the client for a member's current address. Must be called like `client`.
    pub(super) fn member_client(
        &self,
        peer: &Peer,
        kind: ChannelKind,
    ) -> Result<PeerClient<Channel>, String> {
        let address = self.addresses().address_of(peer);
        self.client(&address, kind)
    }

    /// Locks the members' addresses.
    pub(super) fn addresses(&self) -> MutexGuard<'_, AddressBook> {
        self.addresses.lock().expect("held for look-ups only")
    }

    /// Closes the connections to addresses that no member has.
    pub(super) fn close_unused(&self) {
        let used = self.addresses().current();
        let mut channels = self.channels.lock().expect("held for look-ups only");
        channels.retain(|(address, _), _| used.contains(address));
    }

    fn connect(&self, address: &str) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|e| format!("`{address}` is not a valid address: {e}"))?;
        let endpoint = endpoint
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_SIZE)
            .initial_connection_window_size(WINDOW_SIZE);
        Ok(endpoint.connect_with_connector_lazy(self.connector.clone()))
    }
}

/// The answer to a call, where it comes within `limit`. tonic's own timeout counts only once there is a connection, and calls to a host that is silent wait
/// for one in turn.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(timeout, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no response within {timeout:?}"
        ))),
    }
}

/// Makes openraft's clients.
#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) connections: PeerConnections,
    pub(super) local: LocalIdentity,
}

/// openraft's client for one peer.
#[derive(Debug)]
pub(super) struct PeerNetwork {
    network: Network,
    target: NodeId,
    peer: Peer,
    kind: ChannelKind,
    /// How long it is left alone when it has no room for a snapshot.
    disk_full_backoff: Duration,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, node: &Peer) -> PeerNetwork {
        self.client(target, node, ChannelKind::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Peer) -> PeerNetwork {
        self.client(target, node, ChannelKind::Heartbeats)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Peer) -> PeerNetwork {
        self.client(target, node, ChannelKind::Snapshots)
    }
}

impl Network {
    fn client(&self, target: NodeId, peer: &Peer, kind: ChannelKind) -> PeerNetwork {
        PeerNetwork {
            network: self.clone(),
            target,
            peer: peer.clone(),
            kind,
            disk_full_backoff: DISK_FULL_BACKOFF,
        }
    }
}

impl PeerNetwork {
    fn client(&self, kind: ChannelKind) -> Result<PeerClient<Channel>, RPCError<Types>> {
        let client = self.network.connections.member_client(&self.peer, kind);
        client.map_err(|text| RPCError::Unreachable(Unreachable::from_string(text)))
    }

    /// Who calls whom.
    fn envelope(&self) -> proto::Envelope {
        let local = &self.network.local;
        local.envelope(self.target, &self.peer.directory)
    }

    fn message(&self, payload: bytes::Bytes) -> proto::RaftMessage {
        proto::RaftMessage {
            envelope: Some(self.envelope()),
            payload,
        }
    }

    fn request(&self, payload: bytes::Bytes, option: &RPCOption) -> Request<proto::RaftMessage> {
        let mut request = Request::new(self.message(payload));
        request.set_timeout(option.soft_ttl());
        request
    }
}

/// A peer that cannot be reached is left alone for a while; any other failure is tried again at once.
fn to_rpc_error(status: Status) -> RPCError<Types> {
    match status.code() {
        Code::Unavailable | Code::FailedPrecondition => {
            RPCError::Unreachable(Unreachable::new(&status))
        }
        _ => RPCError::Network(NetworkError::new(&status)),
    }
}

fn decode_error(error: WireError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftNetworkV2<Types> for PeerNetwork {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let mut responses = self
            .stream_append(Box::pin(stream::once(async { rpc })), option)
            .await?;
        match responses.next().await {
            Some(response) => Ok(response?.into()),
            None => Err(RPCError::Network(NetworkError::from_string(
                "the peer closed the stream without a response",
            ))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + openraft::OptionalSend + Unpin + 'static,
    {
        let mut first = Some(self.envelope());
        // The first message says who calls whom, for the whole stream.
        let messages = input.map(move |request| proto::RaftMessage {
            envelope: first.take(),
            payload: wire::encode_append(request),
        });
        Box::pin(async move {
            let mut client = self.client(self.kind)?;
            let responses = match client.append(messages).await {
                Ok(responses) => responses.into_inner(),
                Err(status) => {
                    // openraft's own back-off runs as it makes the next message, and a call that finds nobody asks for none.
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    return Err(to_rpc_error(status));
                }
            };
            let responses = responses.map(|message| {
                let message = message.map_err(to_rpc_error)?;
                wire::decode_append_response(message.payload).map_err(decode_error)
            });
            Ok(responses.boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = self.request(wire::encode_vote(&rpc), &option);
        let response = self
            .client(ChannelKind::Control)?
            .vote(request)
            .await
            .map_err(to_rpc_error)?;
        wire::decode_vote_response(response.into_inner().payload).map_err(decode_error)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = self.request(wire::encode_vote(&rpc), &option);
        let response = self
            .client(ChannelKind::Control)?
            .pre_vote(request)
            .await
            .map_err(to_rpc_error)?;
        wire::decode_vote_response(response.into_inner().payload).map_err(decode_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + openraft::OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotData::Published(file) = snapshot.snapshot else {
            let text = "cannot send an unverified snapshot";
            return Err(StreamingError::Network(NetworkError::from_string(text)));
        };
        let first = proto::SnapshotPart {
            envelope: Some(self.envelope()),
            header: wire::encode_snapshot(&vote, &snapshot.meta),
            data: bytes::Bytes::new(),
        };
        let parts = stream::once(async { first }).chain(snapshot_chunks(file));
        let mut client = self.client(ChannelKind::Snapshots)?;
        let mut request = Request::new(parts);
        request.set_timeout(option.soft_ttl());
        let backoff = &mut self.disk_full_backoff;
        let sending = async {
            let response = client.install_snapshot(request).await;
            match &response {
                Err(status) if status.code() == Code::ResourceExhausted => {
                    tokio::time::sleep(*backoff).await;
                    *backoff = (*backoff * 2).min(MAX_DISK_FULL_BACKOFF);
                }
                _ => *backoff = DISK_FULL_BACKOFF,
            }
            response
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = sending => {
                let response = response.map_err(to_rpc_error)?;
                Ok(wire::decode_snapshot_response(response.into_inner().payload).map_err(decode_error)?)
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = self.request(wire::encode_transfer(&rpc), &option);
        let response = self
            .client(ChannelKind::Control)?
            .transfer_leader(request)
            .await
            .map_err(to_rpc_error)?;
        wire::decode_transfer_response(response.into_inner().payload).map_err(decode_error)
    }

    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

/// The file in pieces. A piece that cannot be read ends the stream early, and the receiver's checksums refuse what came.
pub(super) fn snapshot_chunks(
    file: SnapshotFile,
) -> impl Stream<Item = proto::SnapshotPart> + Send + 'static {
    stream::unfold((file, 0u64), |(file, offset)| async move {
        let reader = file.clone();
        let read =
            tokio::task::spawn_blocking(move || reader.read_raw(offset, SNAPSHOT_CHUNK_SIZE)).await;
        let data = match read {
            Ok(Ok(data)) if !data.is_empty() => data,
            Ok(Ok(_)) => return None,
            Ok(Err(error)) => {
                tracing::error!(
                    error = error.full_text(),
                    "cannot read a snapshot to send to a peer"
                );
                return None;
            }
            Err(error) => {
                tracing::error!(%error, "reading a snapshot was interrupted");
                return None;
            }
        };
        let next = offset + data.len() as u64;
        let part = proto::SnapshotPart {
            envelope: None,
            header: bytes::Bytes::new(),
            data,
        };
        Some((part, (file, next)))
    })
}
