//! What the admin API passes on to the parts that know: objects, the cluster, xDS clients.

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

/// A snapshot file, piece by piece.
pub type ChunkStream = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

/// Which clients are asked for, by their nodes: `<namespace>/<workload>`.
pub type NodeFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Whether something of a namespace may be shown to whoever asks.
pub type NamespaceFilter = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// The mesh's objects.
#[async_trait]
pub trait ObjectBackend: Debug + Send + Sync + 'static {
    /// Writes objects, all or none.
    async fn apply(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyResponse, Status>;
    /// Reads objects.
    async fn get(&self, request: GetRequest) -> Result<GetResponse, Status>;
    /// Deletes objects, all or none.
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
    /// Who belongs to it.
    async fn members(&self) -> Result<MembersResponse, Status>;
    /// Takes a member out.
    async fn remove_member(
        &self,
        principal: &Principal,
        request: RemoveMemberRequest,
    ) -> Result<RemoveMemberResponse, Status>;
    /// Hands leadership over.
    async fn transfer_leadership(
        &self,
        principal: &Principal,
        request: TransferLeadershipRequest,
    ) -> Result<TransferLeadershipResponse, Status>;
    /// A consistent snapshot.
    async fn save_snapshot(&self) -> Result<tonic::Response<ChunkStream>, Status>;
}

/// xDS clients of all controllers.
#[async_trait]
pub trait ClientsBackend: Debug + Send + Sync + 'static {
    /// All that are known.
    async fn proxies(&self) -> Result<ProxiesResponse, Status>;
    /// Waits until every live client has acknowledged all up to a mesh index, one has refused something, or the time is up.
    /// Of those behind whom the caller does not see, there is only a count.
    async fn await_live(
        &self,
        index: u64,
        timeout: Duration,
        visible: NodeFilter,
    ) -> Result<AwaitLiveResponse, Status>;
    /// Who does not trust the mesh's newest root yet, said as in `await_live`.
    async fn trust_progress(&self, visible: NodeFilter) -> AwaitLiveResponse;
    /// What a command would send to whom, tried on a state of at least this mesh index.
    async fn preview(&self, command: Command, index: u64) -> Result<Preview, Status>;
    /// What the clients of this controller were sent and said to it, with the resources themselves if `contents`; and how many streams did not answer.
    async fn client_status(
        &self,
        filter: NodeFilter,
        contents: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status>;
    /// What clients reported of their calls to any controller, as far as whoever asks may see it.
    async fn loads(
        &self,
        request: LoadsRequest,
        visible: NamespaceFilter,
    ) -> Result<LoadsResponse, Status>;
    /// Open streams at this controller.
    fn streams(&self) -> u32;
    /// SHA-256 over name and version of each native resource of this state, by type, hex.
    async fn resource_hashes(&self, state: &Arc<State>) -> BTreeMap<String, String>;
}
