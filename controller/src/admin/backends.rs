//! The backend traits of the admin API: objects and the Raft cluster.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use tonic::{Status, async_trait};
use xds_api::maille::v1::{
    ApplyRequest, ApplyResponse, DeleteRequest, DeleteResponse, DiskSpace, FinalizeUpgradeResponse,
    GetRequest, GetResponse, MembersResponse, RemoveMemberRequest, RemoveMemberResponse,
    SnapshotChunk, StateDigest, StatusResponse, TransferLeadershipRequest,
    TransferLeadershipResponse,
};

use super::Principal;
use controller_model::State;

/// A snapshot file as a stream of chunks.
pub(crate) type ChunkStream = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

/// The mesh's objects.
#[async_trait]
pub(crate) trait ObjectBackend: Debug + Send + Sync + 'static {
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
pub(crate) trait ClusterBackend: Debug + Send + Sync + 'static {
    /// Returns the Raft part of this controller's status, and the state that it describes.
    async fn status(&self) -> Result<(StatusResponse, Arc<State>), Status>;
    /// Returns the free space of the data directory, if it can be read.
    fn disk_space(&self) -> Option<DiskSpace>;

    /// Returns the deleted files that a restart needs.
    async fn missing_files(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the issuance records that this controller lacks.
    async fn missing_records(&self) -> Option<xds_api::maille::v1::MissingRecords> {
        None
    }

    /// Returns how often this controller has recently lost the leadership while it was running.
    fn leadership_losses(&self) -> u32;

    /// Returns the Kubernetes resources on which policies depend, and which cannot be watched.
    fn unwatched_resources(&self) -> Vec<String> {
        Vec::new()
    }
    /// Returns the setting `backupMaxAge` in seconds.
    fn backup_max_age(&self) -> u64 {
        0
    }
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
    /// Raises the feature level to that of this version.
    async fn finalize_upgrade(
        &self,
        principal: &Principal,
    ) -> Result<FinalizeUpgradeResponse, Status>;
    /// Streams a consistent snapshot.
    async fn save_snapshot(&self) -> Result<tonic::Response<ChunkStream>, Status>;
}
