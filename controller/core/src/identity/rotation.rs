//! Root rotation steps. A new root is added to every trust bundle, and is activated once all
//! clients trust it. The old root is retired after its last certificate expires.
//!
//! Each step is a compare-and-swap on the trust revision, so only one controller's attempt
//! succeeds.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::external_chain::ChainError;
use super::root::{self, RootError, UnsealedRoot};
use super::seal::Keyring;
use crate::config::RootFiles;
use crate::security::pki;
use controller_model::command::SetTrust;
use controller_model::{Root, RootPhase, SealedSecret, State};

/// Seconds for which a root is retained after its last certificate expires.
const CLOCK_SKEW: i64 = 30;

/// Why a rotation step is not possible.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error(
        "a root rotation is already in progress; follow it with `maille ca rotation`, and start the next one after it finishes"
    )]
    InProgress,
    #[error("no root rotation is in progress, so there is nothing to cancel")]
    NotInProgress,
    #[error(
        "cannot cancel the rotation: the new root is already trusted everywhere and signs \
         certificates; once the old root is retired, run `maille ca rotate` to replace the new one"
    )]
    AlreadyActive,
    /// The configured files still contain the current root.
    #[error(
        "this mesh uses an imported root CA, and the files under `root` in this controller's \
         configuration still contain the current root; replace them with the next root, and try \
         again"
    )]
    SameFiles,
    #[error("the next root has the key of the compromised one; issue it with a new key")]
    CompromisedKey,
    /// Only an external CA may replace the root, and none is configured.
    #[error(
        "an external CA signed the current root; get the next one with `maille ca request` and \
         `maille ca import`, or leave that CA with `maille ca rotate --self-signed`"
    )]
    SignedByHand,
    /// The leader would replace a self-signed root at once.
    #[error(
        "{0} signs the roots; to leave it, first remove `externalCA` from all controllers' configuration"
    )]
    HasSigner(String),
    #[error(
        "the new root has the subject of the current one, and no subject key identifiers tell the \
         two apart; issue it with another subject or identifier"
    )]
    Confusable,
    #[error(
        "no request is pending: it has been imported or aborted; create one with `maille ca \
         request`, and have that signed"
    )]
    NoRequest,
    /// The external CA's certificate was rejected.
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// A root could not be generated, imported or unsealed.
    #[error(transparent)]
    Root(#[from] RootError),
}

/// The next step of a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RotationStep {
    /// Nothing is due yet.
    Wait,
    /// Add a new root, because the active one nears expiry.
    Prepare,
    /// Activate the new root as soon as all clients trust it.
    Activate,
    /// Remove the old root, which has no valid certificates left.
    Retire,
}

/// Returns the step that is due at `now`, in Unix seconds.
pub(super) fn next_step(state: &State, now: i64) -> RotationStep {
    let Some(active) = state.mesh().active_root() else {
        return RotationStep::Wait;
    };
    match inactive_root(state) {
        None => match pki::parse(&active.certificate) {
            // A root from an external CA is renewed by a request to that CA.
            Ok(info) if info.validity.needs_renewal(now) && !active.is_external() => {
                RotationStep::Prepare
            }
            _ => RotationStep::Wait,
        },
        Some(new) if new.phase() == RootPhase::Prepared => RotationStep::Activate,
        Some(old) if RootUsage::at(state, old, now - CLOCK_SKEW).certificates == 0 => {
            RotationStep::Retire
        }
        Some(_) => RotationStep::Wait,
    }
}

/// Returns the prepared or retiring root, if any.
pub fn inactive_root(state: &State) -> Option<&Root> {
    let mut roots = state.mesh().roots().iter();
    roots.find(|root| root.phase() != RootPhase::Active)
}

/// The certificates that still depend on an old root.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RootUsage {
    /// Number of valid certificates under the root.
    pub certificates: u64,
    /// When the last of them expires, in Unix seconds.
    pub until: i64,
    /// Controllers that issued under the root after it was replaced.
    pub signers: BTreeSet<String>,
}

impl RootUsage {
    /// Computes the usage at `now`, in Unix seconds.
    pub fn at(state: &State, root: &Root, now: i64) -> Self {
        let mut usage = Self::default();
        let valid = state.valid_certificates(now);
        for record in valid.filter(|record| record.chains_to(root)) {
            usage.certificates += 1;
            usage.until = record.not_after.max(usage.until);
            // `not_before` is backdated by five minutes.
            if record.not_before > root.since {
                usage.signers.insert(record.controller.clone());
            }
        }
        usage
    }
}

/// Adds a new root to the trust bundle. It does not sign yet.
pub(super) fn prepare(
    state: &State,
    keyring: &Keyring,
    files: Option<&RootFiles>,
    extra_dns: &[String],
) -> Result<SetTrust, RotationError> {
    if inactive_root(state).is_some() {
        return Err(RotationError::InProgress);
    }
    let new = root::import_or_generate(state.mesh().trust_domain(), files, extra_dns)?;
    add_root(state, keyring, &new, Vec::new())
}

/// Adds `new` as the prepared root of a mesh that has only an active one.
pub(super) fn add_root(
    state: &State,
    keyring: &Keyring,
    new: &UnsealedRoot,
    external_chain: Vec<Bytes>,
) -> Result<SetTrust, RotationError> {
    let current = root::unseal(state, keyring)?;
    if new.certificate == current.certificate {
        return Err(RotationError::SameFiles);
    }
    if state.mesh().has_compromised_root() && new.key.spki() == current.key.spki() {
        return Err(RotationError::CompromisedKey);
    }
    check_name(&new.certificate, &current.certificate)?;
    let cross_signed = pki::cross_signed(
        &new.certificate,
        &new.key,
        &current.certificate,
        &current.key,
    );
    let cross_signed = cross_signed.map_err(RootError::from)?;
    let data_key = keyring.data_key(state).map_err(RootError::from)?;
    let mut trust = current_trust(state);
    trust.roots.push(Root {
        cross_signed: Bytes::copy_from_slice(&cross_signed),
        external_chain,
        ..new.to_root(RootPhase::Prepared)
    });
    trust.sealed.push(new.seal(&data_key, state.cluster_id())?);
    Ok(trust)
}

/// Checks that all verifiers can tell the `new` root from the `current` one.
fn check_name(new: &[u8], current: &[u8]) -> Result<(), RotationError> {
    let invalid =
        |error: rcgen::Error| RootError::from(pki::CertificateError::Parse(error.to_string()));
    let new = pki::CaName::parse(new).map_err(invalid)?;
    if new.is_confusable_with(&pki::CaName::parse(current).map_err(invalid)?) {
        return Err(RotationError::Confusable);
    }
    Ok(())
}

/// Removes the prepared root.
pub(super) fn cancel(state: &State) -> Result<SetTrust, RotationError> {
    match inactive_root(state).map(Root::phase) {
        Some(RootPhase::Prepared) => Ok(remove_phase(state, RootPhase::Prepared)),
        Some(_) => Err(RotationError::AlreadyActive),
        None => Err(RotationError::NotInProgress),
    }
}

/// Activates the new root and marks the old one as retiring, at `now` in Unix seconds.
pub(super) fn activate(state: &State, now: i64) -> SetTrust {
    let mut trust = current_trust(state);
    for root in &mut trust.roots {
        root.set_phase(match root.phase() {
            RootPhase::Prepared => RootPhase::Active,
            RootPhase::Active | RootPhase::Retiring => RootPhase::Retiring,
        });
        root.since = now;
    }
    trust
}

/// Removes the old root and its key.
pub(super) fn retire(state: &State) -> SetTrust {
    remove_phase(state, RootPhase::Retiring)
}

pub(super) fn current_trust(state: &State) -> SetTrust {
    let sealed = state.sealed().values();
    SetTrust {
        expected_revision: state.trust_revision(),
        roots: state.mesh().roots().to_vec(),
        sealed: sealed.map(|secret| SealedSecret::clone(secret)).collect(),
    }
}

/// Removes the root in `phase` and its key.
fn remove_phase(state: &State, phase: RootPhase) -> SetTrust {
    let mut trust = current_trust(state);
    let removed = trust.roots.iter().filter(|root| root.phase() == phase);
    let keys: Vec<String> = removed
        .map(|root| root::secret_name(&root.certificate))
        .collect();
    trust.roots.retain(|root| root.phase() != phase);
    trust.sealed.retain(|secret| !keys.contains(&secret.name));
    for root in &mut trust.roots {
        // No remaining client trusts only the previous root.
        root.cross_signed.clear();
    }
    trust
}
