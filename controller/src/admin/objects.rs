//! The apply, get and delete RPCs for mesh objects.

mod advice;
pub(super) mod budget;
pub(super) mod documents;
mod host_deletion;
pub(super) mod hypothesis;
pub(super) mod mixed_files;
pub(super) mod ownership;
mod preconditions;
mod privileges;
mod problems;
pub(super) mod rollouts;
pub(super) mod secrets;
pub(super) mod validate;

use std::{collections::BTreeSet, fmt, sync::Arc};

use futures_util::future::BoxFuture;
use tonic::{Status, async_trait};
use xds_api::generated::maille::v1 as api;

use super::{ObjectBackend, Principal, permissions, view};
use crate::fleet::ClientsBackend;
use advice::Advice;
use controller_capabilities::{LimitedProxies, may_have_gaps};
use controller_core::consensus::handover::OpenHandovers;
use controller_core::consensus::{Consensus, ConsensusError};
use controller_core::identity::KeySealer;
use controller_core::jwks::prefetch_keys;
use controller_core::util::analysis;
use controller_model::{ApplyResult, Command, Kind, State};
use controller_raft::{Consistency, Raft, StateRead};
use documents::WritePlan;
use host_deletion::HostDeletion;

/// A source of reads at a requested consistency level.
pub(crate) trait StateReader: fmt::Debug + Send + Sync + 'static {
    /// Reads the state.
    fn read(
        &self,
        consistency: api::Consistency,
    ) -> BoxFuture<'static, Result<StateRead, ConsensusError>>;
}

impl StateReader for Raft {
    fn read(
        &self,
        consistency: api::Consistency,
    ) -> BoxFuture<'static, Result<StateRead, ConsensusError>> {
        let raft = self.clone();
        let consistency = match consistency {
            api::Consistency::Default => Consistency::Default,
            api::Consistency::Consistent => Consistency::Consistent,
            api::Consistency::Stale => Consistency::Stale,
        };
        Box::pin(async move {
            if consistency == Consistency::Stale {
                raft.require_data()?;
            }
            raft.read(consistency).await
        })
    }
}

/// The object backend of the admin API.
#[derive(Clone, Debug)]
pub(crate) struct MeshObjects {
    consensus: Arc<dyn Consensus>,
    reader: Arc<dyn StateReader>,
    controller: String,
    sealer: Option<KeySealer>,
    clients: Option<Arc<dyn ClientsBackend>>,
}

impl MeshObjects {
    /// Creates the backend of the named controller.
    pub(crate) fn new(
        consensus: Arc<dyn Consensus>,
        reader: Arc<dyn StateReader>,
        controller: impl Into<String>,
    ) -> Self {
        Self {
            consensus,
            reader,
            controller: controller.into(),
            sealer: None,
            clients: None,
        }
    }

    /// Lets the backend store Secrets that have a private key.
    pub(crate) fn with_sealer(self, sealer: KeySealer) -> Self {
        Self {
            sealer: Some(sealer),
            ..self
        }
    }

    /// Lets the backend report the connected proxies that cannot enforce an object.
    pub(crate) fn with_clients(self, clients: Arc<dyn ClientsBackend>) -> Self {
        Self {
            clients: Some(clients),
            ..self
        }
    }

    /// Authorizes and writes a plan, or applies it to a discarded copy of the state for a dry run.
    ///
    /// A real write is not validated first: `apply` reports the same errors, and checking twice
    /// would slow down every valid write. Returns the warnings of its handovers too.
    async fn write(
        &self,
        plan: &WritePlan,
        principal: &Principal,
        idempotency_key: (String, u64),
        dry_run: bool,
    ) -> Result<(ApplyResult, Vec<String>), Status> {
        plan.authorize(principal).await?;
        let local = self.consensus.state().borrow().clone();
        plan.authorize_effects(principal, &local).await?;
        plan.reject_omissions(&*self.consensus).await?;
        plan.require_check_paths(local.mesh())?;
        let mut handovers = Vec::new();
        let applied = if dry_run {
            let state = self.consensus.read().await?;
            plan.reject_finalization(&*self.consensus, &state).await?;
            // Nothing takes effect, so report the index at which it was evaluated.
            ApplyResult {
                index: state.mesh().index(),
                ..apply_to_copy(&state, principal, plan.command()).await?
            }
        } else {
            if plan
                .objects
                .iter()
                .any(|it| it.key.kind() == Kind::JwtPolicy)
            {
                prefetch_keys(&*self.consensus, principal.as_str(), plan.command()).await;
            }
            self.commit(plan, principal, idempotency_key, &mut handovers)
                .await?
        };
        let mut warnings = Vec::new();
        for open in handovers {
            // Only the last plan describes the write.
            warnings = open.finish(&*self.consensus, applied.index).await;
        }
        Ok((plan.accepted(applied)?, warnings))
    }

    /// Commits an authorized plan, and adds the handovers that it has begun to `handovers`.
    ///
    /// If the term of a provisional authentication has ended, checks the caller and plans again,
    /// because a later leader may have committed a revocation or a policy.
    async fn commit(
        &self,
        plan: &WritePlan,
        principal: &Principal,
        idempotency_key: (String, u64),
        handovers: &mut Vec<OpenHandovers>,
    ) -> Result<ApplyResult, Status> {
        let proposal = || principal.proposal(idempotency_key.clone(), plan.command());
        if let Some(provisional) = principal.provisional() {
            let proposal = proposal();
            handovers.push(self.prepare_servers(&proposal.command).await?);
            let proposing = self.consensus.propose_in_term(provisional.term, proposal);
            if let Some(applied) = proposing.await? {
                return Ok(applied);
            }
            let state = self.consensus.read().await?;
            let current = provisional.repeat()?;
            plan.authorize(&current).await?;
            plan.authorize_effects(&current, &state).await?;
        }
        let proposal = proposal();
        handovers.push(self.prepare_servers(&proposal.command).await?);
        Ok(self.consensus.propose(proposal).await?)
    }

    async fn prepare_servers(&self, command: &Command) -> Result<OpenHandovers, ConsensusError> {
        match &self.clients {
            Some(clients) => begin_handovers(&*self.consensus, &**clients, command).await,
            None => Ok(OpenHandovers::default()),
        }
    }
}

/// Applies a command to a discarded copy of the state.
async fn apply_to_copy(
    state: &Arc<State>,
    author: &Principal,
    command: Command,
) -> Result<ApplyResult, Status> {
    let (state, author) = (Arc::clone(state), author.as_str().to_owned());
    Ok(analysis::run(move || state.dry_run(&author, command).1).await?)
}

/// Commits the handovers that a command needs.
async fn begin_handovers(
    consensus: &dyn Consensus,
    clients: &dyn ClientsBackend,
    command: &Command,
) -> Result<OpenHandovers, ConsensusError> {
    let mut handovers = OpenHandovers::begin(consensus, command).await?;
    handovers
        .await_servers(consensus, |servers| clients.proxies_of(servers))
        .await?;
    Ok(handovers)
}

#[async_trait]
impl ObjectBackend for MeshObjects {
    async fn apply(
        &self,
        principal: &Principal,
        request: api::ApplyRequest,
    ) -> Result<api::ApplyResponse, Status> {
        let mut plan = budget::plan_puts(request.documents, request.namespace).await?;
        plan.complete(principal, &*self.consensus, self.sealer.as_ref())
            .await?;
        let (key, dry_run) = ((request.client, request.sequence), request.dry_run);
        let before = self.consensus.state().borrow().clone();
        plan.reject_skipped_passwords(principal, before.mesh())
            .await?;
        let repetition = advice::repetition_warning(principal, &before, &key);
        let (applied, delays) = self.write(&plan, principal, key, dry_run).await?;
        let local = self.consensus.state().borrow().clone();
        let key_errors = plan.key_warnings(local.mesh());
        let advice = Advice {
            principal,
            is_dry_run: dry_run,
            clients: self.clients.as_deref(),
        };
        let skipped = std::mem::take(&mut plan.skipped);
        let mut warnings = advice.for_write(plan, Arc::clone(&before)).await;
        warnings.extend(key_errors);
        warnings.extend(delays.into_iter().chain(repetition));
        for key in &skipped {
            // Only a caller who may delete the object learns that it exists.
            let permission = permissions::delete(key.kind());
            if before.mesh().stored(key).is_some()
                && principal.require_on_object(key, permission).await.is_ok()
            {
                warnings.push(format!(
                    "the stored version of the skipped {key} stays in effect; \
                     remove it with `maille delete`"
                ));
            }
        }
        Ok(api::ApplyResponse {
            index: applied.index,
            results: documents::results(&applied),
            warnings,
        })
    }

    async fn get(&self, request: api::GetRequest) -> Result<api::GetResponse, Status> {
        let read = self.reader.read(request.consistency()).await?;
        let mesh = read.state.mesh();
        let mut kinds = documents::parse_kinds(&request.kind)?.into_iter();
        let proxies = match &self.clients {
            Some(clients) if kinds.any(|kind| may_have_gaps(mesh, kind)) => {
                LimitedProxies::new(&clients.limited_proxies().await.proxies)
            }
            _ => LimitedProxies::default(),
        };
        let state = Some(read.to_proto(&self.controller));
        let listing = analysis::run(move || view::list(read.state.mesh(), &proxies, &request));
        Ok(api::GetResponse {
            state,
            objects: listing.await??,
        })
    }

    async fn delete(
        &self,
        principal: &Principal,
        request: api::DeleteRequest,
    ) -> Result<api::DeleteResponse, Status> {
        let key = (request.client.clone(), request.sequence);
        let (dry_run, ignore_not_found) = (request.dry_run, request.ignore_not_found);
        let is_from_file = !request.documents.is_empty();
        let memory = budget::reserve(&request.documents).await?;
        let mut plan = memory
            .plan(move || documents::plan_deletes(&request))
            .await?;
        if is_from_file {
            plan.complete_deletes(principal, &*self.consensus).await?;
        }
        let mut hosts = HostDeletion::default();
        let mut kinds = plan.write.deletes.iter().map(|delete| delete.key.kind());
        if !is_from_file && kinds.any(|kind| kind == Kind::Workload) {
            let state = self.consensus.read().await?;
            hosts = HostDeletion::take_from(&mut plan.write.deletes, state.mesh());
            hosts.authorize(principal).await?;
        }
        if ignore_not_found || !plan.skipped.is_empty() {
            // Authorize first, so that the response does not reveal which objects exist.
            plan.authorize(principal).await?;
            let state = self.consensus.read().await?;
            let skipped: BTreeSet<_> = plan.skipped.iter().collect();
            plan.write.deletes.retain(|delete| {
                let is_optional = ignore_not_found || skipped.contains(&delete.key);
                !is_optional || state.mesh().stored(&delete.key).is_some()
            });
        }
        let before = self.consensus.state().borrow().clone();
        let repetition = advice::repetition_warning(principal, &before, &key);
        let (applied, delays) = self.write(&plan, principal, key, dry_run).await?;
        let advice = Advice {
            principal,
            is_dry_run: dry_run,
            clients: self.clients.as_deref(),
        };
        let mut warnings = advice.for_write(plan, before).await;
        warnings.extend(delays.into_iter().chain(repetition));
        let mut response = api::DeleteResponse {
            index: applied.index,
            results: documents::results(&applied),
            warnings,
        };
        hosts
            .finish(&*self.consensus, principal, dry_run, &mut response)
            .await?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests;
