//! Certifying one caller: who asks, what they may have, the leaf, its record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls_pki_types::CertificateDer;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::LapsedCertificate;
use xds_api::spiffe::SpiffeId;

use super::{Authority, CaState};
use crate::identity::csr::VerifiedCsr;
use crate::identity::expired::{self, RenewalClaim};
use crate::identity::issue::{self, IssueError, IssuingCa, LeafGrant};
use crate::identity::token_review::{ServiceAccount, TokenReviewError};
use crate::identity::tokens::{self, TokenError};
use crate::identity::{controller_identity, now};
use crate::model::{InvalidToken, Mesh, Name, State, TokenPurpose};
use crate::pki::{self, CertificateInfo};

/// `<namespace>/<workload>`: two DNS labels' worth, generously.
const MAX_WORKLOAD_LEN: usize = 320;
/// Certificates that one pod, workload or join token may have at once: each is a record that all controllers keep. A container that cannot
/// stay up is started some five times before the kubelet's pauses are longer than [`PACE`].
pub(super) const BURST: u32 = 32;
/// After so long it may have another, or after a hundredth of a certificate's life where that is shorter: it is renewed about twice in its life.
const REFILL_INTERVAL: Duration = Duration::from_secs(60);

/// What a caller sent.
#[derive(Debug, Clone, Copy)]
pub struct CertifyInput<'a> {
    /// PKCS#10, DER.
    pub csr: &'a [u8],
    /// The join token's text, or empty.
    pub token: &'a str,
    /// A pod's service account token, or empty. Both empty: a renewal.
    pub account_token: &'a str,
    /// The connection's leaf, whose chain was verified in the handshake.
    pub leaf: Option<&'a CertificateInfo>,
    /// The certificate that is to be renewed, where it has ended.
    pub expired: Option<&'a LapsedCertificate>,
    /// `<namespace>/<workload>`, for the record; may be empty. A renewal keeps that of the certificate before it.
    pub workload: &'a str,
}

/// A certificate that is on record.
#[derive(Debug, Clone)]
pub struct IssuedCertificate {
    /// Whose.
    pub spiffe_id: String,
    /// The leaf, then the issuing certificate.
    pub chain: Vec<CertificateDer<'static>>,
    /// The first second of its life, Unix.
    pub not_before: i64,
    /// The last.
    pub not_after: i64,
    /// When to ask again.
    pub renew_at: i64,
    /// The state that it was made from, with the roots.
    pub state: Arc<State>,
}

/// Why somebody may have an identity.
struct Entitlement {
    /// Whose allowance it costs. Nothing in it is for the caller to choose.
    rate_limit_key: String,
    spiffe_id: String,
    /// `<namespace>/<workload>`, where that is settled. Who could take another name with each certificate would have another allowance, too.
    workload: Option<String>,
    /// A pod's UID; empty for a host.
    pod_uid: String,
    reason: String,
    token_id: String,
    /// SHA-256 of the certificate that is renewed; empty for another right.
    renewed_sha256: Vec<u8>,
}

impl Authority {
    /// Makes a leaf for the key in the request and puts it on record.
    ///
    /// # Errors
    /// Whoever asks is nobody, the token or the request is not good, the request names somebody else, or this controller cannot sign or record now.
    pub async fn certify(&self, input: CertifyInput<'_>) -> Result<IssuedCertificate, IssueError> {
        let key = VerifiedCsr::parse(input.csr)?;
        validate_workload(input.workload)?;
        let (entitlement, state) = self.authenticate(input, &key).await?;
        let issued = self.issue(input.workload, &key, entitlement, state).await;
        let Err(IssueError::Token(_)) = issued else {
            return issued;
        };
        // The token was used since that state, maybe by the same caller at another controller, whose answer was lost.
        let state = self.inner.consensus.read().await?;
        let entitlement = token_entitlement(&state, input.token, &key)?;
        self.issue(input.workload, &key, entitlement, state).await
    }

    async fn issue(
        &self,
        workload: &str,
        key: &VerifiedCsr,
        entitlement: Entitlement,
        state: Arc<State>,
    ) -> Result<IssuedCertificate, IssueError> {
        if let Some(requested) = key.other_uri(&entitlement.spiffe_id) {
            return Err(IssueError::IdentityMismatch {
                caller: entitlement.spiffe_id,
                reason: entitlement.reason,
                requested: requested.to_owned(),
            });
        }
        // The record is refused, too; this one has cost no signature yet.
        if let Some(revocation) = state
            .mesh()
            .revocation(&entitlement.renewed_sha256, &entitlement.spiffe_id)
        {
            return Err(IssueError::Revoked(revocation.rejection_message()));
        }
        let issuer = self.current_issuer()?;
        let grant = LeafGrant {
            spiffe_id: &entitlement.spiffe_id,
            dns: Vec::new(),
            workload: entitlement.workload.unwrap_or_else(|| workload.to_owned()),
            pod_uid: entitlement.pod_uid,
            reason: entitlement.reason,
            controller: &self.inner.settings.controller,
        };
        let lifetime = self.leaf_lifetime(state.mesh());
        let interval = REFILL_INTERVAL.min(lifetime / 100);
        let (limiter, writer) = (&self.inner.rate_limiter, &self.inner.issuance_writer);
        limiter.try_acquire(&entitlement.rate_limit_key, interval, Instant::now())?;
        let lifetime = lifetime.as_secs().cast_signed();
        let info = key.spki();
        let draft = issue::sign_leaf(&state, &issuer, grant, key, info, lifetime, now())?;
        let recorded = writer
            .record(
                &draft.record,
                &entitlement.token_id,
                &entitlement.renewed_sha256,
            )
            .await;
        // Whoever waits for a leader asks again and again, and is not to wait longer for that.
        if let Err(IssueError::Busy | IssueError::Consensus(_)) = recorded {
            limiter.refund(&entitlement.rate_limit_key, interval);
        }
        recorded?;
        Ok(IssuedCertificate {
            spiffe_id: entitlement.spiffe_id,
            chain: vec![draft.leaf, issuer.certificate.clone()],
            not_before: draft.validity.not_before,
            not_after: draft.validity.not_after,
            renew_at: draft.renew_at,
            state,
        })
    }

    fn current_issuer(&self) -> Result<Arc<IssuingCa>, IssueError> {
        self.inner.issuing.load_full().ok_or_else(|| {
            IssueError::NotIssuing(match &*self.inner.state.borrow() {
                CaState::Sealed(reason) => reason.clone(),
                _ => "the cluster has no root CA yet, or this controller is still starting; try again"
                    .to_owned(),
            })
        })
    }

    async fn authenticate(
        &self,
        input: CertifyInput<'_>,
        key: &VerifiedCsr,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        let state = self.inner.consensus.state().borrow().clone();
        if !input.account_token.is_empty() {
            return self.authenticate_pod(input, state).await;
        }
        if input.token.is_empty() {
            return match input.expired {
                Some(expired) => self.authenticate_expired(input, expired, key).await,
                None => self.authenticate_renewal(input.leaf, state).await,
            };
        }
        match token_entitlement(&state, input.token, key) {
            // It may have been made a moment ago, at another controller.
            Err(TokenError::Invalid(InvalidToken::Unknown(_))) => {
                let state = self.inner.consensus.read().await?;
                Ok((token_entitlement(&state, input.token, key)?, state))
            }
            entitlement => Ok((entitlement?, state)),
        }
    }

    async fn authenticate_renewal(
        &self,
        leaf: Option<&CertificateInfo>,
        state: Arc<State>,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        match renewal_entitlement(&state, leaf) {
            // This controller may have just started, and not know the pod yet.
            Err(IssueError::PodGone(_)) => {
                let state = self.inner.consensus.read().await?;
                Ok((renewal_entitlement(&state, leaf)?, state))
            }
            entitlement => Ok((entitlement?, state)),
        }
    }

    /// A host that slept past its certificate's end is not locked out, where nobody has taken its place.
    async fn authenticate_expired(
        &self,
        input: CertifyInput<'_>,
        expired: &LapsedCertificate,
        key: &VerifiedCsr,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        let leaf = expired::verify(expired, input.csr, &self.inner.server_tls)?;
        expired::check_grace_period(&leaf, self.renew_expired_for(), now())?;
        // A read: its workload may have got another one a moment ago, at another controller.
        let state = self.inner.consensus.read().await?;
        let entitlement = successor_entitlement(&state, &leaf)?;
        let claim = RenewalClaim {
            spiffe_id: &entitlement.spiffe_id,
            workload: input.workload,
            key_sha256: pki::fingerprint(key.spki()),
        };
        expired::check_not_superseded(&state, &leaf, &claim, now())?;
        Ok((entitlement, state))
    }
}

impl Authority {
    /// A pod may have its own service account's identity, and no other.
    async fn authenticate_pod(
        &self,
        input: CertifyInput<'_>,
        mut state: Arc<State>,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        let reviewer = self.inner.settings.token_reviewer.as_ref();
        let reviewer = reviewer.ok_or(TokenReviewError::NoKubernetes)?;
        let account = reviewer.review(input.account_token.to_owned()).await?;
        let ServiceAccount {
            namespace,
            name,
            pod,
            uid,
        } = account;
        let proved = format!("{namespace}/{pod}");
        if !input.workload.is_empty() && input.workload != proved {
            let claimed = input.workload.to_owned();
            return Err(TokenReviewError::IdentityMismatch { proved, claimed }.into());
        }
        // Its namespace may have been observed a moment ago, by another controller.
        if !state.mesh().is_k8s_namespace(&namespace) {
            state = self.inner.consensus.read().await?;
        }
        if !state.mesh().is_k8s_namespace(&namespace) {
            return Err(TokenReviewError::UnmanagedNamespace(namespace).into());
        }
        let trust_domain = state.mesh().trust_domain();
        let spiffe_id = format!("spiffe://{trust_domain}/ns/{namespace}/sa/{name}");
        let parsed = spiffe_id.parse::<SpiffeId>();
        parsed.map_err(|error| TokenReviewError::Rejected(error.to_string()))?;
        if spiffe_id == controller_identity(trust_domain) {
            let reason = "the controllers' identity cannot be requested; controllers issue their own certificates".to_owned();
            return Err(TokenReviewError::Rejected(reason).into());
        }
        let entitlement = Entitlement {
            rate_limit_key: format!("pod {proved} {uid}"),
            spiffe_id,
            reason: format!("service account of pod {proved}"),
            workload: Some(proved),
            pod_uid: uid,
            token_id: String::new(),
            renewed_sha256: Vec::new(),
        };
        Ok((entitlement, state))
    }
}

/// What the holder of a join token may have.
fn token_entitlement(
    state: &State,
    token: &str,
    key: &VerifiedCsr,
) -> Result<Entitlement, TokenError> {
    let token: JoinToken = token.parse()?;
    let reason = format!("token {}", token.id);
    let now = now();
    match tokens::validate(state, &token, TokenPurpose::Workload, now) {
        Err(used @ TokenError::Used { .. }) => {
            let key = pki::fingerprint(key.spki());
            let previous = tokens::certificate_for(state, &token, &key, now).ok_or(used)?;
            Ok(Entitlement {
                rate_limit_key: reason.clone(),
                spiffe_id: previous.spiffe_id.clone(),
                workload: Some(previous.workload.clone()),
                pod_uid: String::new(),
                reason,
                token_id: String::new(),
                renewed_sha256: previous.leaf_sha256.to_vec(),
            })
        }
        granted => Ok(Entitlement {
            rate_limit_key: reason.clone(),
            spiffe_id: granted?,
            workload: None,
            pod_uid: String::new(),
            reason,
            token_id: token.id,
            renewed_sha256: Vec::new(),
        }),
    }
}

fn renewal_entitlement(
    state: &State,
    leaf: Option<&CertificateInfo>,
) -> Result<Entitlement, IssueError> {
    let leaf = leaf.ok_or(IssueError::NoCredentials)?;
    // The handshake checked this once; a connection may have outlived its certificate.
    if leaf.validity.not_after < now() {
        return Err(IssueError::NotRenewable(
            "it has expired; reconnect without a client certificate, and send it in `lapsed`"
                .to_owned(),
        ));
    }
    successor_entitlement(state, leaf)
}

/// What the holder of a workload's certificate may have after it.
fn successor_entitlement(state: &State, leaf: &CertificateInfo) -> Result<Entitlement, IssueError> {
    let reject = |reason: String| IssueError::NotRenewable(reason);
    let id = leaf
        .spiffe_id()
        .ok_or_else(|| reject("it has no SPIFFE ID".to_owned()))?;
    let parsed: SpiffeId = id
        .parse()
        .map_err(|error: xds_api::spiffe::SpiffeError| reject(error.to_string()))?;
    if parsed.trust_domain() != state.mesh().trust_domain() || parsed.service_account().is_none() {
        return Err(reject(format!("{id} is not a workload of this mesh")));
    }
    if id == controller_identity(state.mesh().trust_domain()) {
        return Err(reject(
            "controllers issue their own certificates".to_owned(),
        ));
    }
    check_pod_exists(state.mesh(), leaf)?;
    Ok(Entitlement {
        rate_limit_key: leaf.holder(),
        spiffe_id: id.to_owned(),
        workload: Some(leaf.common_name.clone()),
        pod_uid: leaf.unit.clone(),
        reason: format!("renewal of {}", leaf.serial),
        token_id: String::new(),
        renewed_sha256: leaf.sha256.to_vec(),
    })
}

/// A pod's key is of use for as long as that pod is there, whoever has it by then. The API server is not asked: it may be away.
fn check_pod_exists(mesh: &Mesh, leaf: &CertificateInfo) -> Result<(), IssueError> {
    let (workload, uid) = (&leaf.common_name, &leaf.unit);
    let find_pod = || {
        let (namespace, name) = workload.split_once('/')?;
        let pod = mesh.instances().get(&Name::new(namespace, name))?;
        let source = pod.instance.source.as_ref()?;
        (source.uid == *uid).then_some(())
    };
    if uid.is_empty() || find_pod().is_some() {
        return Ok(());
    }
    Err(IssueError::PodGone(workload.clone()))
}

fn validate_workload(workload: &str) -> Result<(), IssueError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '/');
    if workload.len() <= MAX_WORKLOAD_LEN && workload.chars().all(is_allowed) {
        return Ok(());
    }
    Err(IssueError::InvalidWorkload(MAX_WORKLOAD_LEN))
}
