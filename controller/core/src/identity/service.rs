//! The `Identity` gRPC service: serves the trust bundle to all callers, and certificates to
//! authorized ones.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tonic::{Request, Response, Status};
use tracing::{info, warn};
use xds_api::maille::v1::identity_server::{Identity, IdentityServer};
use xds_api::maille::v1::{
    BundleRequest, BundleResponse, CertifyApplicationRequest, CertifyRequest, CertifyResponse,
    SecretsRequest, SecretsResponse,
};
use xds_api::node::check_proxy_level;

use super::authority::{Authority, CertifyInput, IssuedCertificate};
use super::bootstrap_server::{SecretsRequestError, secrets_for_token};
use super::issue::IssueError;
use super::join_jwt::JoinJwtError;
use super::service_account::TokenReviewError;
use crate::consensus::ConsensusError;
use crate::security::tls::Caller;
use crate::util::clock;
use controller_model::State;

/// Far above the size of a CSR and a token.
const MAX_REQUEST_BYTES: usize = 64 * 1024;

/// Implements `maille.v1.Identity`.
#[derive(Debug, Clone)]
pub struct IdentityService {
    authority: Authority,
    secrets: PathBuf,
}

impl IdentityService {
    /// Creates the tonic service. `secrets` is the secrets directory. Each request's extensions
    /// must contain a `tls::Caller`.
    pub fn server(authority: Authority, secrets: PathBuf) -> IdentityServer<Self> {
        IdentityServer::new(Self { authority, secrets })
            .max_decoding_message_size(MAX_REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl Identity for IdentityService {
    async fn bundle(
        &self,
        _request: Request<BundleRequest>,
    ) -> Result<Response<BundleResponse>, Status> {
        let state = self.authority.consensus().state().borrow().clone();
        if state.mesh().roots().is_empty() {
            return Err(Status::unavailable(
                "the mesh has no root CA yet; retry in a second",
            ));
        }
        let retired = state.retired_roots().iter().rev();
        let successors = retired.clone().chain(state.mesh().roots());
        let cross_signed = successors.map(|root| root.cross_signed.clone());
        Ok(Response::new(BundleResponse {
            trust_domain: state.mesh().original_domain().to_owned(),
            roots: roots(&state),
            retired_roots: retired.clone().map(|it| it.certificate.clone()).collect(),
            cross_signed: cross_signed.filter(|der| !der.is_empty()).collect(),
        }))
    }

    async fn certify(
        &self,
        request: Request<CertifyRequest>,
    ) -> Result<Response<CertifyResponse>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let message = request.into_inner();
        let remote = caller.as_ref().and_then(|caller| caller.remote);
        let input = CertifyInput {
            csr: &message.csr,
            token: &message.join_token,
            jwt: &message.join_jwt,
            source: remote.map(|remote| remote.ip()),
            account_token: &message.service_account_token,
            leaf: caller.as_ref().and_then(|caller| caller.leaf.as_deref()),
            expired: message.lapsed.as_ref(),
            workload: &message.workload,
        };
        if let Err(outdated) = check_proxy_level((message.level != 0).then_some(message.level)) {
            info!(?remote, workload = message.workload, refusal = %outdated, "cannot issue a certificate");
            self.authority.record_outdated(input, outdated);
            return Err(Status::failed_precondition(outdated.to_string()));
        }
        let issued = self.authority.certify(input).await.map_err(|error| {
            info!(?remote, workload = message.workload, refusal = %error, "cannot issue a certificate");
            issue_status(&error)
        })?;
        Ok(Response::new(to_response(issued)))
    }

    async fn certify_application(
        &self,
        request: Request<CertifyApplicationRequest>,
    ) -> Result<Response<CertifyResponse>, Status> {
        let (leaf, message) = (Caller::leaf_from(request.extensions()), request.get_ref());
        let lifetime = Duration::from_secs(message.lifetime_seconds.into());
        let issued = self
            .authority
            .certify_application(&message.csr, leaf, lifetime);
        let issued = issued.await.map_err(|error| {
            let workload = leaf.map(|leaf| &leaf.common_name);
            info!(workload, refusal = %error, "cannot issue a certificate for an application");
            issue_status(&error)
        })?;
        Ok(Response::new(to_response(issued)))
    }

    async fn secrets(
        &self,
        request: Request<SecretsRequest>,
    ) -> Result<Response<SecretsResponse>, Status> {
        let caller = request.extensions().get::<Caller>();
        let remote = caller.and_then(|caller| caller.remote);
        let token = request.into_inner().join_token;
        // Linearizable read: the token may have just been created through another controller.
        let state = self.authority.consensus().read().await?;
        match secrets_for_token(&state, &token, &self.secrets) {
            Ok((token, secrets)) => {
                info!(
                    ?remote,
                    token, "sent the cluster secrets to a joining controller"
                );
                Ok(Response::new(secrets))
            }
            Err(error) => {
                warn!(?remote, refusal = %error, "rejected a request for the cluster secrets");
                Err(secrets_status(&error))
            }
        }
    }
}

fn to_response(issued: IssuedCertificate) -> CertifyResponse {
    let chain = issued.chain.iter().map(|der| Bytes::copy_from_slice(der));
    CertifyResponse {
        spiffe_id: issued.spiffe_id,
        chain: chain.collect(),
        roots: roots(&issued.state),
        not_before: issued.not_before,
        not_after: issued.not_after,
        renew_at: issued.renew_at,
        server_time_millis: clock::now_millis().cast_signed(),
        incarnation: issued.state.mesh().incarnation(),
        index: issued.state.mesh().index(),
    }
}

fn secrets_status(error: &SecretsRequestError) -> Status {
    match error {
        SecretsRequestError::Token(_) => Status::unauthenticated(error.to_string()),
        SecretsRequestError::Rotating => Status::failed_precondition(error.to_string()),
        SecretsRequestError::Secrets(source) => Status::internal(format!("{error}: {source}")),
    }
}

fn roots(state: &State) -> Vec<Bytes> {
    let roots = state.mesh().roots().iter();
    roots.map(|root| root.certificate.clone()).collect()
}

fn issue_status(error: &IssueError) -> Status {
    let text = error.to_string();
    match error {
        IssueError::Csr(_) | IssueError::InvalidWorkload(_) => Status::invalid_argument(text),
        IssueError::TokenReview(TokenReviewError::Unavailable(_))
        | IssueError::Jwt(JoinJwtError::NoKeys(_)) => Status::unavailable(text),
        IssueError::TokenReview(_)
        | IssueError::Token(_)
        | IssueError::Jwt(_)
        | IssueError::Expired(_)
        | IssueError::NoCredentials
        | IssueError::PodGone(_)
        | IssueError::NotRenewable(_) => Status::unauthenticated(text),
        IssueError::Busy | IssueError::RateLimited(_) => Status::resource_exhausted(text),
        IssueError::IdentityMismatch { .. } | IssueError::Revoked(_) => {
            Status::permission_denied(text)
        }
        IssueError::Rejected(_) => Status::failed_precondition(text),
        IssueError::NotIssuing(_)
        | IssueError::OtherMesh(_)
        | IssueError::Consensus(ConsensusError::Unknown(_) | ConsensusError::Unavailable(_)) => {
            Status::unavailable(text)
        }
        IssueError::Sign(_) => Status::internal(text),
    }
}
