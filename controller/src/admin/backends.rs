//! The backend traits of the admin API: objects, the Raft cluster and xDS clients.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use tonic::{Status, async_trait};
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::maille::v1::{
    ApplyRequest, ApplyResponse, AwaitLiveResponse, DeleteRequest, DeleteResponse, DiskSpace,
    GetRequest, GetResponse, LoadsRequest, LoadsResponse, MembersResponse, Preview,
    ProxiesResponse, RemoveMemberRequest, RemoveMemberResponse, SnapshotChunk, StateDigest,
    StatusResponse, TransferLeadershipRequest, TransferLeadershipResponse,
};

use super::Principal;
use crate::model::{Command, State};

/// A snapshot file as a stream of chunks.
pub type ChunkStream = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

/// A predicate on the node IDs of clients, `<namespace>/<workload>`.
pub type NodeFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// A predicate for the namespaces that the caller may view.
pub type NamespaceFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// The mesh's objects.
#[async_trait]
pub trait ObjectBackend: Debug + Send + Sync + 'static {
    /// Writes objects atomically.
    async fn apply(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyResponse, Status>;
    /// Reads objects.
    async fn get(&self, request: GetRequest) -> Result<GetResponse, Status>;
    /// Deletes objects atomically.
    async fn delete(
        &self,
        principal: &Principal,
        request: DeleteRequest,
    ) -> Result<DeleteResponse, Status>;
}

/// The Raft cluster.
#[async_trait]
pub trait ClusterBackend: Debug + Send + Sync + 'static {
    /// Returns the Raft part of this controller's status, and the state that it describes.
    async fn status(&self) -> Result<(StatusResponse, Arc<State>), Status>;
    /// Returns the free space of the data directory, if it can be read.
    fn disk_space(&self) -> Option<DiskSpace>;
    /// Returns the latest periodic digest of the state.
    fn state_digest(&self) -> Option<StateDigest>;
    /// Lists the members.
    async fn members(&self) -> Result<MembersResponse, Status>;
    /// Removes a member.
    async fn remove_member(
        &self,
        principal: &Principal,
        request: RemoveMemberRequest,
    ) -> Result<RemoveMemberResponse, Status>;
    /// Transfers leadership.
    async fn transfer_leadership(
        &self,
        principal: &Principal,
        request: TransferLeadershipRequest,
    ) -> Result<TransferLeadershipResponse, Status>;
    /// Streams a consistent snapshot.
    async fn save_snapshot(&self) -> Result<tonic::Response<ChunkStream>, Status>;
}

/// xDS clients of all controllers.
#[async_trait]
pub trait ClientsBackend: Debug + Send + Sync + 'static {
    /// Lists all known clients.
    async fn proxies(&self) -> Result<ProxiesResponse, Status>;
    /// Waits until every live client has ACKed a mesh index, one has NACKed it, or the timeout
    /// expires. Lagging clients that the caller may not view are only counted.
    async fn await_live(
        &self,
        index: u64,
        timeout: Duration,
        visible: NodeFilter,
    ) -> Result<AwaitLiveResponse, Status>;
    /// Reports the clients that do not trust the newest root yet, in the format of `await_live`.
    async fn trust_progress(&self, visible: NodeFilter) -> AwaitLiveResponse;
    /// Reports which resources a command would send to which clients, at this mesh index or later.
    async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status>;
    /// Returns the CSDS status of this controller's clients, with resource bodies if `contents` is
    /// set, and the number of streams that timed out.
    async fn client_status(
        &self,
        filter: NodeFilter,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status>;
    /// Returns the load reports of all controllers that the caller may view.
    async fn loads(
        &self,
        request: LoadsRequest,
        visible: NamespaceFilter,
    ) -> Result<LoadsResponse, Status>;
    /// Returns the number of open streams at this controller.
    fn streams(&self) -> u32;
    /// Returns the hex SHA-256 over the names and versions of the native resources, by type.
    async fn resource_hashes(&self, state: &Arc<State>) -> BTreeMap<String, String>;
}
