//! Applies proposals: the only place where the state changes. Pure; every branch depends only on
//! the log.

mod absence;
mod acme;
mod cluster;
mod hosts;
mod instances;
mod issuance;
mod key_sets;
mod level;
mod objects;
mod observe;
mod peering;
pub(crate) mod replay;
mod revocation;
mod rollout;
mod tokens;

use std::sync::Arc;

use super::{
    ApplyResult, Command, Proposal, Rejection, RejectionCode, State,
    limits::MAX_EXPIRIES_PER_ENTRY, response::cache::ClientSession,
};

/// The number of instances above which [`State::replay`] omits pods from the change log.
pub(crate) const MAX_REPLAYED_INSTANCES: usize = 5_000;

impl State {
    /// Applies one proposal of the log entry `log_index`, which may hold several.
    ///
    /// A rejected proposal changes only the clock and the response cache.
    pub fn apply(&mut self, log_index: u64, proposal: &Proposal) -> ApplyResult {
        let before = self.mesh.clone();
        let result = self.advance(log_index, proposal);
        if self.mesh.index == log_index {
            self.changes
                .record([&before, &self.mesh], proposal, self.time_millis);
        }
        result
    }

    /// Applies a proposal again while a controller starts.
    ///
    /// In a large mesh, changes of pods are omitted from the change log. Recording one needs the
    /// previous mesh, and so prevents updates in place.
    pub fn replay(&mut self, log_index: u64, proposal: &Proposal) {
        let is_only_pods = matches!(&proposal.command, Command::Observe(batch)
            if batch.len() == batch.pods.len() + batch.deleted_pods.len());
        if is_only_pods && self.mesh.instances.len() > MAX_REPLAYED_INSTANCES {
            self.advance(log_index, proposal);
        } else {
            self.apply(log_index, proposal);
        }
    }

    fn advance(&mut self, log_index: u64, proposal: &Proposal) -> ApplyResult {
        self.log_index = log_index;
        self.time_millis = self.time_millis.max(proposal.time_millis);
        self.expire();
        if let Some(result) = self.cached_response(proposal) {
            // Something may still have expired.
            self.update_derived();
            return result;
        }
        let result = self
            .execute(proposal)
            .unwrap_or_else(|rejection| ApplyResult::rejected(0, rejection));
        self.update_derived();
        let applied = ApplyResult {
            index: self.mesh.index,
            ..result
        };
        self.cache_response(proposal, &applied);
        applied
    }

    /// Returns the state and the result that a command would produce, without proposing it. That
    /// includes the finalization of an upgrade, if the command needs it.
    pub fn dry_run(&self, author: &str, command: Command) -> (Self, ApplyResult) {
        let proposal = Proposal {
            author: author.to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: self.time_millis,
            command,
        };
        let mut next = if self.is_finalized_by(&proposal.command) {
            self.finalized()
        } else {
            self.clone()
        };
        let applied = next.apply(next.log_index + 1, &proposal);
        (next, applied)
    }

    /// Moves past a log entry that holds no proposal.
    pub const fn skip(&mut self, log_index: u64) {
        self.log_index = log_index;
    }

    fn execute(&mut self, proposal: &Proposal) -> Result<ApplyResult, Rejection> {
        self.check_level(&proposal.command)?;
        let author: Arc<str> = proposal.author.as_str().into();
        match &proposal.command {
            Command::Initialize(command) => self.initialize(command),
            Command::WriteObjects(command) => self.write_objects(command, &author),
            Command::Register(instance) => self.register(instance),
            Command::ReportHealth(command) => Ok(self.report_health(command)),
            Command::RemoveInstances(command) => Ok(self.remove_instances(command)),
            Command::MarkSilent(command) => Ok(self.mark_silent(command)),
            Command::ForgetHosts(command) => Ok(self.forget_hosts(command)),
            Command::SetMaintenance(command) => self.set_maintenance(command, &author),
            Command::CreateToken(token) => self.create_token(token, &author),
            Command::UseToken(command) => self.use_token_once(command),
            Command::RevokeToken(command) => self.revoke_token(command),
            Command::Issue(command) => self.issue(command),
            Command::SetTrust(command) => self.set_trust(command),
            Command::PutIssuer(issuer) => self.put_issuer(issuer),
            Command::PutMember(member) => self.put_member(member),
            Command::RemoveMember(command) => self.remove_member(command),
            Command::SetLevel(command) => self.set_level(command),
            Command::StageObjects(command) => self.stage(command, &author),
            Command::MoveRollout(command) => self.move_rollout(command),
            Command::Observe(command) => self.observe(command, &author),
            Command::Revoke(revocation) => self.revoke(revocation, &author),
            Command::Unrevoke(command) => self.unrevoke(command),
            Command::UpdateKeySet(command) => Ok(self.update_key_set(command)),
            Command::UpdateAcme(command) => Ok(self.update_acme(command)),
            Command::UpdateLink(command) => self.update_link(command),
            Command::RedeemInvitation(command) => self.redeem_invitation(command, &author),
            Command::SetTrustDomain(command) => self.set_trust_domain(command),
            Command::SetRootRequest(command) => self.set_root_request(command),
            Command::Reseal(command) => {
                if self.reseal(command) {
                    self.touch_mesh();
                }
                Ok(ApplyResult::default())
            }
            Command::UpdateHandover(handover) => {
                if self.mesh.update_handover(handover.clone()) {
                    self.touch_mesh();
                }
                Ok(ApplyResult::default())
            }
            Command::RecordBackup => {
                // The state's own clock stays in the future after a leader's was wrong.
                self.last_backup = proposal.time_millis / 1000;
                self.rotations = crate::Rotations::default();
                Ok(ApplyResult::default())
            }
            Command::Tick => Ok(ApplyResult::default()),
        }
    }

    /// Updates the parts of the mesh that are derived from its objects and from the time.
    fn update_derived(&mut self) {
        // Staged fault policies expire too, so the rollout must be current first.
        self.rebase_rollout();
        let now = self.time_seconds();
        if self.mesh.expire_faults(now) {
            self.touch_mesh();
            self.rebase_rollout();
        }
    }

    /// Advances the mesh index, because this entry changed the configuration.
    const fn touch_mesh(&mut self) {
        self.mesh.index = self.log_index;
    }

    fn cached_response(&self, proposal: &Proposal) -> Option<ApplyResult> {
        let client = self.responses.get(&proposal.client)?;
        if proposal.sequence > client.sequence {
            return None;
        }
        if proposal.sequence == client.sequence {
            return Some(client.response());
        }
        let message = format!(
            "write {} from this client was already applied, and its result is no longer available because write {} followed it",
            proposal.sequence, client.sequence
        );
        Some(ApplyResult::rejected(
            self.mesh.index,
            Rejection::new(RejectionCode::OutOfSequence, message),
        ))
    }

    fn cache_response(&mut self, proposal: &Proposal, applied: &ApplyResult) {
        if !proposal.client.is_empty() {
            let session = ClientSession::new(proposal.sequence, self.log_index, applied);
            self.responses.insert(&proposal.client, session);
        }
    }

    /// Assigns virtual IPs whose quarantine has ended to Services that have none.
    fn expire_addresses(&mut self) {
        let unaddressed = self.mesh.unaddressed_count();
        if !self.vip_pool.expire(self.log_index) || unaddressed == 0 {
            return;
        }
        self.vip_pool
            .reconcile(&mut self.mesh, &[], true, self.log_index)
            .ok();
        if self.mesh.unaddressed_count() < unaddressed {
            self.touch_mesh();
        }
    }

    /// Removes items that have expired by time or by log index, a bounded number of each kind.
    fn expire(&mut self) {
        let now = self.time_seconds();
        self.expire_addresses();
        self.issuance.expire(now, MAX_EXPIRIES_PER_ENTRY);
        self.expire_tokens(now);
        self.expire_issuers(now);
        self.expire_revocations(now);
        self.responses.expire(self.log_index);
    }
}
