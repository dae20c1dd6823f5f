//! Reads and commits the ACME state, and seals its keys.

use std::sync::Arc;

use super::error::AttemptError;
use super::plan::CertificatePlan;
use controller_core::consensus::LeaderConsensus;
use controller_core::identity::KeySealer;
use controller_core::security::pki::P256Key;
use controller_model::codec::sha256;
use controller_model::security::acme::{AcmeRecord, SealedKey, UpdateAcme};
use controller_model::{Command, Name, Proposal, State};

/// The leader's access to the replicated state.
#[derive(Debug)]
pub(super) struct AcmeStore {
    pub consensus: Arc<dyn LeaderConsensus>,
    pub sealer: KeySealer,
    pub author: String,
}

impl AcmeStore {
    /// Returns this controller's applied state. That of a new leader may lack the last writes.
    pub(super) fn applied(&self) -> Arc<State> {
        self.consensus.state().borrow().clone()
    }

    /// Returns a state that includes every committed write.
    pub(super) async fn read(&self) -> Result<Arc<State>, AttemptError> {
        self.consensus.read().await.map_err(AttemptError::internal)
    }

    /// Changes a record. Returns a mesh index that includes the change. Only the plan's task writes
    /// its record, so nothing can change between the read and the write.
    pub(super) async fn update(
        &self,
        plan: &CertificatePlan,
        change: impl FnOnce(&mut AcmeRecord),
    ) -> Result<u64, AttemptError> {
        let state = self.read().await?;
        let before = plan.record(&state);
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(state.mesh().index());
        }
        let update = UpdateAcme {
            records: vec![after],
            ..UpdateAcme::default()
        };
        self.commit(update).await
    }

    /// Commits an update if this controller is the leader. Returns the mesh index.
    pub(super) async fn commit(&self, update: UpdateAcme) -> Result<u64, AttemptError> {
        let proposal = Proposal {
            author: self.author.clone(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: Command::UpdateAcme(update),
        };
        let result = self.consensus.propose_as_leader(proposal).await;
        Ok(result.map_err(AttemptError::internal)?.index)
    }

    /// Encrypts a key, so that it decrypts only for `owner`.
    pub(super) fn seal(&self, owner: &Name, key: &P256Key) -> Result<SealedKey, AttemptError> {
        let der = key.to_pkcs8().map_err(AttemptError::internal)?;
        let id = hex::encode(sha256(key.spki()));
        let sealed = self.sealer.seal_key(&self.applied(), owner, id, &der);
        sealed.map_err(AttemptError::internal)
    }

    pub(super) fn unseal(&self, owner: &Name, key: &SealedKey) -> Result<P256Key, AttemptError> {
        let der = self.sealer.unseal_key(&self.applied(), owner, key);
        P256Key::from_pkcs8(&der.map_err(AttemptError::internal)?).map_err(AttemptError::internal)
    }
}
