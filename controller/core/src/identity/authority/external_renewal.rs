//! Root renewal by an external CA, driven by the leader. The request and its last failure are
//! replicated, so that the next leader continues and every controller reports the failure.

use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use tokio::time::Instant;
use tracing::{info, warn};
use xds_api::maille::v1 as api;

use super::rotation::RotationStepError;
use super::signer::{ExternalCa, RetrySchedule, SignerError};
use super::{Authority, Inner};
use crate::config::RequestSubject;
use crate::identity::external;
use crate::identity::now;
use crate::identity::rotation::{RotationError, inactive_root};
use crate::security::pki;
use crate::util::rate_limit::RepeatFilter;
use crate::util::telemetry::error_chain;
use controller_model::command::SetTrust;
use controller_model::{Command, Root, RootPhase, RootRequest, SetRootRequest, State};

/// `maille ca rotate` waits for the first attempt.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A failure is replicated, and may quote the CA.
const MAX_FAILURE_CHARS: usize = 1_000;
const WAITING_FOR_IMPORT: &str = "the root CA is due for renewal; have the output of `maille ca request` signed, and run `maille ca import`";
const NO_LIFETIME_GAINED: &str = "its certificate would expire no later than the current root; renew the external CA's own certificate";

impl Authority {
    /// Returns the pending request, or else a new one that the caller must propose.
    pub fn root_request(&self, state: &State) -> Result<RootRequest, RotationError> {
        let new = || external::new_request(state, &self.inner.keyring);
        state.root_request().cloned().map_or_else(new, Ok)
    }

    /// Returns a request as PKCS#10 in PEM. `subject` overrides the configured one.
    pub fn csr(
        &self,
        state: &State,
        request: &RootRequest,
        subject: Option<RequestSubject>,
    ) -> Result<String, RotationError> {
        let ca = self.inner.settings.external_ca.as_ref();
        let subject = subject
            .or_else(|| Some(ca?.subject.clone()))
            .unwrap_or_default();
        Ok(external::signing_request(state, &self.inner.keyring, request, &subject)?.csr)
    }

    /// Builds the command that starts a rotation to the certificate for the pending request.
    pub fn import_root(
        &self,
        state: &State,
        certificates: &[CertificateDer<'_>],
    ) -> Result<SetTrust, RotationError> {
        external::import(state, &self.inner.keyring, certificates)
    }

    /// Describes the renewal, or returns `None` if the mesh has nothing to do with an external CA.
    pub fn external_status(&self, state: &State) -> Option<api::ExternalCa> {
        let ca = self.inner.settings.external_ca.as_ref();
        let request = state.root_request();
        let status = api::ExternalCa {
            signer: ca.map(|ca| ca.signer.to_string()).unwrap_or_default(),
            renew_at: self.inner.renewal_time(state).unwrap_or(0),
            requested_at: request.map_or(0, |request| request.created_at),
            failure: request.map(|it| it.failure.clone()).unwrap_or_default(),
            access_failure: self.inner.access_failure.lock().clone().unwrap_or_default(),
        };
        (status != api::ExternalCa::default()).then_some(status)
    }
}

pub(super) async fn run(inner: Arc<Inner>) {
    let mut is_leader = inner.consensus.leader_watch();
    let mut repeats = RepeatFilter::default();
    let mut schedule = RetrySchedule::starting_at(Instant::now());
    while is_leader.wait_for(|is_leader| *is_leader).await.is_ok() {
        match inner.renewal_step(&mut schedule).await {
            Ok(()) => repeats.reset(),
            Err(error) => {
                let reason = error_chain(&error);
                if repeats.should_log(&reason) {
                    warn!(reason, "cannot request a root CA from the external CA");
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Inner {
    fn renewal_time(&self, state: &State) -> Option<i64> {
        let ca = self.settings.external_ca.as_ref();
        external::renewal_time(state, ca.and_then(|ca| ca.renew_before))
    }

    async fn renewal_step(&self, schedule: &mut RetrySchedule) -> Result<(), RotationStepError> {
        let state = self.consensus.state().borrow().clone();
        if state.mesh().active_root().is_none() || inactive_root(&state).is_some() {
            return Ok(());
        }
        let ca = self.settings.external_ca.as_ref();
        let renewal_time = self.renewal_time(&state);
        let is_due = renewal_time.map_or(ca.is_some(), |time| time <= now());
        let Some(request) = state.root_request() else {
            if is_due {
                let request = external::new_request(&state, &self.keyring)?;
                self.store_request(String::new(), request).await?;
            }
            return Ok(());
        };
        let Some(ca) = ca else {
            let failure = if is_due { WAITING_FOR_IMPORT } else { "" };
            return self.record_failure(request, failure).await;
        };
        if request.failure.is_empty() {
            *schedule = RetrySchedule::starting_at(Instant::now());
        } else if !schedule.is_due(Instant::now()) {
            return Ok(());
        }
        let Err(failure) = self.attempt(ca, &state, request).await else {
            return Ok(());
        };
        schedule.back_off(&failure, Instant::now());
        let failure = format!("{} did not sign the root CA: {failure}", ca.signer);
        self.record_failure(request, &failure).await
    }

    async fn attempt(
        &self,
        ca: &ExternalCa,
        state: &State,
        request: &RootRequest,
    ) -> Result<(), SignerError> {
        let request = external::signing_request(state, &self.keyring, request, &ca.subject);
        let request = request.map_err(|error| error_chain(&error))?;
        let pem = ca.signer.sign(&request, ca.lifetime).await?;
        self.set_access_failure(None);
        let state = self.consensus.state().borrow().clone();
        let certificates = pki::parse_pem(pem.as_bytes()).map_err(|error| error.to_string());
        let trust = certificates.and_then(|certificates| {
            let trust = external::import(&state, &self.keyring, &certificates);
            trust.map_err(|error| error_chain(&error))
        });
        let is_due = self.renewal_time(&state).is_some_and(|time| time <= now());
        let trust = trust.and_then(|trust| {
            if is_due && !extends_lifetime(&trust.roots) {
                return Err(NO_LIFETIME_GAINED.to_owned());
            }
            Ok(trust)
        });
        if trust.is_err() {
            ca.signer.discard(&request).await;
        }
        let trust = trust.map_err(SignerError::Unusable)?;
        warn_if_hierarchy_changed(&trust.roots);
        let applied = self.propose(Command::SetTrust(trust)).await;
        let applied = applied.map_err(|error| error_chain(&error))?;
        applied.into_result().map_err(|it| it.message)?;
        info!(signer = %ca.signer, "the external CA has signed a new root; added it to the trust bundle");
        Ok(())
    }

    async fn record_failure(
        &self,
        request: &RootRequest,
        failure: &str,
    ) -> Result<(), RotationStepError> {
        let failure: String = failure.chars().take(MAX_FAILURE_CHARS).collect();
        if failure == request.failure {
            return Ok(());
        }
        if !failure.is_empty() {
            warn!(reason = failure, "cannot renew the root CA");
        }
        let updated = RootRequest {
            failure,
            ..request.clone()
        };
        self.store_request(request.id.clone(), updated).await
    }

    /// Ignores a conflict, because the next step sees the other change.
    async fn store_request(
        &self,
        expected_id: String,
        request: RootRequest,
    ) -> Result<(), RotationStepError> {
        let command = SetRootRequest {
            expected_id,
            request: Some(request),
        };
        self.propose(Command::SetRootRequest(command)).await?;
        Ok(())
    }
}

/// Otherwise the mesh would renew ever more often, and report nothing until days before the expiry.
fn extends_lifetime(roots: &[Root]) -> bool {
    let expiry = |phase| {
        let root = roots.iter().find(|root| root.phase() == phase)?;
        Some(pki::parse(&root.certificate).ok()?.validity.not_after)
    };
    expiry(RootPhase::Prepared) > expiry(RootPhase::Active)
}

/// The mesh is not affected, but outside verifiers may not trust the other root.
fn warn_if_hierarchy_changed(roots: &[Root]) {
    let tops = roots.iter().filter_map(|root| root.external_chain.last());
    if let [old, new] = tops.collect::<Vec<_>>()[..]
        && old != new
        && let Ok(new) = pki::parse(new)
    {
        warn!(
            subject = new.subject,
            "the external CA's chain ends in another certificate than before; verifiers outside the mesh must trust it"
        );
    }
}
