//! Fan-out queries to the other controllers: their xDS clients, previews and load reports.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tonic::Status;
use xds_api::maille::v1 as proto;

use super::Raft;
use super::core::RaftNode;
use super::transport::network::with_timeout;
use super::types::NodeId;
use crate::consensus::PeerResponses;
use crate::model::Command;

/// Timeout for listing a peer's clients.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a peer's load reports, which it has in memory.
const LOADS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a preview. The peer waits up to two seconds each for its state and its streams.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(5);

impl Raft {
    /// Returns each peer's xDS clients, by controller name.
    pub(super) async fn query_clients(&self) -> PeerResponses<Vec<proto::Proxy>> {
        let queries = self
            .named_peers()
            .into_iter()
            .map(async |(name, core, id)| {
                let result = self.fetch_clients(core, id, false).await;
                let decode = |response: proto::RosterResponse| {
                    let proxies = response.proxies.into_iter();
                    let decode: Result<_, _> = proxies.map(proto::Proxy::decode).collect();
                    decode.map_err(decode_error)
                };
                (name, result.and_then(decode))
            });
        futures_util::future::join_all(queries).await
    }

    /// Returns the updates that `command` would send to each peer's clients, by controller name.
    pub(super) async fn query_previews(
        &self,
        command: &Command,
        index: u64,
    ) -> PeerResponses<proto::Preview> {
        let bytes = command.encode();
        let previews = self
            .named_peers()
            .into_iter()
            .map(async |(name, core, id)| {
                let result = self.fetch_preview(core, id, bytes.clone(), index).await;
                (name, result)
            });
        futures_util::future::join_all(previews).await
    }

    /// Returns the load reports that each peer has received, by controller name.
    pub(super) async fn query_loads(
        &self,
        request: &proto::LoadsRequest,
    ) -> PeerResponses<proto::LoadsResponse> {
        let bytes = bytes::Bytes::from(request.encode_to_vec());
        let queries = self
            .named_peers()
            .into_iter()
            .map(async |(name, core, id)| {
                let result = self.fetch_loads(core, id, bytes.clone()).await;
                (name, result)
            });
        futures_util::future::join_all(queries).await
    }

    fn named_peers(&self) -> Vec<(String, Arc<RaftNode>, NodeId)> {
        let state = self.state().borrow().clone();
        let name = |id: NodeId| match state.members().get(&id) {
            Some(member) => member.name.clone(),
            None => format!("node {id}"),
        };
        let others = self.other_members();
        others.map(|(core, id)| (name(id), core, id)).collect()
    }

    fn other_members(&self) -> impl Iterator<Item = (Arc<RaftNode>, NodeId)> {
        let core = self.core().into_iter();
        core.flat_map(|core| {
            let ids: Vec<NodeId> = core.peers().into_keys().collect();
            let others = ids.into_iter().filter(|id| *id != core.node);
            others.map(|id| (core.clone(), id)).collect::<Vec<_>>()
        })
    }

    /// Returns the xDS stream count of each peer that responds and accepts clients.
    pub(super) async fn query_stream_counts(&self) -> Vec<u64> {
        let others = self.other_members();
        let counts = others.map(|(core, id)| self.fetch_clients(core, id, true));
        let counts = futures_util::future::join_all(counts).await;
        counts
            .into_iter()
            .flatten()
            .map(|response| response.streams)
            .collect()
    }

    async fn fetch_clients(
        &self,
        core: Arc<RaftNode>,
        node: NodeId,
        count_only: bool,
    ) -> Result<proto::RosterResponse, Status> {
        let connection = self.in_runtime(|| core.client_for(node));
        let (mut client, envelope) = connection.ok_or_else(not_a_member)?;
        let request = proto::RosterRequest {
            envelope: Some(envelope),
            count_only,
        };
        with_timeout(CLIENTS_TIMEOUT, client.roster(request)).await
    }

    async fn fetch_preview(
        &self,
        core: Arc<RaftNode>,
        node: NodeId,
        command: bytes::Bytes,
        index: u64,
    ) -> Result<proto::Preview, Status> {
        let connection = self.in_runtime(|| core.client_for(node));
        let (mut client, envelope) = connection.ok_or_else(not_a_member)?;
        let request = proto::PreviewHereRequest {
            envelope: Some(envelope),
            command,
            index,
        };
        let response = with_timeout(PREVIEW_TIMEOUT, client.preview_here(request)).await?;
        proto::Preview::decode(response.preview).map_err(decode_error)
    }

    async fn fetch_loads(
        &self,
        core: Arc<RaftNode>,
        node: NodeId,
        request: bytes::Bytes,
    ) -> Result<proto::LoadsResponse, Status> {
        let connection = self.in_runtime(|| core.client_for(node));
        let (mut client, envelope) = connection.ok_or_else(not_a_member)?;
        let request = proto::LoadsHereRequest {
            envelope: Some(envelope),
            request,
        };
        let response = with_timeout(LOADS_TIMEOUT, client.loads_here(request)).await?;
        proto::LoadsResponse::decode(response.loads).map_err(decode_error)
    }
}

fn not_a_member() -> Status {
    Status::unavailable("the controller is no longer a member")
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes it by value"
)]
fn decode_error(error: prost::DecodeError) -> Status {
    Status::internal(format!("cannot decode the controller's response: {error}"))
}
