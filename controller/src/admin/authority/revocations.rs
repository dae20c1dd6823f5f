//! Revocation RPCs: revoke a certificate or an identity, list revocations, and lift them.

use controller_model::Mesh;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use xds_api::maille::v1 as api;
use xds_api::spiffe::SpiffeId;

use super::unknown_identity;
use crate::admin::Principal;
use controller_core::consensus::{Consensus, accepted};
use controller_core::identity::{Authority, controller_identity, now};
use controller_model::command::Unrevoke;
use controller_model::{Command, IssuanceRecord, MeshMode, Revocation, State, TokenRecord};

/// How long a revocation outlives its certificate, which a sidecar with a slow clock would accept.
const CLOCK_SKEW_SECONDS: i64 = 600;

#[derive(Debug, Clone)]
pub(in crate::admin) struct RevocationHandler {
    consensus: Arc<dyn Consensus>,
    /// How long after expiry a certificate can still be renewed.
    renew_expired_for: Duration,
}

/// The certificate or identity that an operator specifies.
#[derive(Debug, PartialEq, Eq)]
enum RevocationSubject {
    /// Lower-case hex.
    Digest(String),
    /// Lower-case hex without leading zeroes, as in the issuance log.
    Serial(String),
    Identity(SpiffeId),
}

impl RevocationSubject {
    fn parse(text: &str) -> Result<Self, Status> {
        let text = text.trim();
        if text.starts_with("spiffe://") {
            let id = text.parse();
            return id.map(Self::Identity).map_err(|error| {
                Status::invalid_argument(format!("{text:.200} is not a valid SPIFFE ID: {error}"))
            });
        }
        // Also accept OpenSSL's notation.
        let hex = text.replace(':', "").to_ascii_lowercase();
        let serial = hex.trim_start_matches('0').to_owned();
        match hex.len() {
            64 if is_hex(&hex) => Ok(Self::Digest(hex)),
            // Serial numbers are positive (RFC 5280, section 4.1.2.2), and revoked identities have
            // none.
            1..=40 if is_hex(&hex) && !serial.is_empty() => Ok(Self::Serial(serial)),
            _ => Err(Status::invalid_argument(format!(
                "{text:.200} is not a certificate's SHA-256 (64 hex digits), a serial number (see \
                 `maille ca log -o wide`) or a SPIFFE ID (spiffe://<trust \
                 domain>/ns/<namespace>/sa/<service account>)"
            ))),
        }
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl RevocationHandler {
    pub(in crate::admin) fn new(authority: &Authority) -> Self {
        Self {
            consensus: Arc::clone(authority.consensus()),
            renew_expired_for: authority.renew_expired_for(),
        }
    }

    pub(in crate::admin) async fn revoke(
        &self,
        principal: &Principal,
        request: api::RevokeRequest,
    ) -> Result<api::RevokeResponse, Status> {
        let subject = RevocationSubject::parse(&request.subject)?;
        // A linearizable read, because the certificate may have just been issued.
        let state = self.consensus.read().await?;
        let mut requested = match subject {
            RevocationSubject::Identity(id) => for_identity(&state, &id, request.lifetime_seconds)?,
            certificate if request.lifetime_seconds == 0 => {
                self.for_certificate(&state, &certificate)?
            }
            _ => {
                return Err(Status::invalid_argument(
                    "only an identity can be revoked for a limited time; a certificate stays revoked for as long as it could be used",
                ));
            }
        };
        if state.mesh().stored_identity(&requested.spiffe_id)
            == controller_identity(state.mesh().original_domain())
        {
            return Err(Status::invalid_argument(
                "cannot revoke the controllers' identity or certificates, because sidecars could \
                 no longer receive updates. Remove the controller with `maille members remove` \
                 instead: it then gets no new certificate",
            ));
        }
        requested.reason = request.reason.trim().to_owned();
        requested.hosts = state.revoked_hosts(&requested, now());
        let idempotency_key = (request.client, request.sequence);
        let proposal = principal.proposal(idempotency_key, Command::Revoke(requested.clone()));
        let index = accepted(self.consensus.propose(proposal).await?)?.index;
        let state = self.consensus.state().borrow().clone();
        // If this repeats an earlier revocation, that one stays in effect.
        let committed = state.mesh().revocations().get(&requested.subject);
        let committed = committed.map_or(requested, |committed| Revocation::clone(committed));
        let unknown =
            unknown_identity::warning(&*self.consensus, &state, principal, &committed).await;
        let warnings = unknown.into_iter().chain(warnings(&state, &committed));
        Ok(api::RevokeResponse {
            index,
            warnings: warnings.collect(),
            feature_level: state.mesh().level(),
            revocation: Some(to_proto(state.mesh(), &committed)),
        })
    }

    pub(in crate::admin) async fn unrevoke(
        &self,
        principal: &Principal,
        request: api::UnrevokeRequest,
    ) -> Result<api::UnrevokeResponse, Status> {
        let subject = match RevocationSubject::parse(&request.subject)? {
            RevocationSubject::Digest(digest) => digest,
            RevocationSubject::Identity(id) => {
                let state = self.consensus.read().await?;
                state.mesh().stored_identity(id.as_str()).into_owned()
            }
            RevocationSubject::Serial(serial) => {
                let state = self.consensus.read().await?;
                let mut entries = state.mesh().revocations().values();
                let entry = entries.find(|entry| entry.serial == serial);
                entry.map_or(serial, |entry| entry.subject.clone())
            }
        };
        let command = Command::Unrevoke(Unrevoke {
            subject: subject.clone(),
        });
        let proposal = principal.proposal((request.client, request.sequence), command);
        let index = accepted(self.consensus.propose(proposal).await?)?.index;
        let state = self.consensus.state().borrow().clone();
        let subject = state.mesh().current_identity(&subject).into_owned();
        Ok(api::UnrevokeResponse { index, subject })
    }

    pub(in crate::admin) async fn list(&self) -> Result<api::RevocationsResponse, Status> {
        let state = self.consensus.read().await?;
        let entries = state.mesh().revocations().values();
        let mut revocations: Vec<_> = entries.map(|entry| to_proto(state.mesh(), entry)).collect();
        revocations.sort_by_key(|entry| entry.revoked_at);
        Ok(api::RevocationsResponse { revocations })
    }

    /// Builds the revocation of a certificate that is valid or still renewable.
    fn for_certificate(
        &self,
        state: &State,
        subject: &RevocationSubject,
    ) -> Result<Revocation, Status> {
        let record = find_record(state, subject)?;
        let renewable = self.renew_expired_for.as_secs().cast_signed();
        Ok(Revocation {
            subject: hex::encode(&record.leaf_sha256),
            spiffe_id: record.spiffe_id.clone(),
            serial: record.serial.clone(),
            expires_at: record.not_after + renewable + CLOCK_SKEW_SECONDS,
            ..Revocation::default()
        })
    }
}

fn for_identity(state: &State, id: &SpiffeId, seconds: u32) -> Result<Revocation, Status> {
    let mesh = state.mesh();
    let (trust_domain, original) = (mesh.trust_domain(), mesh.original_domain());
    if !mesh.is_local_domain(id.trust_domain()) {
        return Err(Status::invalid_argument(format!(
            "{id} is not an identity of this mesh: a workload is \
             spiffe://{trust_domain}/ns/<namespace>/sa/<service account>, and an administrator is \
             spiffe://{original}/admin/<name>"
        )));
    }
    let id = mesh.stored_identity(id.as_str());
    Ok(Revocation {
        subject: id.to_string(),
        spiffe_id: id.to_string(),
        expires_at: match seconds {
            0 => 0,
            seconds => now() + i64::from(seconds),
        },
        ..Revocation::default()
    })
}

/// Finds a certificate's issuance record.
fn find_record<'a>(
    state: &'a State,
    subject: &RevocationSubject,
) -> Result<&'a IssuanceRecord, Status> {
    let mut records = state.issuance().records_from(0);
    let (description, found) = match subject {
        RevocationSubject::Serial(serial) => (
            format!("serial number {serial}"),
            records.find(|record| record.serial == *serial),
        ),
        RevocationSubject::Digest(digest) => (
            format!("SHA-256 {digest}"),
            records.find(|record| hex::encode(&record.leaf_sha256) == *digest),
        ),
        RevocationSubject::Identity(id) => (id.to_string(), None),
    };
    found.map(|record| &**record).ok_or_else(|| {
        Status::not_found(format!(
            "no certificate with {description} is on record; list certificates with `maille ca log -o \
             wide`. An expired certificate cannot be revoked, but can still be renewed for a \
             while: revoke its identity instead"
        ))
    })
}

/// Returns warnings about the limits and side effects of a revocation.
fn warnings(state: &State, revocation: &Revocation) -> Vec<String> {
    let mut warnings = Vec::new();
    if revocation.is_administrator() {
        let tokens = unused_tokens(state, &revocation.spiffe_id);
        if !tokens.is_empty() {
            warnings.push(format!(
                "join tokens created by {} are still valid: {}; revoke them with `maille token revoke`",
                revocation.spiffe_id,
                tokens.join(", ")
            ));
        }
        return warnings;
    }
    let meshes = state.mesh().peered_meshes().into_iter();
    let unlinked = meshes.filter(|it| !it.is_connected() || !it.has_confirmed());
    warnings.extend(unlinked.map(|peered| {
        format!(
            "the link to the peered mesh {} is down or unconfirmed, so that mesh may not receive this revocation; see `maille check`",
            peered.spec.trust_domain
        )
    }));
    let count_instances = |mode| {
        let instances = state.mesh().instances().values();
        let modes = instances.map(|entry| entry.instance.mesh());
        modes.filter(|other| *other == mode).count()
    };
    if revocation.is_certificate() {
        let successors = successors(state, revocation);
        if !successors.is_empty() {
            warnings.push(format!(
                "this certificate was already renewed, and {} still valid (serial number {}); revoke each of them too, or revoke the identity {}",
                match successors.len() {
                    1 => "1 newer certificate is".to_owned(),
                    count => format!("{count} newer certificates are"),
                },
                successors.join(", "),
                revocation.spiffe_id
            ));
        }
        let grpc = count_instances(MeshMode::Grpc);
        if grpc > 0 {
            warnings.push(format!(
                "proxyless gRPC apps ({grpc} in this mesh) check identities, not certificates, and still accept this certificate. Revoke {} to block it there",
                revocation.spiffe_id
            ));
        }
    }
    if count_instances(MeshMode::Envoy) > 0 {
        warnings.push(
            "Envoy cannot close the connections of a single client: the Envoy sidecars of this \
             mesh close the opaque TCP and WebSocket connections of all clients within their drain \
             time"
                .to_owned(),
        );
    }
    warnings
}

/// Returns the IDs of the valid, unused join tokens that an author has created.
fn unused_tokens<'a>(state: &'a State, creator: &str) -> Vec<&'a str> {
    let is_valid =
        |token: &TokenRecord| token.used_at == 0 && token.expires_at > state.time_seconds();
    let tokens = state.tokens().values();
    let valid = tokens.filter(|token| token.author == creator && is_valid(token));
    valid.map(|token| token.id.as_str()).collect()
}

/// Returns the serial numbers of the valid certificates that were requested with this one, directly
/// or not.
fn successors(state: &State, revocation: &Revocation) -> Vec<String> {
    let mut lineage = BTreeSet::from([revocation.serial.as_str()]);
    let mut valid = Vec::new();
    for record in state.issuance().records_from(0) {
        let mut prefixes = ["renewal of ", IssuanceRecord::APPLICATION_REASON].into_iter();
        let parent = prefixes.find_map(|prefix| record.reason.strip_prefix(prefix));
        if parent.is_none_or(|serial| !lineage.contains(serial)) {
            continue;
        }
        lineage.insert(&record.serial);
        let revoked = state
            .mesh()
            .revocation(&record.leaf_sha256, &record.spiffe_id);
        if revoked.is_none() && record.not_after >= state.time_seconds() {
            valid.push(record.serial.clone());
        }
    }
    valid
}

fn to_proto(mesh: &Mesh, revocation: &Revocation) -> api::Revocation {
    api::Revocation {
        subject: mesh.current_identity(&revocation.subject).into_owned(),
        spiffe_id: mesh.current_identity(&revocation.spiffe_id).into_owned(),
        serial: revocation.serial.clone(),
        reason: revocation.reason.clone(),
        author: revocation.author.clone(),
        revoked_at: revocation.revoked_at,
        ends_at: revocation.expires_at,
    }
}
