//! A controller's status and health.

use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use xds_api::maille::v1::{BackupStatus, HealthRequest, HealthResponse, StatusResponse};

use super::backends::ClusterBackend;
use super::objects::rollouts;
use crate::fleet::ClientsBackend;
use crate::secrets::SecretsBackend;
use controller_core::identity::{Authority, CaState};
use controller_core::util::clock;
use controller_model::{Kind, State};

/// `Health` hashes a mesh of at most this many objects and instances, which takes a millisecond.
const MAX_HASHED_OBJECTS: u64 = 1_000;

/// Serves the `Status` and `Health` RPCs.
#[derive(Debug, Clone)]
pub(super) struct HealthHandler {
    pub(super) cluster: Arc<dyn ClusterBackend>,
    pub(super) clients: Arc<dyn ClientsBackend>,
    pub(super) authority: Authority,
    pub(super) secrets: Arc<dyn SecretsBackend>,
}

impl HealthHandler {
    pub(super) async fn status(&self) -> Result<StatusResponse, Status> {
        let (mut status, state) = self.status_without_hashes().await?;
        status.mesh_hash = hex::encode(state.mesh_hash());
        status.resource_hashes = self.clients.resource_hashes(&state).await;
        Ok(status)
    }

    pub(super) async fn health(&self, request: HealthRequest) -> Result<HealthResponse, Status> {
        // First, so that the status names the leader that the quorum has confirmed.
        let timeout = Duration::from_millis(request.quorum_timeout_millis.into());
        let has_quorum = !timeout.is_zero() && self.has_quorum(timeout).await;
        let (mut status, state) = self.status_without_hashes().await?;
        if status.objects.values().sum::<u64>() <= MAX_HASHED_OBJECTS {
            status.mesh_hash = hex::encode(state.mesh_hash());
        }
        let key_error = match &*self.authority.state().borrow() {
            CaState::Sealed(reason) => reason.clone(),
            CaState::Waiting | CaState::Issuing => String::new(),
        };
        let unserved = state.check_served().err();
        Ok(HealthResponse {
            status: Some(status),
            has_quorum,
            refused_proxies: self.authority.refusals().list(&state),
            missing_files: self.cluster.missing_files().await,
            cluster_time_ahead_seconds: state.time_millis().saturating_sub(clock::now_millis())
                / 1000,
            disk: self.cluster.disk_space(),
            memory: self.clients.memory(),
            key_error,
            level_error: unserved.map(|error| error.to_string()).unwrap_or_default(),
            secrets_problem: self.secrets.problem().await.unwrap_or_default(),
            digest: self.cluster.state_digest(),
            leadership_losses: self.cluster.leadership_losses(),
            unwatched_resources: self.cluster.unwatched_resources(),
            backup: Some(BackupStatus {
                last_at: state.last_backup(),
                max_age_seconds: self.cluster.backup_max_age(),
                founded_at: state.mesh().incarnation(),
                predates_secrets: state.rotations().secrets > 0,
                predates_root: state.rotations().root > 0,
            }),
            missing_records: self.cluster.missing_records().await,
        })
    }

    async fn has_quorum(&self, timeout: Duration) -> bool {
        let read = tokio::time::timeout(timeout, self.authority.consensus().read()).await;
        matches!(read, Ok(Ok(_)))
    }

    async fn status_without_hashes(&self) -> Result<(StatusResponse, Arc<State>), Status> {
        let (mut status, state) = self.cluster.status().await?;
        let mesh = state.mesh();
        let counts = Kind::ALL.map(|kind| (kind.name(), mesh.count(kind)));
        let counts = counts.into_iter();
        status.objects = counts
            .chain([("Instance", mesh.instances().len())])
            .map(|(name, count)| (name.to_owned(), count as u64))
            .collect();
        status.sealed = *self.authority.state().borrow() != CaState::Issuing;
        status.streams = self.clients.streams();
        status.rollout = rollouts::describe(&state);
        Ok((status, state))
    }
}
