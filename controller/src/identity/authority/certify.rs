//! Certifying one caller: who asks, what they may have, the leaf, its record.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls_pki_types::CertificateDer;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::LapsedCertificate;
use xds_api::spiffe::SpiffeId;

use super::{Authority, Standing};
use crate::identity::csr::RequestedKey;
use crate::identity::expired::{self, Claim};
use crate::identity::issue::{self, Grant, IssueError, Issuing};
use crate::identity::token_review::{Account, AccountError};
use crate::identity::tokens::{self, TokenError};
use crate::identity::{controller_identity, now};
use crate::model::{Mesh, Name, State, TokenPurpose, UnfitToken};
use crate::pki::{self, Facts};

/// `<namespace>/<workload>`: two DNS labels' worth, generously.
const MAX_WORKLOAD: usize = 320;
/// Certificates that one pod, workload or join token may have at once: each is a record that all controllers keep. A container that cannot
/// stay up is started some five times before the kubelet's pauses are longer than [`PACE`].
pub(super) const BURST: u32 = 32;
/// After so long it may have another, or after a hundredth of a certificate's life where that is shorter: it is renewed about twice in its life.
const PACE: Duration = Duration::from_secs(60);

/// What a caller sent.
#[derive(Debug, Clone, Copy)]
pub struct Asking<'a> {
    /// PKCS#10, DER.
    pub request: &'a [u8],
    /// The join token's text, or empty.
    pub token: &'a str,
    /// A pod's service account token, or empty. Both empty: a renewal.
    pub account_token: &'a str,
    /// The connection's leaf, whose chain was verified in the handshake.
    pub leaf: Option<&'a Facts>,
    /// The certificate that is to be renewed, where it has ended.
    pub lapsed: Option<&'a LapsedCertificate>,
    /// `<namespace>/<workload>`, for the record; may be empty. A renewal keeps that of the certificate before it.
    pub workload: &'a str,
}

/// A certificate that is on record.
#[derive(Debug, Clone)]
pub struct Certified {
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
struct Right {
    /// Whose allowance it costs. Nothing in it is for the caller to choose.
    payer: String,
    spiffe_id: String,
    /// `<namespace>/<workload>`, where that is settled. Who could take another name with each certificate would have another allowance, too.
    workload: Option<String>,
    /// A pod's UID; empty for a host.
    pod: String,
    reason: String,
    token: String,
    /// SHA-256 of the certificate that is renewed; empty for another right.
    renewed: Vec<u8>,
}

impl Authority {
    /// Makes a leaf for the key in the request and puts it on record.
    ///
    /// # Errors
    /// Whoever asks is nobody, the token or the request is not good, the request names somebody else, or this controller cannot sign or record now.
    pub async fn certify(&self, asking: Asking<'_>) -> Result<Certified, IssueError> {
        let key = RequestedKey::of(asking.request)?;
        check_workload(asking.workload)?;
        let (right, state) = self.right(asking, &key).await?;
        let issued = self.issue(asking.workload, &key, right, state).await;
        let Err(IssueError::Token(_)) = issued else {
            return issued;
        };
        // The token was used since that state, maybe by the same caller at another controller, whose answer was lost.
        let state = self.inner.agreement.read().await?;
        let right = joining(&state, asking.token, &key)?;
        self.issue(asking.workload, &key, right, state).await
    }

    async fn issue(
        &self,
        workload: &str,
        key: &RequestedKey,
        right: Right,
        state: Arc<State>,
    ) -> Result<Certified, IssueError> {
        if let Some(asked) = key.names_besides(&right.spiffe_id) {
            return Err(IssueError::Another {
                own: right.spiffe_id,
                reason: right.reason,
                asked: asked.to_owned(),
            });
        }
        // The record is refused, too; this one has cost no signature yet.
        if let Some(revocation) = state.mesh().revocation(&right.renewed, &right.spiffe_id) {
            return Err(IssueError::Revoked(revocation.refusal()));
        }
        let issuing = self.issuing()?;
        let grant = Grant {
            spiffe_id: &right.spiffe_id,
            dns: Vec::new(),
            workload: right.workload.unwrap_or_else(|| workload.to_owned()),
            pod: right.pod,
            reason: right.reason,
            controller: &self.inner.settings.controller,
        };
        let lifetime = self.leaf_lifetime(state.mesh());
        let pace = PACE.min(lifetime / 100);
        let (allowance, ledger) = (&self.inner.allowance, &self.inner.ledger);
        allowance.take(&right.payer, pace, Instant::now())?;
        let lifetime = lifetime.as_secs().cast_signed();
        let info = key.public_info();
        let draft = issue::draft(&state, &issuing, grant, key, info, lifetime, now())?;
        let recorded = ledger
            .record(&draft.record, &right.token, &right.renewed)
            .await;
        // Whoever waits for a leader asks again and again, and is not to wait longer for that.
        if let Err(IssueError::Busy | IssueError::Agreement(_)) = recorded {
            allowance.give_back(&right.payer, pace);
        }
        recorded?;
        Ok(Certified {
            spiffe_id: right.spiffe_id,
            chain: vec![draft.leaf, issuing.certificate.clone()],
            not_before: draft.term.not_before,
            not_after: draft.term.not_after,
            renew_at: draft.renew_at,
            state,
        })
    }

    fn issuing(&self) -> Result<Arc<Issuing>, IssueError> {
        self.inner.issuing.load_full().ok_or_else(|| {
            IssueError::NotIssuing(match &*self.inner.standing.borrow() {
                Standing::Sealed(why) => why.clone(),
                _ => "the cluster has no root CA yet, or this controller is still starting; try again"
                    .to_owned(),
            })
        })
    }

    async fn right(
        &self,
        asking: Asking<'_>,
        key: &RequestedKey,
    ) -> Result<(Right, Arc<State>), IssueError> {
        let state = self.inner.agreement.state().borrow().clone();
        if !asking.account_token.is_empty() {
            return self.pod(asking, state).await;
        }
        if asking.token.is_empty() {
            return match asking.lapsed {
                Some(lapsed) => self.lapsed(asking, lapsed, key).await,
                None => self.renewal(asking.leaf, state).await,
            };
        }
        match joining(&state, asking.token, key) {
            // It may have been made a moment ago, at another controller.
            Err(TokenError::Unfit(UnfitToken::Unknown(_))) => {
                let state = self.inner.agreement.read().await?;
                Ok((joining(&state, asking.token, key)?, state))
            }
            right => Ok((right?, state)),
        }
    }

    async fn renewal(
        &self,
        leaf: Option<&Facts>,
        state: Arc<State>,
    ) -> Result<(Right, Arc<State>), IssueError> {
        match renewal(&state, leaf) {
            // This controller may have just started, and not know the pod yet.
            Err(IssueError::Gone(_)) => {
                let state = self.inner.agreement.read().await?;
                Ok((renewal(&state, leaf)?, state))
            }
            right => Ok((right?, state)),
        }
    }

    /// A host that slept past its certificate's end is not locked out, where nobody has taken its place.
    async fn lapsed(
        &self,
        asking: Asking<'_>,
        lapsed: &LapsedCertificate,
        key: &RequestedKey,
    ) -> Result<(Right, Arc<State>), IssueError> {
        let leaf = expired::prove(lapsed, asking.request, &self.inner.server_tls)?;
        expired::check_term(&leaf, self.renew_expired_for(), now())?;
        // A read: its workload may have got another one a moment ago, at another controller.
        let state = self.inner.agreement.read().await?;
        let right = successor(&state, &leaf)?;
        let claim = Claim {
            spiffe_id: &right.spiffe_id,
            workload: asking.workload,
            key_sha256: pki::fingerprint(key.public_info()),
        };
        expired::check_place(&state, &leaf, &claim, now())?;
        Ok((right, state))
    }
}

impl Authority {
    /// A pod may have its own service account's identity, and no other.
    async fn pod(
        &self,
        asking: Asking<'_>,
        mut state: Arc<State>,
    ) -> Result<(Right, Arc<State>), IssueError> {
        let accounts = self.inner.settings.accounts.as_ref();
        let accounts = accounts.ok_or(AccountError::None)?;
        let account = accounts.review(asking.account_token.to_owned()).await?;
        let Account {
            namespace,
            name,
            pod,
            uid,
        } = account;
        let proved = format!("{namespace}/{pod}");
        if !asking.workload.is_empty() && asking.workload != proved {
            let claimed = asking.workload.to_owned();
            return Err(AccountError::Another { proved, claimed }.into());
        }
        // Its namespace may have been observed a moment ago, by another controller.
        if !state.mesh().is_of_kubernetes(&namespace) {
            state = self.inner.agreement.read().await?;
        }
        if !state.mesh().is_of_kubernetes(&namespace) {
            return Err(AccountError::Namespace(namespace).into());
        }
        let trust_domain = state.mesh().trust_domain();
        let spiffe_id = format!("spiffe://{trust_domain}/ns/{namespace}/sa/{name}");
        let parsed = spiffe_id.parse::<SpiffeId>();
        parsed.map_err(|error| AccountError::Refused(error.to_string()))?;
        if spiffe_id == controller_identity(trust_domain) {
            let why = "the controllers' identity cannot be requested; controllers issue their own certificates".to_owned();
            return Err(AccountError::Refused(why).into());
        }
        let right = Right {
            payer: format!("pod {proved} {uid}"),
            spiffe_id,
            reason: format!("service account of pod {proved}"),
            workload: Some(proved),
            pod: uid,
            token: String::new(),
            renewed: Vec::new(),
        };
        Ok((right, state))
    }
}

/// What the holder of a join token may have.
fn joining(state: &State, token: &str, key: &RequestedKey) -> Result<Right, TokenError> {
    let token: JoinToken = token.parse()?;
    let reason = format!("token {}", token.id);
    let now = now();
    match tokens::check(state, &token, TokenPurpose::Workload, now) {
        Err(used @ TokenError::Used { .. }) => {
            let key = pki::fingerprint(key.public_info());
            let before = tokens::certificate_for(state, &token, &key, now).ok_or(used)?;
            Ok(Right {
                payer: reason.clone(),
                spiffe_id: before.spiffe_id.clone(),
                workload: Some(before.workload.clone()),
                pod: String::new(),
                reason,
                token: String::new(),
                renewed: before.leaf_sha256.to_vec(),
            })
        }
        granted => Ok(Right {
            payer: reason.clone(),
            spiffe_id: granted?,
            workload: None,
            pod: String::new(),
            reason,
            token: token.id,
            renewed: Vec::new(),
        }),
    }
}

fn renewal(state: &State, leaf: Option<&Facts>) -> Result<Right, IssueError> {
    let leaf = leaf.ok_or(IssueError::Nobody)?;
    // The handshake checked this once; a connection may have outlived its certificate.
    if leaf.term.not_after < now() {
        return Err(IssueError::NotRenewable(
            "it has expired; reconnect without a client certificate, and send it in `lapsed`"
                .to_owned(),
        ));
    }
    successor(state, leaf)
}

/// What the holder of a workload's certificate may have after it.
fn successor(state: &State, leaf: &Facts) -> Result<Right, IssueError> {
    let refuse = |reason: String| IssueError::NotRenewable(reason);
    let id = leaf
        .spiffe_id()
        .ok_or_else(|| refuse("it has no SPIFFE ID".to_owned()))?;
    let parsed: SpiffeId = id
        .parse()
        .map_err(|failure: xds_api::spiffe::SpiffeError| refuse(failure.to_string()))?;
    if parsed.trust_domain() != state.mesh().trust_domain() || parsed.service_account().is_none() {
        return Err(refuse(format!("{id} is not a workload of this mesh")));
    }
    if id == controller_identity(state.mesh().trust_domain()) {
        return Err(refuse(
            "controllers issue their own certificates".to_owned(),
        ));
    }
    check_pod(state.mesh(), leaf)?;
    Ok(Right {
        payer: leaf.holder(),
        spiffe_id: id.to_owned(),
        workload: Some(leaf.common_name.clone()),
        pod: leaf.unit.clone(),
        reason: format!("renewal of {}", leaf.serial),
        token: String::new(),
        renewed: leaf.sha256.to_vec(),
    })
}

/// A pod's key is of use for as long as that pod is there, whoever has it by then. The API server is not asked: it may be away.
fn check_pod(mesh: &Mesh, leaf: &Facts) -> Result<(), IssueError> {
    let (workload, uid) = (&leaf.common_name, &leaf.unit);
    let is_there = || {
        let (namespace, name) = workload.split_once('/')?;
        let pod = mesh.instances().get(&Name::new(namespace, name))?;
        let source = pod.instance.source.as_ref()?;
        (source.uid == *uid).then_some(())
    };
    if uid.is_empty() || is_there().is_some() {
        return Ok(());
    }
    Err(IssueError::Gone(workload.clone()))
}

fn check_workload(workload: &str) -> Result<(), IssueError> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_' | '/');
    if workload.len() <= MAX_WORKLOAD && workload.chars().all(fits) {
        return Ok(());
    }
    Err(IssueError::Workload(MAX_WORKLOAD))
}
