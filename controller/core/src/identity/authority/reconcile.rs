//! The CA's reconcile loop. Runs when the state or the leader changes, and on a timer. Every step
//! is idempotent.

use crate::identity::expired;
use crate::identity::external_chain;
use rustls::sign::CertifiedKey;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls_pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{CaState, ISSUER_LIFETIME, ISSUER_RENEWAL, Inner};
use crate::consensus::{ConsensusError, wait_throttled};
use crate::identity::issue::{self, IssueError, IssuingCa, LeafGrant};
use crate::identity::root::{self, RootError};
use crate::identity::{controller_identity, now};
use crate::security::pki;
use crate::security::pki::{P256Key, Validity};
use crate::util::rate_limit::RepeatFilter;
use crate::util::telemetry::error_chain;
use controller_model::{Command, Issuer, Mesh, Root, State};

/// Maximum interval between checks, because a corrected clock can invalidate the certificates.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Retry interval after a failure, such as a write that found no leader, and until there is a
/// certificate.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A failed reconcile step.
#[derive(Debug, thiserror::Error)]
enum ReconcileError {
    #[error(transparent)]
    Root(#[from] RootError),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error("cannot use the mesh's trust roots: {0}")]
    Trust(String),
    #[error("{0}")]
    Rejected(String),
}

impl From<pki::KeyError> for ReconcileError {
    fn from(error: pki::KeyError) -> Self {
        Self::Root(error.into())
    }
}

impl From<pki::CertificateError> for ReconcileError {
    fn from(error: pki::CertificateError) -> Self {
        Self::Root(error.into())
    }
}

/// The work that the loop has already done.
#[derive(Debug, Default)]
struct ReconcileState {
    roots_changed_at: u64,
    /// The period, in Unix seconds, in which the server certificate needs no renewal.
    server_fresh: Range<i64>,
    /// The trust domain at the time of that certificate.
    trust_domain: String,
}

impl ReconcileState {
    /// Returns the time until the server certificate is due, at most [`POLL_INTERVAL`].
    fn next_delay(&self) -> Duration {
        let remaining = u64::try_from(self.server_fresh.end - now()).unwrap_or(0);
        Duration::from_secs(remaining).clamp(RETRY_INTERVAL, POLL_INTERVAL)
    }
}

pub(super) async fn run(inner: Arc<Inner>, stopping: CancellationToken) {
    let mut states = inner.consensus.state();
    let mut leader_rx = inner.consensus.leader_watch();
    let mut progress = ReconcileState::default();
    let mut repeats = RepeatFilter::default();
    loop {
        let state = states.borrow_and_update().clone();
        let is_leader = *leader_rx.borrow_and_update();
        let step = inner.reconcile(&state, is_leader, &mut progress, now());
        let delay = match step.await {
            Ok(()) => {
                repeats.reset();
                progress.next_delay()
            }
            Err(error) => {
                inner.log_once(&error, &mut repeats);
                RETRY_INTERVAL
            }
        };
        let revision = state.trust_revision();
        let cluster_id = state.cluster_id().to_owned();
        let trust_domain = state.mesh().trust_domain().to_owned();
        let is_changed = |state: &Arc<State>| {
            state.trust_revision() != revision
                || state.cluster_id() != cluster_id
                || state.mesh().trust_domain() != trust_domain
        };
        tokio::select! {
            () = stopping.cancelled() => return,
            () = tokio::time::sleep(delay) => {}
            changed = leader_rx.changed() => if changed.is_err() { return },
            changed = wait_throttled(&mut states, is_changed) => if changed.is_err() { return },
        }
    }
}

impl Inner {
    /// `now` is the wall clock in Unix seconds. It may have jumped either way since the last step.
    async fn reconcile(
        &self,
        state: &State,
        is_leader: bool,
        progress: &mut ReconcileState,
        now: i64,
    ) -> Result<(), ReconcileError> {
        if state.cluster_id().is_empty() {
            return Ok(());
        }
        if state.trust_revision() == 0 {
            if is_leader {
                self.init_root(state).await?;
            }
            return Ok(());
        }
        if progress.roots_changed_at != state.mesh().roots_changed_at() {
            self.server_tls
                .set_roots(state.mesh())
                .map_err(ReconcileError::Trust)?;
            progress.roots_changed_at = state.mesh().roots_changed_at();
        }
        if self.issuer_is_due(state, now) {
            self.renew_issuer(state, now).await?;
        }
        let trust_domain = state.mesh().trust_domain();
        if !progress.server_fresh.contains(&now) || progress.trust_domain != trust_domain {
            progress.server_fresh = self.renew_server_cert(state, now).await?;
            trust_domain.clone_into(&mut progress.trust_domain);
        }
        Ok(())
    }

    pub(super) fn leaf_lifetime(&self, mesh: &Mesh) -> Duration {
        let settings = mesh.settings();
        let configured = settings.and_then(|entry| entry.object.spec.identity.leaf_lifetime);
        configured.map_or(self.settings.leaf_lifetime, |configured| configured.get())
    }

    /// Creates the root CA. If two successive leaders both try, only the first write finds trust
    /// revision 0.
    async fn init_root(&self, state: &State) -> Result<(), ReconcileError> {
        let files = self.settings.root.as_ref();
        let command = root::bootstrap(state, &self.keyring, files, &self.settings.dns_names)?;
        let fingerprint = command
            .roots
            .first()
            .map(|root| hex::encode(pki::fingerprint(&root.certificate)));
        let applied = self.propose(Command::SetTrust(command)).await?;
        match applied.into_result() {
            Ok(_) => info!(fingerprint, "initialized the root CA and sealed its key"),
            Err(rejection) => info!(
                reason = rejection.message,
                "another controller initialized the root CA"
            ),
        }
        Ok(())
    }

    fn issuer_is_due(&self, state: &State, now: i64) -> bool {
        let Some(issuing) = self.issuing.load_full() else {
            return true;
        };
        let active = state.mesh().active_root().map(Root::sha256);
        let issued_at = issuing.validity.not_after - ISSUER_LIFETIME;
        !(issued_at - pki::BACKDATE_SECS..issued_at + ISSUER_RENEWAL).contains(&now)
            || active != Some(issuing.root_sha256)
    }

    /// Replaces the issuing key and certificate. Earlier leaves stay valid, because they carry
    /// their chain.
    async fn renew_issuer(&self, state: &State, now: i64) -> Result<(), ReconcileError> {
        let key = P256Key::generate()?;
        let term = Validity {
            not_before: issue::valid_from(state, now),
            not_after: now + ISSUER_LIFETIME,
        };
        let names = pki::SubjectNames {
            unit: state.founding_id().to_owned(),
            ..issue::issuer_names(&self.settings.controller, state.mesh().trust_domain())
        };
        let (certificate, root) = {
            let root = root::unseal(state, &self.keyring)?;
            let certificate = root.issue_intermediate(&names, term, &key)?;
            (certificate, pki::fingerprint(&root.certificate))
        };
        let active = state.mesh().active_root();
        let external_chain = active.map(|root| external_chain::presented(&root.external_chain));
        // A host that was off during a whole rotation knows only the retired root.
        let retired = expired::roots_in_grace(state, self.settings.renew_expired_for, now);
        let cross_signed = active
            .into_iter()
            .chain(retired)
            .map(|root| &root.cross_signed)
            .find(|der| !der.is_empty());
        let serial = pki::parse(&certificate)?.serial;
        let issuer = Issuer {
            serial: serial.clone(),
            controller: self.settings.controller.clone(),
            certificate: Bytes::copy_from_slice(&certificate),
            not_before: term.not_before,
            not_after: term.not_after,
        };
        let applied = self.propose(Command::PutIssuer(issuer)).await?;
        applied
            .into_result()
            .map_err(|rejection| ReconcileError::Rejected(rejection.message))?;
        self.issuing.store(Some(Arc::new(IssuingCa {
            certificate,
            key,
            validity: term,
            root_sha256: root,
            cross_signed: cross_signed.map(|der| CertificateDer::from(der.to_vec())),
            external_chain: external_chain.unwrap_or_default(),
        })));
        self.state.send_replace(CaState::Issuing);
        info!(serial, "ready to issue certificates");
        Ok(())
    }

    /// Issues and records this controller's leaf for the xDS port. Returns the period in which it
    /// needs no renewal.
    async fn renew_server_cert(
        &self,
        state: &State,
        now: i64,
    ) -> Result<Range<i64>, ReconcileError> {
        let Some(issuing) = self.issuing.load_full() else {
            return Ok(0..0);
        };
        let (original, current) = (state.mesh().original_domain(), state.mesh().trust_domain());
        let (own, fresh) = self.issue_own(state, &issuing, original, now).await?;
        let for_peerings = if current == original {
            Arc::clone(&own)
        } else {
            self.issue_own(state, &issuing, current, now).await?.0
        };
        self.server_tls.set_certificates(own, for_peerings);
        Ok(fresh)
    }

    /// Issues a controller's leaf under one name of the trust domain.
    async fn issue_own(
        &self,
        state: &State,
        issuing: &IssuingCa,
        trust_domain: &str,
        now: i64,
    ) -> Result<(Arc<CertifiedKey>, Range<i64>), ReconcileError> {
        let key = P256Key::generate()?;
        let spiffe_id = controller_identity(trust_domain);
        let workload = format!("maille-system/{}", self.settings.controller);
        let grant = LeafGrant {
            spiffe_id: &spiffe_id,
            names: pki::SubjectNames {
                common_name: workload.clone(),
                dns: issue::server_dns_names(&self.settings.dns_names),
                ..pki::SubjectNames::default()
            },
            workload,
            reason: "controller".to_owned(),
            controller: &self.settings.controller,
        };
        // Same lifetime as workload leaves: a longer-lived record would keep all later ones in the
        // state.
        let lifetime = self.leaf_lifetime(state.mesh()).as_secs().cast_signed();
        let info = key.spki();
        let draft = issue::sign_leaf(state, issuing, grant, &key, info, lifetime, now)?;
        self.issuance_writer.record(&draft.record, "", &[]).await?;
        let mut chain = vec![draft.leaf, issuing.certificate.clone()];
        // A client may know only the previous root, from an older token or from its disk.
        chain.extend(issuing.cross_signed.clone());
        let certified = Arc::new(CertifiedKey::new(chain, Arc::new(key)));
        Ok((certified, draft.validity.not_before..draft.renew_at))
    }

    /// Logs an error unless it repeats the last one, because a failed step is retried twice a
    /// second.
    fn log_once(&self, error: &ReconcileError, repeats: &mut RepeatFilter) {
        let text = error_chain(error);
        if !repeats.should_log(&text) {
            return;
        }
        match error {
            ReconcileError::Root(_) | ReconcileError::Trust(_) => {
                warn!(
                    reason = text,
                    "this controller cannot sign certificates; it remains a cluster member and keeps serving configuration"
                );
                if self.issuing.load().is_none() {
                    self.state.send_replace(CaState::Sealed(text));
                }
            }
            _ => info!(
                reason = text,
                "the certificate authority is waiting and will retry"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arc_swap::ArcSwapOption;
    use rustls::client::ResolvesClientCert;
    use tokio::sync::watch;

    use super::*;
    use crate::consensus::Consensus;
    use crate::consensus::testing::FakeConsensus;
    use crate::identity::issuance_writer::IssuanceWriter;
    use crate::identity::{AuthoritySettings, Keyring, ServerTls};
    use crate::security::peer_ca::Kek;
    use crate::util::supervise::Supervisor;

    fn inner(supervisor: &mut Supervisor) -> Inner {
        let consensus: Arc<dyn Consensus> = FakeConsensus::new();
        let settings = AuthoritySettings {
            controller: "c1".to_owned(),
            leaf_lifetime: Duration::from_secs(24 * 3600),
            renew_expired_for: Duration::ZERO,
            root: None,
            external_ca: None,
            bundle_refresh: None,
            dns_names: Vec::new(),
            token_reviewer: None,
        };
        Inner {
            refusals: Default::default(),
            join_keys: Default::default(),
            settings,
            keyring: Arc::new(Keyring::new(Kek::new([7; 32]))),
            issuance_writer: IssuanceWriter::start(
                &supervisor.stage("identity"),
                Arc::clone(&consensus),
                "c1",
            ),
            consensus,
            server_tls: ServerTls::new(),
            issuing: ArcSwapOption::empty(),
            state: watch::Sender::new(CaState::Waiting),
            access_failure: parking_lot::Mutex::default(),
            rate_limiter: crate::util::rate_limit::RateLimiter::new("certificates", 1),
        }
    }

    #[tokio::test]
    async fn certificates_stay_valid_across_clock_jumps() {
        let mut supervisor = Supervisor::new();
        let inner = inner(&mut supervisor);
        let (states, mut progress, start) =
            (inner.consensus.state(), ReconcileState::default(), now());
        let state = states.borrow().clone();
        inner.init_root(&state).await.unwrap();
        for now in [start, start - 2 * 3600, start + 30 * 3600] {
            let state = states.borrow().clone();
            inner
                .reconcile(&state, true, &mut progress, now)
                .await
                .unwrap();
            let server = inner.server_tls.client_certificate();
            let presented = ResolvesClientCert::resolve(&*server, &[], &[]).unwrap();
            assert_eq!(
                2,
                presented.cert.len(),
                "expected the leaf and the issuing certificate"
            );
            for certificate in &presented.cert {
                let term = pki::parse(certificate).unwrap().validity;
                let is_valid = (term.not_before..term.not_after).contains(&now);
                assert!(is_valid, "{term:?} does not contain {now}");
                assert!(
                    term.not_before <= start,
                    "not yet valid on hosts with a correct clock"
                );
            }
        }
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn controller_with_clock_days_ahead_records_no_certificate() {
        let mut supervisor = Supervisor::new();
        let inner = inner(&mut supervisor);
        let states = inner.consensus.state();
        let state = states.borrow().clone();
        inner.init_root(&state).await.unwrap();
        let state = states.borrow().clone();
        let ahead = now() + 30 * 86_400;
        let step = inner
            .reconcile(&state, true, &mut ReconcileState::default(), ahead)
            .await;
        let rejection = step.unwrap_err().to_string();
        assert!(rejection.contains("its clock is days ahead"), "{rejection}");
        assert_eq!(0, states.borrow().issuance().count());
        supervisor.stop().await;
    }
}
