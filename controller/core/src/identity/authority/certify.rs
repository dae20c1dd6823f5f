//! Certificate issuance: authenticates and authorizes the caller, then signs and records the leaf.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls_pki_types::CertificateDer;
use xds_api::maille::v1::LapsedCertificate;
use xds_api::maille::v1::refused_proxy::Reason;
use xds_api::node::OutdatedProxy;
use xds_api::spiffe::SpiffeId;

use super::{Authority, CaState};
use crate::identity::csr::VerifiedCsr;
use crate::identity::expired::{self, RenewalClaim};
use crate::identity::issue::{self, IssueError, IssuingCa, LeafGrant};
use crate::identity::service_account::{ServiceAccount, TokenReviewError};
use crate::identity::{controller_identity, now};
use crate::security::pki;
use crate::security::pki::{CertificateInfo, SubjectNames};
use controller_model::{HostKey, Mesh, Name, State};

/// A generous limit for `<namespace>/<workload>`.
const MAX_WORKLOAD_LEN: usize = 320;
/// Rate limit burst per pod, workload or join token: every certificate is a replicated record. A
/// crash-looping container starts about five times before the kubelet's backoff exceeds
/// [`REFILL_INTERVAL`].
pub(super) const BURST: u32 = 32;
/// Rate limit refill interval, capped at 1% of the leaf lifetime. A leaf is renewed about twice per
/// lifetime.
const REFILL_INTERVAL: Duration = Duration::from_secs(60);

/// A certificate request with the caller's credentials.
#[derive(Debug, Clone, Copy, Default)]
pub struct CertifyInput<'a> {
    /// PKCS#10, DER.
    pub csr: &'a [u8],
    /// The join token, or empty.
    pub token: &'a str,
    /// The JWT that the join token requires, or empty.
    pub jwt: &'a str,
    /// The caller's address.
    pub source: Option<IpAddr>,
    /// A pod's service account token, or empty. A renewal has neither token.
    pub account_token: &'a str,
    /// The client certificate, whose chain was verified in the handshake.
    pub leaf: Option<&'a CertificateInfo>,
    /// The certificate to renew, if it has expired.
    pub expired: Option<&'a LapsedCertificate>,
    /// `<namespace>/<workload>` for the issuance record, or empty. A renewal keeps the previous
    /// value.
    pub workload: &'a str,
}

/// A certificate that has been issued and recorded.
#[derive(Debug, Clone)]
pub struct IssuedCertificate {
    pub spiffe_id: String,
    /// The leaf, the issuing certificate, and any that lead to an external CA.
    pub chain: Vec<CertificateDer<'static>>,
    /// Start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// End of the validity period.
    pub not_after: i64,
    /// When the client should renew.
    pub renew_at: i64,
    /// The state, including the roots, from which the certificate was issued.
    pub state: Arc<State>,
}

/// The holder of a new certificate's key.
#[derive(Clone, Copy)]
pub(super) enum Holder<'a> {
    Proxy,
    Application {
        names: &'a SubjectNames,
        lifetime: Duration,
    },
}

/// The identity that a caller may have, and why.
pub(super) struct Entitlement {
    /// The rate limit key. The caller cannot vary it without bound.
    pub(super) rate_limit_key: String,
    pub(super) spiffe_id: String,
    /// `<namespace>/<workload>`, if the credential fixes it. A caller that could change its name
    /// with each certificate would evade the rate limit.
    pub(super) workload: Option<String>,
    /// Empty for a host.
    pub(super) pod_uid: String,
    pub(super) reason: String,
    pub(super) token_id: String,
    /// SHA-256 of the certificate being renewed. Empty unless this is a renewal.
    pub(super) renewed_sha256: Vec<u8>,
}

impl Authority {
    /// Issues a leaf for the CSR's key and records it.
    ///
    /// # Errors
    /// The credentials are missing or invalid, the CSR is invalid or names another identity, or
    /// this controller cannot currently sign or record.
    pub async fn certify(&self, input: CertifyInput<'_>) -> Result<IssuedCertificate, IssueError> {
        let key = VerifiedCsr::parse(input.csr)?;
        validate_workload(input.workload)?;
        let (mut entitlement, state) = self.authenticate(input, &key).await?;
        if let Some(certified) = &mut entitlement.workload
            && entitlement.pod_uid.is_empty()
            && let Some(claimed) = HostKey::parse(input.workload, &entitlement.spiffe_id)
            && state.may_claim(certified, &claimed)
        {
            // This differs only for a host that was renamed before names became binding.
            input.workload.clone_into(certified);
        }
        let (workload, holder) = (input.workload, Holder::Proxy);
        let issued = self.issue(workload, holder, &key, entitlement, state).await;
        let Err(IssueError::Token(_)) = issued else {
            return issued;
        };
        // The token was used after that state was read, perhaps by this caller at another
        // controller whose response was lost.
        let state = self.inner.consensus.read().await?;
        let (entitlement, state) = self.authenticate_host(input, &key, state).await?;
        self.issue(workload, holder, &key, entitlement, state).await
    }

    /// Records the refusal of an outdated proxy whose certificate has expired. It can no longer
    /// open the xDS stream whose refusal listed it until then.
    pub(in crate::identity) fn record_outdated(
        &self,
        input: CertifyInput<'_>,
        error: OutdatedProxy,
    ) {
        let Some(proof) = input.expired else {
            return;
        };
        let state = self.inner.consensus.state().borrow().clone();
        let tls = &self.inner.server_tls;
        if let Ok(leaf) = expired::verify(proof, input.csr, tls, state.retired_roots()) {
            self.refusals()
                .record(&state, &leaf, Reason::Outdated, &error.to_string());
        }
    }

    pub(super) async fn issue(
        &self,
        workload: &str,
        holder: Holder<'_>,
        key: &VerifiedCsr,
        entitlement: Entitlement,
        state: Arc<State>,
    ) -> Result<IssuedCertificate, IssueError> {
        let spiffe_id = state.mesh().current_identity(&entitlement.spiffe_id);
        let spiffe_id = spiffe_id.into_owned();
        if let Some(requested) = key.other_uri(&spiffe_id) {
            return Err(IssueError::IdentityMismatch {
                caller: spiffe_id,
                reason: entitlement.reason,
                requested: requested.to_owned(),
            });
        }
        let (token_id, renewed) = (&entitlement.token_id, &entitlement.renewed_sha256);
        // The state machine would reject the record too, but checking here saves a signature.
        if let Some(revocation) = state.mesh().revocation(renewed, &entitlement.spiffe_id) {
            return Err(IssueError::Revoked(revocation.rejection_message()));
        }
        let issuer = self.current_issuer()?;
        let workload = entitlement.workload.unwrap_or_else(|| workload.to_owned());
        let max_lifetime = self.leaf_lifetime(state.mesh());
        let (names, lifetime) = match holder {
            Holder::Proxy => {
                let names = SubjectNames {
                    common_name: common_name(&spiffe_id, &workload),
                    unit: entitlement.pod_uid,
                    ..SubjectNames::default()
                };
                (names, max_lifetime)
            }
            Holder::Application { names, lifetime } => (names.clone(), lifetime.min(max_lifetime)),
        };
        let grant = LeafGrant {
            spiffe_id: &spiffe_id,
            names,
            workload,
            reason: entitlement.reason,
            controller: &self.inner.settings.controller,
        };
        let interval = REFILL_INTERVAL.min(lifetime / 100);
        let (limiter, writer) = (&self.inner.rate_limiter, &self.inner.issuance_writer);
        limiter.try_acquire(&entitlement.rate_limit_key, interval, Instant::now())?;
        let lifetime = lifetime.as_secs().cast_signed();
        let info = key.spki();
        let draft = issue::sign_leaf(&state, &issuer, grant, key, info, lifetime, now())?;
        let recorded = writer.record(&draft.record, token_id, renewed).await;
        // Clients retry while there is no leader. Those retries must not count against their rate
        // limit.
        if let Err(IssueError::Busy | IssueError::Consensus(_)) = recorded {
            limiter.refund(&entitlement.rate_limit_key);
        }
        recorded?;
        let mut chain = vec![draft.leaf, issuer.certificate.clone()];
        chain.extend_from_slice(&issuer.external_chain);
        Ok(IssuedCertificate {
            spiffe_id,
            chain,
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
        self.authenticate_host(input, key, state).await
    }

    pub(super) async fn authenticate_renewal(
        &self,
        leaf: Option<&CertificateInfo>,
        state: Arc<State>,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        if let Some(leaf) = leaf
            && self.suspects_forgery(&state)
        {
            check_recorded(&*self.inner.consensus.read().await?, leaf)?;
        }
        match renewal_entitlement(&state, leaf) {
            // This controller may have just started and not know the pod yet.
            Err(IssueError::PodGone(_)) => {
                let state = self.inner.consensus.read().await?;
                Ok((renewal_entitlement(&state, leaf)?, state))
            }
            entitlement => Ok((entitlement?, state)),
        }
    }

    /// Whether a certificate with a valid chain may have been signed by an attacker.
    fn suspects_forgery(&self, state: &State) -> bool {
        state.mesh().has_compromised_root() || self.inner.server_tls.trusts_compromised_root()
    }

    /// Accepts an expired certificate, so that a host that slept is not locked out, unless the host
    /// has been replaced.
    async fn authenticate_expired(
        &self,
        input: CertifyInput<'_>,
        expired: &LapsedCertificate,
        key: &VerifiedCsr,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        let was_suspect = self.inner.server_tls.trusts_compromised_root();
        let verify = |state: &State| {
            expired::verify(
                expired,
                input.csr,
                &self.inner.server_tls,
                state.retired_roots(),
            )
        };
        let local = self.inner.consensus.state().borrow().clone();
        let leaf = verify(&local)?;
        // Linearizable read: another controller may have just issued the workload a newer
        // certificate.
        let state = self.inner.consensus.read().await?;
        if state.retired_roots() != local.retired_roots() {
            verify(&state)?;
        }
        self.refusals().check_mesh(&state, &leaf)?;

        let authorize = || {
            expired::check_grace_period(&leaf, self.renew_expired_for(), now())?;
            if was_suspect || self.suspects_forgery(&state) {
                check_recorded(&state, &leaf)?;
            }
            let entitlement = successor_entitlement(&state, &leaf)?;
            let claim = RenewalClaim {
                spiffe_id: &entitlement.spiffe_id,
                workload: input.workload,
                key_sha256: pki::fingerprint(key.spki()),
            };
            expired::check_not_superseded(&state, &leaf, &claim, now())?;
            Ok::<_, IssueError>(entitlement)
        };
        let result = authorize();
        // A pod continues with its service account token.
        if let Err(error) = &result
            && !leaf.is_pod()
        {
            self.refusals()
                .record(&state, &leaf, Reason::Expired, &error.to_string());
        }
        Ok((result?, state))
    }

    /// Authenticates a pod, which is entitled only to its own service account's identity.
    async fn authenticate_pod(
        &self,
        input: CertifyInput<'_>,
        mut state: Arc<State>,
    ) -> Result<(Entitlement, Arc<State>), IssueError> {
        let reviewer = self.inner.settings.token_reviewer.as_ref();
        let reviewer = reviewer.ok_or(TokenReviewError::NoKubernetes)?;
        let account = match self
            .key_sealer()
            .review_grant(&state, input.account_token, now())
        {
            Some(granted) => granted?,
            None => reviewer.review(input.account_token.to_owned()).await?,
        };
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
        // Another controller may have just synced the namespace.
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

fn renewal_entitlement(
    state: &State,
    leaf: Option<&CertificateInfo>,
) -> Result<Entitlement, IssueError> {
    let leaf = leaf.ok_or(IssueError::NoCredentials)?;
    // The handshake checked this, but a connection can outlive its certificate.
    if leaf.validity.not_after < now() {
        return Err(IssueError::NotRenewable(
            "it has expired; reconnect without a client certificate, and send it in `lapsed`"
                .to_owned(),
        ));
    }
    successor_entitlement(state, leaf)
}

/// Returns the entitlement of a workload certificate's holder to its next certificate.
fn successor_entitlement(state: &State, leaf: &CertificateInfo) -> Result<Entitlement, IssueError> {
    let reject = |reason: String| IssueError::NotRenewable(reason);
    let id = leaf
        .spiffe_id()
        .ok_or_else(|| reject("it has no SPIFFE ID".to_owned()))?;
    let parsed: SpiffeId = id
        .parse()
        .map_err(|error: xds_api::spiffe::SpiffeError| reject(error.to_string()))?;
    let mesh = state.mesh();
    if !mesh.is_local_domain(parsed.trust_domain()) || parsed.service_account().is_none() {
        return Err(reject(format!("{id} is not a workload of this mesh")));
    }
    if id == controller_identity(parsed.trust_domain()) {
        return Err(reject(
            "controllers issue their own certificates".to_owned(),
        ));
    }
    check_pod_exists(mesh, leaf)?;
    Ok(Entitlement {
        rate_limit_key: leaf.holder(),
        spiffe_id: mesh.stored_identity(id).into_owned(),
        workload: Some(leaf.common_name.clone()),
        pod_uid: leaf.unit.clone(),
        reason: format!("renewal of {}", leaf.serial),
        token_id: String::new(),
        renewed_sha256: leaf.sha256.to_vec(),
    })
}

/// Checks that a controller has issued the certificate, so that a forged one is not exchanged for
/// one of the next root. This cannot always apply: a restored snapshot lacks the latest records.
fn check_recorded(state: &State, leaf: &CertificateInfo) -> Result<(), IssueError> {
    let mut records = state.issuance().records_from(0);
    if records.any(|record| record.leaf_sha256[..] == leaf.sha256) {
        return Ok(());
    }
    Err(IssueError::NotRenewable(
        "the root CA is compromised, and the issuance log has no current record of this certificate; create a new join token with `maille token create`".to_owned(),
    ))
}

/// Checks that the certificate's pod still exists, so that a leaked key is useless after the pod is
/// gone. Does not query the API server, which may be down.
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

/// Qualifies a workload's name that has no namespace. A host chooses that name, and a system that
/// trusts the mesh's external CA could take it for a host name or a user.
fn common_name(spiffe_id: &str, workload: &str) -> String {
    let is_bare = !workload.is_empty() && !workload.contains('/');
    if is_bare
        && let Ok(id) = spiffe_id.parse::<SpiffeId>()
        && let Some(namespace) = id.namespace()
    {
        return format!("{namespace}/{workload}");
    }
    workload.to_owned()
}

fn validate_workload(workload: &str) -> Result<(), IssueError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '/');
    if workload.len() <= MAX_WORKLOAD_LEN && workload.chars().all(is_allowed) {
        return Ok(());
    }
    Err(IssueError::InvalidWorkload(MAX_WORKLOAD_LEN))
}
