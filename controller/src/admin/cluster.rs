//! Admin RPCs of the Raft cluster: status, members, leadership transfer, upgrades and snapshots.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Status, async_trait};
use xds_api::maille::v1::{
    DiskSpace, FinalizeUpgradeResponse, Member, MembersResponse, MissingRecords, ReadState,
    RemoveMemberRequest, RemoveMemberResponse, SnapshotChunk, StateDigest, StatusResponse,
    TransferLeadershipRequest, TransferLeadershipResponse, UpgradeStatus,
};
use xds_api::mesh_version::{SNAPSHOT_KEY_HEADER, STALE_HEADER};
use xds_api::node::LEVEL;
use xds_api::snapshot_file::{LOG_INDEX_HEADER, MISSING_RECORDS_HEADER};

use super::Principal;
use super::backends::{ChunkStream, ClusterBackend};
use controller_core::consensus::{Consensus, FinalizeError};
use controller_core::identity::rekey;
use controller_k8s::K8sSyncMetrics;
use controller_model::State;
use controller_model::upgrade::finalized_level;
use controller_raft::{Consistency, MemberStatus, MembershipError, Raft};

/// The Raft implementation of the cluster RPCs.
#[derive(Debug, Clone)]
pub(crate) struct RaftClusterBackend {
    raft: Raft,
    controller: Arc<str>,
    backup_max_age: u64,
    sync_status: Option<K8sSyncMetrics>,
}

impl RaftClusterBackend {
    /// Creates the backend of the named controller.
    pub(crate) fn new(raft: Raft, controller: &str, backup_max_age: u64) -> Self {
        Self {
            raft,
            controller: Arc::from(controller),
            backup_max_age,
            sync_status: None,
        }
    }

    /// Adds the status of the sync from Kubernetes.
    pub(crate) fn with_sync_status(self, sync_status: Option<K8sSyncMetrics>) -> Self {
        Self {
            sync_status,
            ..self
        }
    }

    /// Returns the locally applied state and its age. These RPCs work without a quorum.
    async fn read_local(&self) -> Result<(ReadState, Arc<State>), Status> {
        let read = self.raft.read(Consistency::Stale).await?;
        Ok((read.to_proto(&self.controller), read.state))
    }
}

#[async_trait]
impl ClusterBackend for RaftClusterBackend {
    async fn status(&self) -> Result<(StatusResponse, Arc<State>), Status> {
        let (view, state) = self.read_local().await?;
        let raft = self.raft.status();
        let pending_changes = self.raft.pending_changes();
        let status = StatusResponse {
            state: Some(view),
            cluster_id: state.cluster_id().to_owned(),
            trust_domain: state.mesh().trust_domain().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: state.mesh().level(),
            mtls_port: format!("{:?}", state.mesh().mtls_port()),
            leader: raft.leader,
            term: raft.term,
            last_log: raft.last_log,
            committed: raft.committed,
            applied: raft.applied,
            snapshot: raft.snapshot,
            purged: raft.purged,
            disk_bytes: raft.disk_bytes,
            upgrade: Some(UpgradeStatus {
                target_level: LEVEL,
                older_controllers: state.older_controllers(),
                held: state.is_level_held(),
                finalizes_at: self.raft.rollback_deadline(&state).unwrap_or(0),
                pending_changes: pending_changes.map(|it| it.try_into().unwrap_or(u32::MAX)),
            }),
            ..StatusResponse::default()
        };
        Ok((status, state))
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        self.raft.disk_space().map(|space| DiskSpace {
            free_bytes: space.free,
            reserved_bytes: space.reserve,
        })
    }

    async fn missing_files(&self) -> Vec<String> {
        let paths = self.raft.missing_files().await;
        paths
            .iter()
            .map(|path| path.display().to_string())
            .collect()
    }

    async fn missing_records(&self) -> Option<MissingRecords> {
        self.raft.missing_records().await
    }

    fn unwatched_resources(&self) -> Vec<String> {
        let status = self.sync_status.as_ref();
        status.map(K8sSyncMetrics::unwatched).unwrap_or_default()
    }

    fn backup_max_age(&self) -> u64 {
        self.backup_max_age
    }

    fn leadership_losses(&self) -> u32 {
        self.raft.leadership_losses().try_into().unwrap_or(u32::MAX)
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.raft.state_digest().map(|digest| StateDigest {
            log_index: digest.entry,
            sha256: hex::encode(digest.sha256),
        })
    }

    async fn members(&self) -> Result<MembersResponse, Status> {
        self.raft.ensure_joined()?;
        let (view, _) = self.read_local().await?;
        Ok(MembersResponse {
            state: Some(view),
            members: self.raft.members().into_iter().map(member_view).collect(),
        })
    }

    async fn remove_member(
        &self,
        author: &Principal,
        request: RemoveMemberRequest,
    ) -> Result<RemoveMemberResponse, Status> {
        let removed = self.raft.remove_member(&request.member).await;
        let id = removed.map_err(to_status)?;
        tracing::info!(member = request.member, id, %author, "removed a member");
        Ok(RemoveMemberResponse { id })
    }

    async fn transfer_leadership(
        &self,
        author: &Principal,
        request: TransferLeadershipRequest,
    ) -> Result<TransferLeadershipResponse, Status> {
        let target = (!request.member.is_empty()).then_some(request.member.as_str());
        let transferred = self.raft.transfer_leadership(target).await;
        let leader = transferred.map_err(to_status)?;
        tracing::info!(leader, %author, "transferred leadership");
        Ok(TransferLeadershipResponse { leader })
    }

    async fn finalize_upgrade(
        &self,
        author: &Principal,
    ) -> Result<FinalizeUpgradeResponse, Status> {
        match self.raft.finalize_upgrade(author.as_str()).await {
            Ok(previous_level) => Ok(FinalizeUpgradeResponse {
                previous_level,
                level: finalized_level(previous_level),
            }),
            Err(FinalizeError::Consensus(error)) => Err(error.into()),
            Err(error) => Err(Status::failed_precondition(error.to_string())),
        }
    }

    async fn save_snapshot(&self) -> Result<tonic::Response<ChunkStream>, Status> {
        let backup = self.raft.backup().await?;
        let mut headers = MetadataMap::new();
        headers.insert(LOG_INDEX_HEADER, backup.state.log_index().into());
        if let Some(key) = rekey::committed_kek(&backup.state).and_then(|it| it.parse().ok()) {
            headers.insert(SNAPSHOT_KEY_HEADER, key);
        }
        if let Some(number) = backup.last_missing_record {
            headers.insert(MISSING_RECORDS_HEADER, number.into());
        }
        if backup.is_stale {
            headers.insert(STALE_HEADER, MetadataValue::from_static("true"));
        }
        let chunks = backup
            .into_chunks()
            .map_ok(|data| SnapshotChunk { data })
            .map_err(|error| Status::internal(error.to_string()));
        let mut response = tonic::Response::new(chunks.boxed());
        *response.metadata_mut() = headers;
        Ok(response)
    }
}

fn member_view(status: MemberStatus) -> Member {
    let member = status.member;
    Member {
        id: status.id,
        name: member.name,
        peer_address: member.peer_address,
        xds_address: member.xds_address,
        admin_address: member.admin_address,
        voter: status.is_voter,
        leader: status.is_leader,
        reachable: status.is_reachable,
        lag: status.lag,
        version: member.version,
        min_level: member.min_level,
        max_level: member.max_level,
    }
}

fn to_status(error: MembershipError) -> Status {
    let text = error.to_string();
    match error {
        MembershipError::NotFound { .. } => Status::not_found(text),
        MembershipError::Rejected(_) => Status::failed_precondition(text),
        MembershipError::Consensus(error) => error.into(),
    }
}
