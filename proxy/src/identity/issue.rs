//! How a certificate is got from a controller: the first by a join token, the next by the one before, also where that has ended.

use super::credentials::{self, CredentialError, CredentialParts, Credentials};
use super::key::{KeyError, PrivateKey};
use super::verify::check_identity;
use crate::config::HostPort;
use crate::control_plane::{ChannelError, connect};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tonic::{Code, Status};
use tracing::warn;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::identity_client::IdentityClient;
use xds_api::maille::v1::{BundleRequest, CertifyRequest, CertifyResponse};
use xds_api::mesh_version::MeshVersion;

/// For one call. Issuing waits for a log entry; longer means that there is no quorum, and another controller has none either.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// Leaves are valid from five minutes back, so this much skew does no harm yet and is worth a word.
const SKEW_WARNING: Duration = Duration::from_secs(2);

/// A join that cannot succeed however often it is tried.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailure {
    /// The token is expired, used, revoked or unknown.
    #[error(
        "controller {controller} rejected the join token `{token}`: {reason}; create a new one with `maille token create`"
    )]
    TokenRejected {
        /// Who refused.
        controller: HostPort,
        /// The token's id.
        token: String,
        /// In the controller's words.
        reason: String,
    },
    /// Somebody else answers at the controllers' addresses, or the token is another mesh's.
    #[error(
        "no root certificate of controller {controller} matches the hash in the join token: the token is for another mesh, or predates the current root CA, or another server is listening at that address; create a new token with `maille token create`"
    )]
    RootMismatch {
        /// Who served them.
        controller: HostPort,
    },
}

/// A certificate could not be got.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// Trying again is of no use.
    #[error(transparent)]
    Join(#[from] JoinFailure),
    /// The controller did not answer.
    #[error(transparent)]
    Connect(#[from] ChannelError),
    /// The controller answered with an error.
    #[error("controller {controller} did not issue a certificate: {}", .status.message())]
    Rpc {
        /// Which one.
        controller: HostPort,
        /// Its answer. Not the error's `source`, which would repeat the message in logs.
        status: Status,
    },
    /// No key could be made.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// What came is not what was asked for.
    #[error("controller {controller} issued a certificate for {found} instead of {expected}")]
    WrongIdentity {
        /// Which one.
        controller: HostPort,
        /// What came.
        found: String,
        /// What was asked for.
        expected: String,
    },
    /// What came cannot be used.
    #[error(transparent)]
    Unusable(#[from] CredentialError),
}

impl IssueError {
    /// Whether the controller understood and refused, so that neither time nor another controller helps.
    pub(super) fn is_rejection(&self) -> bool {
        match self {
            Self::Join(_) => true,
            Self::Rpc { status, .. } => is_rejection(status),
            _ => false,
        }
    }

    /// Whether the controller says that nothing has proved who asks: something else may.
    pub(super) fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Rpc { status, .. } if status.code() == Code::Unauthenticated)
    }
}

fn is_rejection(status: &Status) -> bool {
    let codes = [
        Code::InvalidArgument,
        Code::NotFound,
        Code::AlreadyExists,
        Code::FailedPrecondition,
        Code::PermissionDenied,
        Code::Unauthenticated,
    ];
    codes.contains(&status.code())
}

/// What is asked for.
#[derive(Debug, Clone)]
pub(super) struct RequestedId {
    /// The exact SPIFFE id.
    pub(super) identity: Arc<str>,
    /// Its trust domain.
    pub(super) trust_domain: Arc<str>,
    /// `<namespace>/<workload>`, for the issuance log.
    pub(super) workload: String,
}

/// The first certificate. The key is the caller's, so that a second attempt asks for the same.
pub(super) async fn join(
    controller: &HostPort,
    token: &JoinToken,
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let roots = fetch_roots(controller, token).await?;
    let tls = credentials::anonymous_config(&roots, &requested.trust_domain);
    let request = CertifyRequest {
        csr: key.csr()?.into(),
        join_token: token.to_string(),
        workload: requested.workload.clone(),
        ..CertifyRequest::default()
    };
    let issued = certify(controller, tls, request, requested, key).await;
    issued.map_err(|error| match error {
        IssueError::Rpc { controller, status } if is_rejection(&status) => {
            JoinFailure::TokenRejected {
                controller,
                token: token.id.clone(),
                reason: status.message().to_owned(),
            }
            .into()
        }
        other => other,
    })
}

/// A pod's first certificate, by its service account's token; `roots` is whom it trusts until then.
pub(super) async fn certify_pod(
    controller: &HostPort,
    token: &str,
    roots: &[CertificateDer<'static>],
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let request = CertifyRequest {
        csr: key.csr()?.into(),
        workload: requested.workload.clone(),
        service_account_token: token.trim().to_owned(),
        ..CertifyRequest::default()
    };
    let tls = credentials::anonymous_config(roots, &requested.trust_domain);
    certify(controller, tls, request, requested, key).await
}

/// The next certificate, for another key. One that has `ended` opens no connection any more: its key signs the request instead.
pub(super) async fn renew(
    controller: &HostPort,
    current: &Credentials,
    is_expired: bool,
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let csr = key.csr()?;
    let (tls, expired) = match is_expired {
        true => (
            credentials::anonymous_config(&current.roots, &requested.trust_domain),
            Some(current.sign_expired_renewal(&csr)?),
        ),
        false => (current.controller_tls(), None),
    };
    let request = CertifyRequest {
        csr: csr.into(),
        workload: requested.workload.clone(),
        lapsed: expired,
        ..CertifyRequest::default()
    };
    certify(controller, tls, request, requested, key).await
}

/// The roots that the token vouches for, of those that the controller serves.
async fn fetch_roots(
    controller: &HostPort,
    token: &JoinToken,
) -> Result<Vec<CertificateDer<'static>>, IssueError> {
    let channel = connect(controller, credentials::bootstrap_config()).await?;
    let call = async { IdentityClient::new(channel).bundle(BundleRequest {}).await };
    let bundle = with_timeout(call).await.map_err(|status| IssueError::Rpc {
        controller: controller.clone(),
        status,
    })?;
    let is_pinned = |root: &Bytes| {
        let hash = digest(&SHA256, root);
        let pinned = |pinned: &[u8; 32]| hash.as_ref() == pinned;
        token.roots_sha256.iter().any(pinned)
    };
    let roots = bundle.into_inner().roots.into_iter().filter(is_pinned);
    let roots: Vec<_> = roots.map(certificate).collect();
    if roots.is_empty() {
        let controller = controller.clone();
        return Err(JoinFailure::RootMismatch { controller }.into());
    }
    Ok(roots)
}

async fn certify(
    controller: &HostPort,
    tls: Arc<ClientConfig>,
    request: CertifyRequest,
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let channel = connect(controller, tls).await?;
    let sent_at = SystemTime::now();
    let call = async { IdentityClient::new(channel).certify(request).await };
    let issued = with_timeout(call).await.map_err(|status| IssueError::Rpc {
        controller: controller.clone(),
        status,
    })?;
    let issued = issued.into_inner();
    warn_on_skew(controller, sent_at, issued.server_time_millis);
    parse_response(controller, issued, requested, key)
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(RPC_TIMEOUT, call).await {
        Ok(result) => result,
        Err(_) => Err(Status::deadline_exceeded("the request timed out")),
    }
}

fn parse_response(
    controller: &HostPort,
    issued: CertifyResponse,
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let chain: Vec<_> = issued.chain.into_iter().map(certificate).collect();
    check_identity(chain.first(), &requested.identity).map_err(|found| {
        IssueError::WrongIdentity {
            controller: controller.clone(),
            found,
            expected: requested.identity.to_string(),
        }
    })?;
    let parts = CredentialParts {
        identity: Arc::clone(&requested.identity),
        trust_domain: Arc::clone(&requested.trust_domain),
        key: key.clone(),
        chain,
        roots: issued.roots.into_iter().map(certificate).collect(),
        roots_version: MeshVersion {
            incarnation: issued.incarnation,
            index: issued.index,
        },
        not_before: issued.not_before,
        not_after: issued.not_after,
        renew_at: issued.renew_at,
    };
    Ok(Credentials::new(parts)?)
}

fn certificate(der: Bytes) -> CertificateDer<'static> {
    CertificateDer::from(der.to_vec())
}

/// The controller's clock was read between `asked` and now.
fn warn_on_skew(controller: &HostPort, sent_at: SystemTime, server_millis: i64) {
    let Ok(server_millis) = u64::try_from(server_millis) else {
        return;
    };
    let server = UNIX_EPOCH + Duration::from_millis(server_millis);
    let skew = skew(sent_at, SystemTime::now(), server);
    if skew > SKEW_WARNING {
        warn!(%controller, ?skew, "clock skew between this host and the controller can invalidate certificates; synchronize both clocks with NTP");
    }
}

/// How far `server` lies outside of what is possible by the own clock.
fn skew(sent_at: SystemTime, received_at: SystemTime, server: SystemTime) -> Duration {
    let early = sent_at.duration_since(server);
    let late = server.duration_since(received_at);
    early.or(late).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_excludes_the_rpc_duration() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let check = |server, expected| {
            let found = skew(at(100), at(103), at(server));
            assert_eq!(found, Duration::from_secs(expected), "server at {server}");
        };
        check(100, 0);
        check(102, 0);
        check(103, 0);
        check(96, 4);
        check(108, 5);
    }

    #[test]
    fn rate_limiting_is_not_a_rejection() {
        let check =
            |status: Status, expected| assert_eq!(is_rejection(&status), expected, "{status}");
        check(Status::resource_exhausted("ask again in 60 s"), false);
        check(Status::permission_denied("it was revoked"), true);
    }
}
