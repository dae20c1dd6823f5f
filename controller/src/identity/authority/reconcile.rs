//! What the authority does by itself, whenever the state, the leadership or the clock says so. Each step can be repeated.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls_pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{ISSUER_LIFETIME, ISSUER_RENEWAL, Inner, Standing};
use crate::consensus::AgreementError;
use crate::identity::issue::{self, Grant, IssueError, Issuing};
use crate::identity::root::{self, RootError};
use crate::identity::{controller_identity, now};
use crate::model::{Command, Issuer, Mesh, Root, State};
use crate::pki::{self, P256Key, Purpose, Term};
use crate::telemetry::full_text;

/// How often the clock is looked at: somebody may set it.
const LOOK: Duration = Duration::from_secs(60);
/// After a failure, and before there is a certificate. Also how soon a write that found no leader is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// A step did not come through.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Root(#[from] RootError),
    #[error(transparent)]
    Agreement(#[from] AgreementError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error("cannot use the mesh's trust roots: {0}")]
    Trust(String),
    #[error("{0}")]
    Refused(String),
}

impl From<pki::KeyError> for StepError {
    fn from(failure: pki::KeyError) -> Self {
        Self::Root(failure.into())
    }
}

impl From<pki::CertificateError> for StepError {
    fn from(failure: pki::CertificateError) -> Self {
        Self::Root(failure.into())
    }
}

/// What has been done already.
#[derive(Debug, Default)]
struct Done {
    roots_changed_at: u64,
    /// While the clock is in here the own certificate stays, Unix seconds.
    server: Range<i64>,
}

impl Done {
    /// Until the own certificate is due, at most until the clock is to be looked at.
    fn pause(&self) -> Duration {
        let left = u64::try_from(self.server.end - now()).unwrap_or(0);
        Duration::from_secs(left).clamp(RETRY, LOOK)
    }
}

pub(super) async fn run(inner: Arc<Inner>, stopping: CancellationToken) {
    let mut states = inner.agreement.state();
    let mut leads = inner.agreement.leads();
    let mut done = Done::default();
    let mut last_failure = String::new();
    loop {
        let state = states.borrow_and_update().clone();
        let leading = *leads.borrow_and_update();
        let pause = match inner.step(&state, leading, &mut done, now()).await {
            Ok(()) => {
                last_failure.clear();
                done.pause()
            }
            Err(failure) => {
                inner.tell(&failure, &mut last_failure);
                RETRY
            }
        };
        let revision = state.trust_revision();
        let named = state.cluster_id().to_owned();
        tokio::select! {
            () = stopping.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            changed = leads.changed() => if changed.is_err() { return },
            changed = states.wait_for(|state| state.trust_revision() != revision || state.cluster_id() != named) => {
                if changed.is_err() { return }
            }
        }
    }
}

impl Inner {
    /// `now` is what the clock says, Unix seconds. It may have been set since the last step, forward or back.
    async fn step(
        &self,
        state: &State,
        leading: bool,
        done: &mut Done,
        now: i64,
    ) -> Result<(), StepError> {
        if state.cluster_id().is_empty() {
            return Ok(());
        }
        if state.trust_revision() == 0 {
            return if leading {
                self.found_root(state).await
            } else {
                Ok(())
            };
        }
        if done.roots_changed_at != state.mesh().roots_changed_at() {
            let roots = state.mesh().roots().iter();
            let roots: Vec<_> = roots
                .map(|root| CertificateDer::from(root.certificate.to_vec()))
                .collect();
            self.server_tls.trust(&roots).map_err(StepError::Trust)?;
            done.roots_changed_at = state.mesh().roots_changed_at();
        }
        if self.issuing_is_due(state, now) {
            self.renew_issuing(state, now).await?;
        }
        if !done.server.contains(&now) {
            done.server = self.renew_server(state, now).await?;
        }
        Ok(())
    }

    pub(super) fn leaf_lifetime(&self, mesh: &Mesh) -> Duration {
        let settings = mesh.settings();
        let told = settings.and_then(|entry| entry.object.spec.identity.leaf_lifetime);
        told.map_or(self.settings.leaf_lifetime, |told| told.get())
    }

    /// Two leaders in a row may both try: only the first one's write finds trust at revision 0.
    async fn found_root(&self, state: &State) -> Result<(), StepError> {
        let files = self.settings.root.as_ref();
        let command = root::found(state, &self.keyring, files, &self.settings.names)?;
        let fingerprint = command
            .roots
            .first()
            .map(|root| hex::encode(pki::fingerprint(&root.certificate)));
        let applied = self.propose(Command::SetTrust(command)).await?;
        match applied.accepted() {
            Ok(_) => info!(fingerprint, "initialized the root CA and sealed its key"),
            Err(refusal) => info!(
                reason = refusal.message,
                "another controller initialized the root CA"
            ),
        }
        Ok(())
    }

    fn issuing_is_due(&self, state: &State, now: i64) -> bool {
        let Some(issuing) = self.issuing.load_full() else {
            return true;
        };
        let active = state.mesh().active_root().map(Root::sha256);
        let made_at = issuing.term.not_after - ISSUER_LIFETIME;
        !(made_at - pki::BACKDATE..made_at + ISSUER_RENEWAL).contains(&now)
            || active != Some(issuing.root)
    }

    /// A new key and a new certificate; the old pair is dropped. What the old one issued stays valid: leaves carry their chain.
    async fn renew_issuing(&self, state: &State, now: i64) -> Result<(), StepError> {
        let key = P256Key::generate()?;
        let term = Term {
            not_before: issue::good_from(state, now),
            not_after: now + ISSUER_LIFETIME,
        };
        let names = issue::issuer_names(&self.settings.controller, state.mesh().trust_domain());
        let (certificate, root) = {
            let root = root::open(state, &self.keyring)?;
            let made = pki::issue(
                &names,
                Purpose::Issuing,
                term,
                &key,
                &root.certificate,
                &root.key,
            )?;
            (made, pki::fingerprint(&root.certificate))
        };
        let crossed = state.mesh().active_root().map(|root| &root.crossed);
        let crossed = crossed.filter(|crossed| !crossed.is_empty());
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
            .accepted()
            .map_err(|refusal| StepError::Refused(refusal.message))?;
        self.issuing.store(Some(Arc::new(Issuing {
            certificate,
            key,
            term,
            root,
            crossed: crossed.map(|der| CertificateDer::from(der.to_vec())),
        })));
        self.standing.send_replace(Standing::Issuing);
        info!(serial, "ready to issue certificates");
        Ok(())
    }

    /// This controller's own leaf for the xDS port, on record like any other. Answers from when until when it is good enough.
    async fn renew_server(&self, state: &State, now: i64) -> Result<Range<i64>, StepError> {
        let Some(issuing) = self.issuing.load_full() else {
            return Ok(0..0);
        };
        let key = P256Key::generate()?;
        let spiffe_id = controller_identity(state.mesh().trust_domain());
        let grant = Grant {
            spiffe_id: &spiffe_id,
            dns: issue::server_dns_names(&self.settings.names),
            workload: format!("maille-system/{}", self.settings.controller),
            pod: String::new(),
            reason: "controller".to_owned(),
            controller: &self.settings.controller,
        };
        // As all others': a record that is kept for longer keeps all later ones in the state.
        let lifetime = self.leaf_lifetime(state.mesh()).as_secs().cast_signed();
        let info = key.public_info();
        let draft = issue::draft(state, &issuing, grant, &key, info, lifetime, now)?;
        self.ledger.record(&draft.record, "", &[]).await?;
        let mut chain = vec![draft.leaf, issuing.certificate.clone()];
        // Who calls may know only the root before this one: by a token that is older, or from a disk.
        chain.extend(issuing.crossed.clone());
        self.server_tls.certificate().set(chain, key);
        Ok(draft.term.not_before..draft.renew_at)
    }

    /// Once for each new failure: the step is repeated twice a second.
    fn tell(&self, failure: &StepError, last: &mut String) {
        let text = full_text(failure);
        if text == *last {
            return;
        }
        match failure {
            StepError::Root(_) | StepError::Trust(_) => {
                warn!(
                    reason = text,
                    "this controller cannot sign certificates; it remains a cluster member and keeps serving configuration"
                );
                if self.issuing.load().is_none() {
                    self.standing.send_replace(Standing::Sealed(text.clone()));
                }
            }
            _ => info!(
                reason = text,
                "the certificate authority is waiting and will retry"
            ),
        }
        *last = text;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arc_swap::ArcSwapOption;
    use rustls::client::ResolvesClientCert;
    use tokio::sync::watch;

    use super::*;
    use crate::consensus::Agreement;
    use crate::consensus::alone::Alone;
    use crate::identity::issuance_writer::Ledger;
    use crate::identity::{AuthoritySettings, Keyring, ServerTls};
    use crate::peer_ca::Kek;
    use crate::supervise::Supervisor;

    fn inner(supervisor: &mut Supervisor) -> Inner {
        let agreement: Arc<dyn Agreement> = Alone::new();
        let settings = AuthoritySettings {
            controller: "c1".to_owned(),
            leaf_lifetime: Duration::from_secs(24 * 3600),
            renew_expired_for: Duration::ZERO,
            root: None,
            names: Vec::new(),
            accounts: None,
        };
        Inner {
            settings,
            keyring: Keyring::new(Kek::new([7; 32])),
            ledger: Ledger::start(&supervisor.stage("identity"), Arc::clone(&agreement), "c1"),
            agreement,
            server_tls: ServerTls::new(),
            issuing: ArcSwapOption::empty(),
            standing: watch::Sender::new(Standing::Waiting),
            allowance: crate::rate_limit::Allowance::new("certificates", 1),
        }
    }

    #[tokio::test]
    async fn whichever_way_the_clock_was_set_the_next_step_presents_certificates_that_are_good() {
        let mut supervisor = Supervisor::new();
        let inner = inner(&mut supervisor);
        let (states, mut done, begun) = (inner.agreement.state(), Done::default(), now());
        let state = states.borrow().clone();
        inner.found_root(&state).await.unwrap();
        for now in [begun, begun - 2 * 3600, begun + 30 * 3600] {
            let state = states.borrow().clone();
            inner.step(&state, true, &mut done, now).await.unwrap();
            let server = inner.server_tls.certificate();
            let presented = ResolvesClientCert::resolve(server, &[], &[]).unwrap();
            assert_eq!(2, presented.cert.len(), "its own and the issuing one");
            for certificate in &presented.cert {
                let term = pki::parse(certificate).unwrap().term;
                let is_good = (term.not_before..term.not_after).contains(&now);
                assert!(is_good, "{term:?}, and it is {now}");
                assert!(term.not_before <= begun, "not yet good by other clocks");
            }
        }
        supervisor.stop().await;
    }

    #[tokio::test]
    async fn a_controller_whose_clock_is_days_ahead_puts_no_certificate_on_record() {
        let mut supervisor = Supervisor::new();
        let inner = inner(&mut supervisor);
        let states = inner.agreement.state();
        let state = states.borrow().clone();
        inner.found_root(&state).await.unwrap();
        let state = states.borrow().clone();
        let ahead = now() + 30 * 86_400;
        let step = inner.step(&state, true, &mut Done::default(), ahead).await;
        let refusal = step.unwrap_err().to_string();
        assert!(refusal.contains("its clock is days ahead"), "{refusal}");
        assert_eq!(0, states.borrow().issuance().count());
        supervisor.stop().await;
    }
}
