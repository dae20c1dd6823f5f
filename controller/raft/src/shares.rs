//! Forwards requests for rate limit shares to the leader. They are never written to the log.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tonic::Status;
use xds_api::maille::v1::{GrantSharesRequest, ShareRequest, ShareResponse};

use super::Raft;
use controller_core::consensus::ShareAllocator;

/// The timeout for the leader's response. The proxy soon sends a newer request anyway.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(500);

impl ShareAllocator for Raft {
    fn lease_shares(
        &self,
        holder: String,
        request: ShareRequest,
    ) -> BoxFuture<'_, Result<ShareResponse, Status>> {
        Box::pin(self.request_shares(holder, request))
    }
}

impl Raft {
    async fn request_shares(
        &self,
        holder: String,
        request: ShareRequest,
    ) -> Result<ShareResponse, Status> {
        let (leader, is_leader) = {
            let leadership = self.0.leadership.borrow();
            (leadership.leader, leadership.is_leader)
        };
        if is_leader {
            return self.grant_shares(&holder, &request);
        }
        let link = leader.and_then(|leader| self.core()?.link(leader));
        let mut link = link.ok_or_else(|| Status::unavailable("there is no leader"))?;
        let request = GrantSharesRequest {
            envelope: Some(link.envelope),
            holder,
            request: Some(request),
        };
        match tokio::time::timeout(FORWARD_TIMEOUT, link.client.grant_shares(request)).await {
            Ok(response) => Ok(response?.into_inner()),
            Err(_) => Err(Status::deadline_exceeded("the leader did not respond")),
        }
    }

    /// Grants shares from this controller's table. Fails unless it is the leader.
    pub(super) fn grant_shares(
        &self,
        holder: &str,
        request: &ShareRequest,
    ) -> Result<ShareResponse, Status> {
        let term = *self.0.term.borrow();
        let term = term.ok_or_else(|| Status::unavailable("this controller is not the leader"))?;
        let mut table = self.0.shares.lock();
        let now = Instant::now();
        let shares = table.grant(term, holder, request, now);
        if shares.is_none() && !request.counts_tokens {
            return Err(Status::unavailable("the leader is collecting demands"));
        }
        Ok(ShareResponse {
            shares: shares.unwrap_or_default(),
            grants: table.grant_quotas(holder, request, now),
            counts_tokens: true,
        })
    }
}
