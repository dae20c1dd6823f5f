//! The deny list as an operator sees it: a certificate or an identity is revoked, listed, taken back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use xds_api::maille::v1 as api;
use xds_api::spiffe::SpiffeId;

use super::{Author, unknown_identity};
use crate::consensus::{Agreement, refusal_status};
use crate::identity::{Authority, controller_identity, now};
use crate::model::command::Unrevoke;
use crate::model::{Command, IssuanceRecord, MeshMode, Revocation, State, Token};

/// A revoked certificate is remembered for so long after it is of no use any more, seconds: a sidecar whose clock is behind would still take it.
const CLOCKS: i64 = 600;

/// The deny list's calls.
#[derive(Debug, Clone)]
pub(super) struct Revocations {
    agreement: Arc<dyn Agreement>,
    /// How long after its end a certificate still renews.
    renew_expired_for: Duration,
}

/// What an operator names.
#[derive(Debug, PartialEq, Eq)]
enum Subject {
    /// Lower-case hex.
    Digest(String),
    /// Lower-case hex without leading zeroes, as the issuance log has it.
    Serial(String),
    Identity(SpiffeId),
}

impl Subject {
    fn parse(text: &str) -> Result<Self, Status> {
        let text = text.trim();
        if text.starts_with("spiffe://") {
            let id = text.parse();
            return id.map(Self::Identity).map_err(|wrong| {
                Status::invalid_argument(format!("{text:.200} is not a valid SPIFFE ID: {wrong}"))
            });
        }
        // As OpenSSL writes it, too.
        let hex = text.replace(':', "").to_ascii_lowercase();
        let serial = hex.trim_start_matches('0').to_owned();
        match hex.len() {
            64 if is_hex(&hex) => Ok(Self::Digest(hex)),
            // No certificate has the number 0 (RFC 5280, section 4.1.2.2), and revoked identities have none.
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

impl Revocations {
    pub(super) fn new(authority: &Authority) -> Self {
        Self {
            agreement: Arc::clone(authority.agreement()),
            renew_expired_for: authority.renew_expired_for(),
        }
    }

    pub(super) async fn revoke(
        &self,
        author: &Author,
        request: api::RevokeRequest,
    ) -> Result<api::RevokeResponse, Status> {
        let subject = Subject::parse(&request.subject)?;
        // A read: the certificate may have been issued a moment ago.
        let state = self.agreement.read().await?;
        let mut wanted = match subject {
            Subject::Identity(id) => identity(&state, &id, request.lifetime_seconds)?,
            certificate if request.lifetime_seconds == 0 => self.of_record(&state, &certificate)?,
            _ => {
                return Err(Status::invalid_argument(
                    "only an identity can be revoked for a limited time; a certificate stays revoked for as long as it could be used",
                ));
            }
        };
        if wanted.spiffe_id == controller_identity(state.mesh().trust_domain()) {
            return Err(Status::invalid_argument(
                "cannot revoke the controllers' identity or certificates, because sidecars could \
                 no longer receive updates. Remove the controller with `maille members remove` \
                 instead: it then gets no new certificate",
            ));
        }
        wanted.reason = request.reason.trim().to_owned();
        let write = (request.client, request.sequence);
        let index = self
            .propose(author, write, Command::Revoke(wanted.clone()))
            .await?;
        let state = self.agreement.state().borrow().clone();
        // What was said before stands where this says the same.
        let agreed = state.mesh().revocations().get(&wanted.subject);
        let agreed = agreed.map_or(wanted, |agreed| Revocation::clone(agreed));
        let unknown = unknown_identity::warning(&*self.agreement, &state, author, &agreed).await;
        Ok(api::RevokeResponse {
            index,
            warnings: unknown
                .into_iter()
                .chain(warnings(&state, &agreed))
                .collect(),
            revocation: Some(view(&agreed)),
        })
    }

    pub(super) async fn unrevoke(
        &self,
        author: &Author,
        request: api::UnrevokeRequest,
    ) -> Result<api::UnrevokeResponse, Status> {
        let subject = match Subject::parse(&request.subject)? {
            Subject::Digest(digest) => digest,
            Subject::Identity(id) => id.to_string(),
            Subject::Serial(serial) => {
                let state = self.agreement.read().await?;
                let mut entries = state.mesh().revocations().values();
                let entry = entries.find(|entry| entry.serial == serial);
                entry.map_or(serial, |entry| entry.subject.clone())
            }
        };
        let command = Command::Unrevoke(Unrevoke {
            subject: subject.clone(),
        });
        let write = (request.client, request.sequence);
        let index = self.propose(author, write, command).await?;
        Ok(api::UnrevokeResponse { index, subject })
    }

    pub(super) async fn list(&self) -> Result<api::RevocationsResponse, Status> {
        let state = self.agreement.read().await?;
        let entries = state.mesh().revocations().values();
        let mut revocations: Vec<_> = entries.map(|entry| view(entry)).collect();
        revocations.sort_by_key(|entry| entry.revoked_at);
        Ok(api::RevocationsResponse { revocations })
    }

    /// Of a certificate that is good, or could still be renewed.
    fn of_record(&self, state: &State, subject: &Subject) -> Result<Revocation, Status> {
        let record = record(state, subject)?;
        let renewable = self.renew_expired_for.as_secs().cast_signed();
        Ok(Revocation {
            subject: hex::encode(&record.leaf_sha256),
            spiffe_id: record.spiffe_id.clone(),
            serial: record.serial.clone(),
            ends_at: record.not_after + renewable + CLOCKS,
            ..Revocation::default()
        })
    }

    async fn propose(
        &self,
        author: &Author,
        write: (String, u64),
        command: Command,
    ) -> Result<u64, Status> {
        let proposal = author.proposal(write, command);
        let applied = self.agreement.propose(proposal).await?.accepted();
        Ok(applied.map_err(|refusal| refusal_status(&refusal))?.index)
    }
}

fn identity(state: &State, id: &SpiffeId, seconds: u32) -> Result<Revocation, Status> {
    let own = state.mesh().trust_domain();
    if id.trust_domain() != own {
        return Err(Status::invalid_argument(format!(
            "{id} is not an identity of this mesh: a workload is \
             spiffe://{own}/ns/<namespace>/sa/<service account>, and an administrator is \
             spiffe://{own}/admin/<name>"
        )));
    }
    Ok(Revocation {
        subject: id.to_string(),
        spiffe_id: id.to_string(),
        ends_at: match seconds {
            0 => 0,
            seconds => now() + i64::from(seconds),
        },
        ..Revocation::default()
    })
}

/// A certificate's record.
fn record<'a>(state: &'a State, subject: &Subject) -> Result<&'a IssuanceRecord, Status> {
    let mut records = state.issuance().records_from(0);
    let (what, found) = match subject {
        Subject::Serial(serial) => (
            format!("serial number {serial}"),
            records.find(|record| record.serial == *serial),
        ),
        Subject::Digest(digest) => (
            format!("SHA-256 {digest}"),
            records.find(|record| hex::encode(&record.leaf_sha256) == *digest),
        ),
        Subject::Identity(id) => (id.to_string(), None),
    };
    found.map(|record| &**record).ok_or_else(|| {
        Status::not_found(format!(
            "no certificate with {what} is on record; list certificates with `maille ca log -o \
             wide`. An expired certificate cannot be revoked, but can still be renewed for a \
             while: revoke its identity instead"
        ))
    })
}

/// What a revocation does not reach, and what else it does.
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
    let programs = |mode| {
        let entries = state.mesh().instances().values();
        entries
            .filter(|entry| entry.instance.mesh() == mode)
            .count()
    };
    if revocation.is_certificate() {
        let successors = successors(state, revocation);
        if !successors.is_empty() {
            warnings.push(format!(
                "this certificate was already renewed, and {} still valid (serial number {}); revoke each of them too, or revoke the identity {}",
                match successors.len() {
                    1 => "1 newer certificate is".to_owned(),
                    several => format!("{several} newer certificates are"),
                },
                successors.join(", "),
                revocation.spiffe_id
            ));
        }
        let grpc = programs(MeshMode::Grpc);
        if grpc > 0 {
            warnings.push(format!(
                "proxyless gRPC apps ({grpc} in this mesh) check identities, not certificates, and still accept this certificate. Revoke {} to block it there",
                revocation.spiffe_id
            ));
        }
    }
    if programs(MeshMode::Envoy) > 0 {
        warnings.push(
            "Envoy cannot close the connections of a single client: the Envoy sidecars of this \
             mesh close the opaque TCP and WebSocket connections of all clients within their drain \
             time"
                .to_owned(),
        );
    }
    warnings
}

/// The ids of good join tokens that somebody has made.
fn unused_tokens<'a>(state: &'a State, author: &str) -> Vec<&'a str> {
    let is_good = |token: &Token| token.used_at == 0 && token.expires_at > state.time_seconds();
    let tokens = state.tokens().values();
    let good = tokens.filter(|token| token.author == author && is_good(token));
    good.map(|token| token.id.as_str()).collect()
}

/// The serial numbers of good certificates that were got by renewing this one, or one got by that.
fn successors(state: &State, revocation: &Revocation) -> Vec<String> {
    let mut line = BTreeSet::from([revocation.serial.as_str()]);
    let mut good = Vec::new();
    for record in state.issuance().records_from(0) {
        let renewed = record.reason.strip_prefix("renewal of ");
        if renewed.is_none_or(|serial| !line.contains(serial)) {
            continue;
        }
        line.insert(&record.serial);
        let refused = state
            .mesh()
            .revocation(&record.leaf_sha256, &record.spiffe_id);
        if refused.is_none() && record.not_after >= state.time_seconds() {
            good.push(record.serial.clone());
        }
    }
    good
}

fn view(revocation: &Revocation) -> api::Revocation {
    api::Revocation {
        subject: revocation.subject.clone(),
        spiffe_id: revocation.spiffe_id.clone(),
        serial: revocation.serial.clone(),
        reason: revocation.reason.clone(),
        author: revocation.author.clone(),
        revoked_at: revocation.revoked_at,
        ends_at: revocation.ends_at,
    }
}
