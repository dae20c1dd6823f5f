//! Certificate issuance RPCs. A join token authenticates the first request, and the previous
//! certificate, even if expired, authenticates a renewal.

use super::credentials::{self, CredentialError, CredentialParts, Credentials};
use super::key::{KeyError, PrivateKey};
use super::succession::trusted_roots;
use super::verify::check_identity;
use crate::controllers::{ChannelError, call_with_timeout, connect, urgent};
use bytes::Bytes;
use proxy_core::config::HostPort;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tonic::{Code, Status};
use tracing::warn;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::identity_client::IdentityClient;
use xds_api::maille::v1::{
    BundleRequest, CertifyApplicationRequest, CertifyRequest, CertifyResponse,
};
use xds_api::mesh_version::MeshVersion;
use xds_api::node::LEVEL;

/// Timeout of one RPC. Issuance waits for a Raft commit. A longer wait means that quorum is lost,
/// which affects every controller.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// Clock skew that triggers a warning. It is still harmless, because leaf certificates are
/// backdated by five minutes.
const SKEW_WARNING: Duration = Duration::from_secs(2);

/// A permanent failure to join the mesh.
#[derive(Debug, thiserror::Error)]
pub enum JoinFailure {
    /// The token is invalid, or does not admit this host. The reason has the remedy.
    #[error("controller {controller} rejected the join token `{token}`: {reason}")]
    TokenRejected {
        /// The controller that rejected the token.
        controller: HostPort,
        /// The token's ID.
        token: String,
        /// The controller's error message.
        reason: String,
    },
    /// The token belongs to another mesh, or another server listens at the controller's address.
    #[error(
        "no root certificate of controller {controller} matches the hash in the join token: the token is for another mesh, or predates the current root CA, or another server is listening at that address; create a new token with `maille token create`"
    )]
    RootMismatch {
        /// The controller that served the roots.
        controller: HostPort,
    },
}

/// The reason why no certificate was obtained.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    /// Joining failed permanently.
    #[error(transparent)]
    Join(#[from] JoinFailure),
    /// The controller is unreachable.
    #[error(transparent)]
    Connect(#[from] ChannelError),
    /// The controller returned an error.
    #[error("controller {controller} did not issue a certificate: {}", .status.message())]
    Rpc {
        /// The controller's address.
        controller: HostPort,
        /// The RPC status. Not the error's `source`, which would repeat the message in logs.
        status: Status,
    },
    /// Generating or using the key failed.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The certificate is for a different identity.
    #[error("controller {controller} issued a certificate for {found} instead of {expected}")]
    WrongIdentity {
        /// The controller's address.
        controller: HostPort,
        /// The identity in the certificate.
        found: String,
        /// The requested identity.
        expected: String,
    },
    /// The issued credentials are unusable.
    #[error(transparent)]
    Unusable(#[from] CredentialError),
}

impl IssueError {
    /// Returns whether the controller rejected the request, so that neither a retry nor failover
    /// helps.
    pub(super) fn is_rejection(&self) -> bool {
        match self {
            Self::Join(_) => true,
            Self::Rpc { status, .. } => is_rejection(status),
            _ => false,
        }
    }

    /// Returns whether authentication failed, in which case another credential may succeed.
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

/// A failed precondition, such as an unsupported feature level, says nothing about the token. It
/// clears when an operator upgrades the mesh or rolls it back.
fn is_token_rejection(status: &Status) -> bool {
    is_rejection(status) && status.code() != Code::FailedPrecondition
}

/// The identity to request a certificate for.
#[derive(Debug, Clone)]
pub(super) struct RequestedId {
    /// The exact SPIFFE ID.
    pub(super) identity: Arc<str>,
    pub(super) trust_domain: Arc<str>,
    /// `<namespace>/<workload>`, for the issuance log.
    pub(super) workload: String,
}

/// Requests the first certificate with a join token and its JWT, if any. The caller owns the key,
/// so that a retry repeats the same request.
pub(super) async fn join(
    controller: &HostPort,
    token: &JoinToken,
    jwt: &str,
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let roots = fetch_roots(controller, token).await?;
    let tls = credentials::anonymous_config(&roots, &requested.trust_domain);
    let request = CertifyRequest {
        csr: key.csr()?.into(),
        join_token: token.to_string(),
        join_jwt: jwt.to_owned(),
        workload: requested.workload.clone(),
        ..CertifyRequest::default()
    };
    let issued = certify(controller, tls, request, requested, key).await;
    issued.map_err(|error| match error {
        IssueError::Rpc { controller, status } if is_token_rejection(&status) => {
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

/// Requests a pod's first certificate with its service account token. `roots` verify the
/// controller.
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

/// Renews the certificate for a new key. An expired certificate cannot authenticate a connection,
/// so its key signs the request instead.
pub(super) async fn renew(
    controller: &HostPort,
    current: &Credentials,
    is_expired: bool,
    requested: &RequestedId,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let csr = key.csr()?;
    let (tls, expired) = if is_expired {
        let tls = credentials::anonymous_config(&current.roots, &requested.trust_domain);
        (tls, Some(current.sign_expired_renewal(&csr)?))
    } else {
        (current.controller_tls(), None)
    };
    let request = CertifyRequest {
        csr: csr.into(),
        workload: requested.workload.clone(),
        lapsed: expired,
        ..CertifyRequest::default()
    };
    certify(controller, tls, request, requested, key).await
}

/// Requests a certificate for the application of the workload that holds `current`.
pub(super) async fn certify_application(
    controller: &HostPort,
    current: &Credentials,
    lifetime: Duration,
    key: &PrivateKey,
) -> Result<Credentials, IssueError> {
    let request = CertifyApplicationRequest {
        csr: key.csr()?.into(),
        lifetime_seconds: lifetime.as_secs().try_into().unwrap_or(u32::MAX),
    };
    let mut client =
        IdentityClient::new(connect(controller, urgent(current.controller_tls())).await?);
    let issued = call(controller, client.certify_application(request)).await?;
    let requested = RequestedId {
        identity: Arc::clone(&current.identity),
        trust_domain: Arc::clone(&current.trust_domain),
        workload: String::new(),
    };
    parse_response(controller, issued, &requested, key)
}

/// Fetches the controller's roots, and returns those that the token pins, and their successors.
async fn fetch_roots(
    controller: &HostPort,
    token: &JoinToken,
) -> Result<Vec<CertificateDer<'static>>, IssueError> {
    let channel = connect(controller, urgent(credentials::bootstrap_config())).await?;
    let mut client = IdentityClient::new(channel);
    let bundle = call(controller, client.bundle(BundleRequest {})).await?;
    let roots = trusted_roots(bundle, &token.roots_sha256);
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
    let channel = connect(controller, urgent(tls)).await?;
    let request = CertifyRequest {
        level: LEVEL,
        ..request
    };
    let sent_at = SystemTime::now();
    let issued = call(controller, IdentityClient::new(channel).certify(request)).await?;
    warn_on_skew(controller, sent_at, issued.server_time_millis);
    parse_response(controller, issued, requested, key)
}

/// Runs an RPC to `controller` with a timeout.
async fn call<T>(
    controller: &HostPort,
    rpc: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, IssueError> {
    let result = call_with_timeout(RPC_TIMEOUT, rpc).await;
    let controller = controller.clone();
    result.map_err(|status| IssueError::Rpc { controller, status })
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

/// Warns about clock skew. The controller read its clock between `sent_at` and now.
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

/// Returns how far `server` lies outside the interval of the RPC on the local clock.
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
