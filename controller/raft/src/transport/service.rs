//! The Raft transport's server side: the gRPC service on the peer port.

mod envelope;
mod snapshot;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::Snapshot;
use tonic::transport::server::Router;
use tonic::{Extensions, Request, Response, Status, Streaming};
use xds_api::maille::v1::peer_server::{Peer, PeerServer};
use xds_api::maille::v1::{self as proto, RaftMessage};

use super::link::PeerQueryHandler;
use super::network::{MAX_MESSAGE_SIZE, VoteKind};
use super::wire;
use crate::Raft;
use crate::core::RaftNode;
use crate::leadership::check_quorum;
use crate::propose::{LeaderError, WRITE_TIMEOUT};
use crate::status::require_quorum;
use crate::storage::issuance_archive;
use crate::storage::state_machine::SnapshotData;
use crate::types::{NodeId, Types};
use controller_core::security::peer_ca::PeerIdentity;
use controller_core::security::tls::Caller;
use controller_model::Proposal;

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Debug, Clone)]
struct PeerService {
    raft: Raft,
}

/// Builds the peer server. `keepalive` is both the ping interval and the ping timeout.
pub(crate) fn server(raft: Raft, keepalive: Duration) -> Router {
    let service = PeerServer::new(PeerService { raft })
        .max_decoding_message_size(MAX_MESSAGE_SIZE)
        .max_encoding_message_size(MAX_MESSAGE_SIZE);
    tonic::transport::Server::builder()
        .tcp_nodelay(true)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(8 << 20)
        .http2_keepalive_interval(Some(keepalive))
        .http2_keepalive_timeout(Some(keepalive))
        .add_service(service)
}

async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let first = messages.message().await?;
    first.ok_or_else(|| Status::invalid_argument("the request stream is empty"))
}

fn unavailable(error: impl Display) -> Status {
    Status::unavailable(error.to_string())
}

fn decode_error(error: impl Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn message(payload: Bytes) -> Response<RaftMessage> {
    Response::new(RaftMessage {
        envelope: None,
        payload,
    })
}

impl PeerService {
    fn core(&self) -> Result<Arc<RaftNode>, Status> {
        self.raft
            .core()
            .ok_or_else(|| Status::unavailable(self.raft.describe_phase()))
    }

    fn query_handler(&self) -> Result<&Arc<dyn PeerQueryHandler>, Status> {
        let handler = self.raft.0.queries.get();
        handler.ok_or_else(|| Status::unavailable("this controller is starting"))
    }

    /// Returns the running node, after checking the request's recipient and authenticating its
    /// sender.
    fn check_envelope(
        &self,
        envelope: &Option<proto::Envelope>,
        extensions: &Extensions,
    ) -> Result<Arc<RaftNode>, Status> {
        let core = self.core()?;
        let Some(envelope) = envelope else {
            return Err(Status::invalid_argument("the request has no envelope"));
        };
        envelope::validate(envelope, &core, extensions.get())
            .map_err(Status::failed_precondition)?;
        Ok(core)
    }

    async fn handle_vote(
        &self,
        kind: VoteKind,
        request: Request<RaftMessage>,
    ) -> RpcResult<RaftMessage> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        if !core.may_vote() {
            return Err(Status::unavailable(
                "this controller has just restarted and cannot vote until an earlier leader lease has expired",
            ));
        }
        let vote = wire::decode_vote(request.into_inner().payload, &core.metrics().vote);
        let vote = vote.map_err(decode_error)?;
        let response = match kind {
            VoteKind::Vote => core.engine.vote(vote).await.map_err(unavailable)?,
            VoteKind::PreVote => core.engine.pre_vote(vote).await.map_err(unavailable)?,
        };
        Ok(message(wire::encode_vote_response(&response)))
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = BoxStream<'static, Result<RaftMessage, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> RpcResult<Self::AppendStream> {
        let (_, extensions, mut messages) = request.into_parts();
        let first = first_message(&mut messages).await?;
        let core = self.check_envelope(&first.envelope, &extensions)?;
        let from = first.envelope.map_or(0, |envelope| envelope.from_node);
        let first = wire::decode_append(first.payload).map_err(decode_error)?;
        let contacted = core.clone();
        let entries = futures_util::stream::iter([first])
            .chain(decode_appends(messages, core.clone(), from))
            .inspect(move |_| contacted.record_leader_contact());
        let responses = core.engine.stream_append(entries);
        let responses = responses.map(|response| match response {
            Ok(response) => Ok(RaftMessage {
                envelope: None,
                payload: wire::encode_append_response(&response.map_err(Into::into)),
            }),
            Err(fatal) => Err(unavailable(fatal)),
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn vote(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        self.handle_vote(VoteKind::Vote, request).await
    }

    async fn pre_vote(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        self.handle_vote(VoteKind::PreVote, request).await
    }

    async fn transfer_leader(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let payload = request.into_inner().payload;
        if wire::kind_of(&payload) == Some(wire::kind::LEADER_REQUEST) {
            let op = wire::decode_leader_request(payload.clone()).map_err(decode_error)?;
            let result = self.raft.handle_leader_request(&core, op).await;
            result.map_err(|error| Status::failed_precondition(error.to_string()))?;
            return Ok(message(payload));
        }
        let transfer = wire::decode_transfer(payload).map_err(decode_error)?;
        let response = core.engine.handle_transfer_leader(transfer).await;
        let response = response.map_err(unavailable)?;
        Ok(message(wire::encode_transfer_response(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPart>>,
    ) -> RpcResult<RaftMessage> {
        let (_, extensions, mut parts) = request.into_parts();
        let first = first_message(&mut parts).await?;
        let core = self.check_envelope(&first.envelope, &extensions)?;
        let (vote, meta) = wire::decode_snapshot(first.header).map_err(decode_error)?;
        let received = snapshot::receive(&core.stores.snapshots, parts).await?;
        let snapshot = Snapshot {
            meta,
            snapshot: SnapshotData::Received(received),
        };
        let response = core.engine.install_full_snapshot(vote, snapshot).await;
        let response = response.map_err(unavailable)?;
        Ok(message(wire::encode_snapshot_response(&response)))
    }

    async fn forward(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> RpcResult<proto::ForwardResponse> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let forwarded = request.into_inner();
        let from = forwarded.envelope.map_or(0, |envelope| envelope.from_node);
        if core.peer(from).is_none() {
            return Err(Status::failed_precondition(format!(
                "node {from} is no longer a member of this cluster"
            )));
        }
        let proposal = Proposal::decode(forwarded.proposal).map_err(decode_error)?;
        let timeout = WRITE_TIMEOUT.min(Duration::from_millis(forwarded.timeout_millis.into()));
        let deadline = tokio::time::Instant::now() + timeout;
        let response = if core.engine.is_leader() {
            self.raft.propose_as_leader(proposal, deadline).await
        } else {
            Err(LeaderError::NotLeader)
        };
        let response = match response {
            Ok(applied) => proto::forward_response::Answer::Applied(applied.encode()),
            Err(LeaderError::NotLeader) => {
                proto::forward_response::Answer::NotLeader(not_leader(&core))
            }
            Err(LeaderError::Unavailable(text)) => return Err(Status::resource_exhausted(text)),
            Err(LeaderError::Unknown(text)) => return Err(Status::unavailable(text)),
        };
        Ok(Response::new(proto::ForwardResponse {
            answer: Some(response),
        }))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> RpcResult<proto::ReadIndexResponse> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let envelope = request.get_ref().envelope.as_ref();
        let from = envelope.map_or(0, |envelope| envelope.from_node);
        let response = match self.raft.read_index(&core, request.get_ref().quorum).await {
            // The leader knows every member, whereas a follower may only be lagging.
            Ok(_) if core.peer(from).is_none() => {
                let text = format!("node {from} is no longer a member of this cluster");
                return Err(Status::not_found(text));
            }
            Ok(index) => proto::read_index_response::Answer::LogIndex(index),
            Err(LeaderError::NotLeader) => {
                proto::read_index_response::Answer::NotLeader(not_leader(&core))
            }
            Err(LeaderError::Unavailable(text) | LeaderError::Unknown(text)) => {
                return Err(Status::unavailable(text));
            }
        };
        Ok(Response::new(proto::ReadIndexResponse {
            answer: Some(response),
        }))
    }

    async fn confirm(
        &self,
        request: Request<proto::ConfirmRequest>,
    ) -> RpcResult<proto::ConfirmResponse> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let vote = check_quorum::current_vote(&core).await;
        let vote = vote.map_err(|_| Status::unavailable("this controller is shutting down"))?;
        let (term, leader) = (request.get_ref().term, request.get_ref().leader);
        Ok(Response::new(proto::ConfirmResponse {
            confirmed: check_quorum::confirms(vote, term, leader),
            time_millis: (self.raft.0.settings.clock)(),
        }))
    }

    async fn hello(
        &self,
        request: Request<proto::HelloRequest>,
    ) -> RpcResult<proto::HelloResponse> {
        let hello = request.into_inner();
        let settings = &self.raft.0.settings;
        if hello.cluster_id != settings.cluster {
            let text = format!(
                "this controller's secrets belong to cluster {}, not {}",
                settings.cluster, hello.cluster_id
            );
            return Err(Status::failed_precondition(text));
        }
        let connections = &self.raft.0.connections;
        connections
            .addresses()
            .announce(&hello.directory, &hello.peer_address);
        let core = self.raft.core();
        if let Some(core) = &core {
            self.raft.0.match_indexes.observe(&core.metrics());
        }
        let peers = core.as_ref().map(|core| core.peers()).unwrap_or_default();
        // A member that is still starting counts as initialized, so that it is not taken for a
        // founder.
        let stored = self.raft.0.directory.identity().membership;
        let node = core.as_ref().map(|core| core.node);
        let node = node.or(stored.map(|membership| membership.node));
        let your_node = peers
            .iter()
            .find(|(_, peer)| peer.directory == hello.directory)
            .map(|(id, _)| *id);
        let digest = core.as_ref().and_then(|core| core.divergence.digest());
        let progress = core
            .zip(your_node)
            .and_then(|(core, id)| core.match_index(id));
        let (term, your_last) = progress.unwrap_or_default();
        Ok(Response::new(proto::HelloResponse {
            name: settings.name.clone(),
            directory: self.raft.0.directory.id().to_string(),
            cluster_id: settings.cluster.clone(),
            initialized: node.is_some(),
            peer_address: settings.advertise.peers.clone(),
            xds_address: settings.advertise.xds.clone(),
            admin_address: settings.advertise.admin.clone(),
            expect: settings.bootstrap_expect,
            node: node.unwrap_or_default(),
            your_node: your_node.unwrap_or_default(),
            your_last,
            term,
            held: self.raft.0.match_indexes.to_proto(),
            digest,
            max_level: xds_api::node::LEVEL,
        }))
    }

    async fn join(&self, request: Request<proto::JoinRequest>) -> RpcResult<proto::JoinResponse> {
        let core = self.core()?;
        let authenticated = Caller::leaf_from(request.extensions());
        let authenticated = authenticated
            .and_then(PeerIdentity::from_certificate)
            .map(|peer| peer.directory);
        let join = request.into_inner();
        if join.cluster_id != self.raft.0.settings.cluster {
            return Err(Status::failed_precondition(
                "the secrets belong to another cluster",
            ));
        }
        // A member that forwards a join authenticates as its own directory, not the joining one.
        let is_member = authenticated.as_ref().is_some_and(|authenticated| {
            core.peers()
                .values()
                .any(|peer| peer.directory == *authenticated)
        });
        if authenticated.as_ref() != Some(&join.directory) && !is_member {
            return Err(Status::permission_denied(
                "the peer certificate belongs to another data directory",
            ));
        }
        let response = self.raft.handle_join(&core, join, !is_member).await?;
        Ok(Response::new(proto::JoinResponse {
            answer: Some(response),
        }))
    }

    async fn renew_leases(
        &self,
        request: Request<proto::RenewLeasesRequest>,
    ) -> RpcResult<proto::RenewLeasesResponse> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let not_leader = !core.engine.is_leader();
        let unknown = match self.raft.0.leases.get() {
            Some(sink) if !not_leader => sink.renew(&request.get_ref().leases),
            Some(_) => Vec::new(),
            None => return Err(Status::unavailable("this controller is starting")),
        };
        if !not_leader {
            require_quorum(&core)?;
        }
        Ok(Response::new(proto::RenewLeasesResponse {
            unknown,
            not_leader,
        }))
    }

    async fn grant_shares(
        &self,
        request: Request<proto::GrantSharesRequest>,
    ) -> RpcResult<proto::ShareResponse> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let forwarded = request.into_inner();
        let request = forwarded.request.unwrap_or_default();
        let response = self.raft.grant_shares(&forwarded.holder, &request);
        response.map(Response::new)
    }

    async fn roster(
        &self,
        request: Request<proto::RosterRequest>,
    ) -> RpcResult<proto::RosterResponse> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let response = self.query_handler()?.roster(request.into_inner());
        response.await.map(Response::new)
    }

    async fn preview_here(
        &self,
        request: Request<proto::PreviewHereRequest>,
    ) -> RpcResult<proto::PreviewHereResponse> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let response = self.query_handler()?.preview(request.into_inner());
        response.await.map(Response::new)
    }

    async fn loads_here(
        &self,
        request: Request<proto::LoadsHereRequest>,
    ) -> RpcResult<proto::LoadsHereResponse> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let response = self.query_handler()?.loads(request.into_inner());
        response.await.map(Response::new)
    }

    async fn traffic_here(
        &self,
        request: Request<proto::TrafficHereRequest>,
    ) -> RpcResult<proto::TrafficResponse> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let response = self.query_handler()?.traffic(request.into_inner());
        response.await.map(Response::new)
    }

    type TapHereStream = crate::PeerTapStream;

    async fn tap_here(
        &self,
        request: Request<proto::TapHereRequest>,
    ) -> RpcResult<Self::TapHereStream> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        self.query_handler()?
            .tap(request.into_inner())
            .map(Response::new)
    }

    async fn update_secrets(
        &self,
        request: Request<proto::UpdateSecretsRequest>,
    ) -> RpcResult<proto::HeldSecrets> {
        self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let handler = self.raft.0.secrets.get();
        let handler = handler.ok_or_else(|| Status::unavailable("this controller is starting"))?;
        handler
            .update(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn issued_here(
        &self,
        request: Request<proto::IssuedHereRequest>,
    ) -> RpcResult<proto::IssuedHereResponse> {
        let core = self.check_envelope(&request.get_ref().envelope, request.extensions())?;
        let records = issuance_archive::read_batch(&core, request.get_ref().from).await;
        let records = records.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(proto::IssuedHereResponse {
            records: issuance_archive::encode_records(&records),
            may_lack_oldest: core.stores.incomplete.is_set(),
        }))
    }
}

fn not_leader(core: &RaftNode) -> proto::NotLeader {
    proto::NotLeader {
        leader: core.metrics().current_leader.unwrap_or_default(),
    }
}

/// Reports a replication stream as broken when it is dropped, unless it was closed. openraft
/// cancels the reader when the responses are dropped, so the reader may never see the error.
struct StreamGuard {
    core: Arc<RaftNode>,
    from: NodeId,
    is_closed: bool,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        if !self.is_closed {
            self.core.on_stream_broken(self.from);
        }
    }
}

/// Decodes a replication stream. Stops at the first bad message, as later ones must not be applied.
fn decode_appends(
    messages: Streaming<RaftMessage>,
    core: Arc<RaftNode>,
    from: NodeId,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send + 'static {
    let guard = StreamGuard {
        core,
        from,
        is_closed: false,
    };
    futures_util::stream::unfold((messages, guard), |(mut messages, mut guard)| async move {
        let message = messages.message().await;
        guard.is_closed = matches!(message, Ok(None));
        let failed = |status: &Status| tracing::debug!(%status, "a log replication stream failed");
        match wire::decode_append(message.inspect_err(failed).ok()??.payload) {
            Ok(request) => Some((request, (messages, guard))),
            Err(error) => {
                tracing::error!(%error, "cannot decode log entries from a peer");
                None
            }
        }
    })
}
