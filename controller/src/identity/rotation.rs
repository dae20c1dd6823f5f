//! One root after another: the new one is prepared in every bundle, active once everybody trusts it, and the old one goes after its last certificate.
//!
//! Each step replaces the trust of the revision that was read: of two controllers that take the same step one does.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::root::{self, RootError};
use super::seal::Keyring;
use crate::config::RootFiles;
use crate::model::command::SetTrust;
use crate::model::{Root, RootPhase, SealedSecret, State};
use crate::pki;

/// How long after the end of its last certificate a root stays, seconds: clocks differ.
const CLOCK_SKEW: i64 = 30;

/// The step cannot be taken.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// One at a time.
    #[error(
        "a root rotation is already in progress; follow it with `maille ca rotation`, and start the next one after it finishes"
    )]
    InProgress,
    /// Nothing was begun.
    #[error("no root rotation is in progress, so there is nothing to cancel")]
    NotInProgress,
    /// The new root has signed.
    #[error(
        "cannot cancel the rotation: the new root is already trusted everywhere and signs \
         certificates; once the old root is retired, run `maille ca rotate` to replace the new one"
    )]
    AlreadyActive,
    /// The files were not changed.
    #[error(
        "this mesh uses an imported root CA, and the files under `root` in this controller's \
         configuration still contain the current root; replace them with the next root, and try \
         again"
    )]
    SameFiles,
    /// A root could not be made, read or opened.
    #[error(transparent)]
    Root(#[from] RootError),
}

/// What the roots and their certificates ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RotationStep {
    /// Nothing, or time.
    Wait,
    /// The root's life is nearly over: another one.
    Prepare,
    /// The new root is to sign as soon as everybody trusts it.
    Activate,
    /// The old root has no good certificate left.
    Retire,
}

/// What is due at this time, in Unix seconds.
pub(super) fn next_step(state: &State, now: i64) -> RotationStep {
    let Some(active) = state.mesh().active_root() else {
        return RotationStep::Wait;
    };
    match inactive_root(state) {
        None => match pki::parse(&active.certificate) {
            Ok(info) if info.validity.needs_renewal(now) => RotationStep::Prepare,
            _ => RotationStep::Wait,
        },
        Some(new) if new.phase() == RootPhase::Prepared => RotationStep::Activate,
        Some(old) if RootUsage::at(state, old, now - CLOCK_SKEW).certificates == 0 => {
            RotationStep::Retire
        }
        Some(_) => RotationStep::Wait,
    }
}

/// The root that does not sign yet, or not any more.
pub fn inactive_root(state: &State) -> Option<&Root> {
    let mut roots = state.mesh().roots().iter();
    roots.find(|root| root.phase() != RootPhase::Active)
}

/// What keeps an old root.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RootUsage {
    /// How many certificates of it are good.
    pub certificates: u64,
    /// When the last of them ends, Unix seconds.
    pub until: i64,
    /// Who has signed with it since another one should.
    pub signers: BTreeSet<String>,
}

impl RootUsage {
    /// At this time, in Unix seconds.
    pub fn at(state: &State, root: &Root, now: i64) -> Self {
        let mut usage = Self::default();
        let valid = state.valid_certificates(now);
        for record in valid.filter(|record| record.chains_to(root)) {
            usage.certificates += 1;
            usage.until = record.not_after.max(usage.until);
            // A certificate is good from five minutes before it was made.
            if record.not_before > root.since {
                usage.signers.insert(record.controller.clone());
            }
        }
        usage
    }
}

/// Everybody is told of another root, which signs nothing yet.
pub(super) fn prepare(
    state: &State,
    keyring: &Keyring,
    files: Option<&RootFiles>,
    extra_dns: &[String],
) -> Result<SetTrust, RotationError> {
    if inactive_root(state).is_some() {
        return Err(RotationError::InProgress);
    }
    let current = root::unseal(state, keyring)?;
    let new = root::import_or_generate(state.mesh().trust_domain(), files, extra_dns)?;
    if new.certificate == current.certificate {
        return Err(RotationError::SameFiles);
    }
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
        ..new.to_root(RootPhase::Prepared)
    });
    trust.sealed.push(new.seal(&data_key, state.cluster_id())?);
    Ok(trust)
}

/// The new root goes again.
pub(super) fn cancel(state: &State) -> Result<SetTrust, RotationError> {
    match inactive_root(state).map(Root::phase) {
        Some(RootPhase::Prepared) => Ok(remove_phase(state, RootPhase::Prepared)),
        Some(_) => Err(RotationError::AlreadyActive),
        None => Err(RotationError::NotInProgress),
    }
}

/// The new root signs from now on (Unix seconds), the old one does not.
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

/// The old root goes, and its key.
pub(super) fn retire(state: &State) -> SetTrust {
    remove_phase(state, RootPhase::Retiring)
}

fn current_trust(state: &State) -> SetTrust {
    SetTrust {
        expected_revision: state.trust_revision(),
        roots: state.mesh().roots().to_vec(),
        sealed: state
            .sealed()
            .values()
            .map(|secret| SealedSecret::clone(secret))
            .collect(),
    }
}

/// Without the root in this phase.
fn remove_phase(state: &State, phase: RootPhase) -> SetTrust {
    let mut trust = current_trust(state);
    let removed = state
        .mesh()
        .roots()
        .iter()
        .filter(|root| root.phase() == phase);
    let keys: Vec<String> = removed
        .map(|root| root::secret_name(&root.certificate))
        .collect();
    trust.roots.retain(|root| root.phase() != phase);
    trust.sealed.retain(|secret| !keys.contains(&secret.name));
    for root in &mut trust.roots {
        // Nobody is left who knows only the one before.
        root.cross_signed.clear();
    }
    trust
}
