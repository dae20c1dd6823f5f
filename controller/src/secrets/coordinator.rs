//! Takes one step of a rotation on all members.

use std::fmt::Debug;
use std::time::Duration;

use tonic::{Code, Status, async_trait};
use tracing::info;
use xds_api::maille::v1::{
    AdminCredentials, HeldSecrets, RotateSecretsRequest, RotateSecretsResponse, SecretsStep,
    UpdateSecretsRequest,
};
use xds_api::spiffe::SpiffeId;

use super::{LocalSecrets, committed_key, progress, refused, run_blocking};
use controller_core::consensus::Consensus;
use controller_core::identity::{now, rekey};
use controller_core::security::peer_ca::{self, AdminGrant, ClusterSecrets, StepConflict};
use controller_model::command::RevokeToken;
use controller_model::{Command, Kind, Proposal, State, TokenPurpose};
use controller_raft::SecretsHandler;

/// Covers a member's linearizable read, two requests to Kubernetes and a few synced files.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster's secrets, as the admin API uses them.
#[async_trait]
pub(crate) trait SecretsBackend: Debug + Send + Sync + 'static {
    /// Takes a step of a rotation. `author` names a principal with full access.
    async fn rotate(
        &self,
        author: &str,
        request: RotateSecretsRequest,
    ) -> Result<RotateSecretsResponse, Status>;

    /// Describes what is wrong with this controller's stored secrets.
    async fn problem(&self) -> Option<String>;
}

/// The [`SecretsBackend`] of a Raft cluster.
#[derive(Debug)]
pub(crate) struct SecretsCoordinator {
    pub(crate) local: LocalSecrets,
    /// This controller's name.
    pub(crate) controller: String,
}

#[async_trait]
impl SecretsBackend for SecretsCoordinator {
    async fn rotate(
        &self,
        author: &str,
        request: RotateSecretsRequest,
    ) -> Result<RotateSecretsResponse, Status> {
        use SecretsStep as Step;
        let state = Consensus::read(&self.local.raft).await?;
        let (committed, key, step) = (committed_key(&state)?, &*request.key_id, request.step());
        let members = self.update_all(update(Step::None, "")).await?;
        let due = progress::next_step(committed, &members);
        let is_distributed = rekey::announced_kek(&state) == Some(key)
            && members.iter().all(|it| it.next_key_id == key);
        let mut response = match (step, due) {
            (Step::None, _) => return Ok(progress_response(committed, due)),
            (Step::Commit, _) if is_distributed => {
                let trust = self
                    .local
                    .sealer
                    .commit_data_key(&state, request.compromised);
                self.commit(author, Command::SetTrust(trust.map_err(refused)?))
                    .await?;
                progress_response(key, Step::Activate)
            }
            _ if key != committed => return Err(refused(StepConflict)),
            (Step::Distribute, Step::None | Step::Distribute) => {
                self.distribute(author, &state).await?
            }
            (Step::Activate, Step::Activate) => {
                self.update_all(update(step, key)).await?;
                progress_response(key, Step::Retire)
            }
            (Step::Retire, Step::Retire) => self.retire(author, &state, key).await?,
            (Step::Distribute, _) | (Step::Retire, Step::Activate) => {
                return Err(refused(StepConflict));
            }
            // The step is a repetition, after a lost response.
            _ => progress_response(key, due),
        };
        response
            .revoked_tokens
            .extend(self.revoke_join_tokens(author).await?);
        info!(
            author,
            ?step,
            key = response.key_id,
            "took a step of the rotation of the cluster's secrets"
        );
        Ok(response)
    }

    async fn problem(&self) -> Option<String> {
        let failure = self.local.check().await.err()?;
        Some(failure.message().to_owned())
    }
}

impl SecretsCoordinator {
    async fn distribute(
        &self,
        author: &str,
        state: &State,
    ) -> Result<RotateSecretsResponse, Status> {
        check_no_staged_secret(state)?;
        let directory = self.local.directory.clone();
        let old = run_blocking(move || ClusterSecrets::load(&directory).map_err(refused)).await?;
        let new = old.successor().map_err(refused)?;
        let announcement = rekey::announce(state, new.kek()).map_err(refused)?;
        self.commit(author, Command::SetTrust(announcement)).await?;
        let request = UpdateSecretsRequest {
            next: Some(new.to_next().map_err(refused)?),
            ..update(SecretsStep::Distribute, new.kek().id())
        };
        self.update_all(request).await?;
        Ok(RotateSecretsResponse {
            credentials: admin_credentials(&new, author)?,
            ..progress_response(new.kek().id(), SecretsStep::Commit)
        })
    }

    async fn retire(
        &self,
        author: &str,
        state: &State,
        key: &str,
    ) -> Result<RotateSecretsResponse, Status> {
        check_no_staged_secret(state)?;
        let (sealer, state) = (self.local.sealer.clone(), state.clone());
        for command in run_blocking(move || sealer.reseal(&state).map_err(refused)).await? {
            self.commit(author, command).await?;
        }
        // A controller that has finished sends its secrets to the holders of tokens again.
        let revoked_tokens = self.revoke_join_tokens(author).await?;
        self.update_all(update(SecretsStep::Retire, key)).await?;
        Ok(RotateSecretsResponse {
            revoked_tokens,
            ..progress_response(key, SecretsStep::None)
        })
    }

    /// Revokes the tokens that would fetch the new secrets. Returns their IDs.
    async fn revoke_join_tokens(&self, author: &str) -> Result<Vec<String>, Status> {
        let state = Consensus::read(&self.local.raft).await?;
        let usable = state.tokens().values().filter(|it| {
            it.purpose() == TokenPurpose::Controller && it.used_at == 0 && it.expires_at >= now()
        });
        let ids: Vec<String> = usable.map(|it| it.id.clone()).collect();
        for id in &ids {
            self.commit(author, Command::RevokeToken(RevokeToken { id: id.clone() }))
                .await?;
        }
        Ok(ids)
    }

    /// Updates one member after another, because they may share a Secret or a directory.
    async fn update_all(&self, request: UpdateSecretsRequest) -> Result<Vec<HeldSecrets>, Status> {
        let local = self.local.update(request.clone());
        let mut held = vec![call_member(&self.controller, local).await?];
        for (name, link) in self.local.raft.unary_links() {
            let call = async {
                let mut link = link?;
                let request = UpdateSecretsRequest {
                    envelope: Some(link.envelope),
                    ..request.clone()
                };
                Ok(link.client.update_secrets(request).await?.into_inner())
            };
            held.push(call_member(&name, call).await?);
        }
        // A node that is stopping lists no members.
        self.local.raft.ensure_joined()?;
        Ok(held)
    }

    /// Commits a command. A rejection means that the state has changed, so the client retries.
    async fn commit(&self, author: &str, command: Command) -> Result<(), Status> {
        let proposal = Proposal {
            author: author.to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        };
        let result = Consensus::propose(&self.local.raft, proposal)
            .await?
            .into_result();
        result
            .map(drop)
            .map_err(|rejection| Status::aborted(rejection.message))
    }
}

async fn call_member(
    name: &str,
    call: impl Future<Output = Result<HeldSecrets, Status>>,
) -> Result<HeldSecrets, Status> {
    let result = tokio::time::timeout(MEMBER_TIMEOUT, call).await;
    let result = result.unwrap_or_else(|_| Err(Status::unavailable("timed out")));
    result.map_err(|status| {
        let text = format!("controller {name}: {}", status.message());
        if status.code() == Code::FailedPrecondition {
            return Status::failed_precondition(text);
        }
        Status::unavailable(format!(
            "{text}; a rotation needs every member, so remove a lost one with `maille members remove`"
        ))
    })
}

/// A staged Secret cannot be encrypted again, and would stay under the old data key.
fn check_no_staged_secret(state: &State) -> Result<(), Status> {
    let mut staged = state.mesh().rollout().into_iter().flat_map(|it| it.keys());
    staged
        .find(|key| key.kind() == Kind::Secret)
        .map_or(Ok(()), |key| {
            Err(Status::failed_precondition(format!(
                "a staged rollout changes {key}; finish or abort it first"
            )))
        })
}

/// Issues a certificate under the new secrets, if `author` has an administrator certificate.
fn admin_credentials(
    secrets: &ClusterSecrets,
    author: &str,
) -> Result<Option<AdminCredentials>, Status> {
    let id = author.parse::<SpiffeId>().ok();
    let Some(name) = id.as_ref().and_then(SpiffeId::admin_name) else {
        return Ok(None);
    };
    let issued = peer_ca::admin_files(secrets, name, &AdminGrant::full_access(), &[]);
    let files = issued.map_err(refused)?.files;
    let [certificate, key, ca_certificate, _] =
        files.map(|(.., pem)| String::from_utf8_lossy(&pem).into_owned());
    Ok(Some(AdminCredentials {
        certificate,
        key,
        ca_certificate,
    }))
}

fn update(step: SecretsStep, key: &str) -> UpdateSecretsRequest {
    UpdateSecretsRequest {
        step: step.into(),
        key_id: key.to_owned(),
        ..UpdateSecretsRequest::default()
    }
}

fn progress_response(key: &str, next_step: SecretsStep) -> RotateSecretsResponse {
    RotateSecretsResponse {
        key_id: key.to_owned(),
        next_step: next_step.into(),
        ..RotateSecretsResponse::default()
    }
}
