//! The RPC that changes the trust domain: all proxies first accept the new name, and then
//! certificates get it.

use controller_core::identity::check_trust_domain;
use std::sync::Arc;
use std::time::Duration;

use tonic::Status;
use xds_api::maille::v1 as api;
use xds_api::node::NATIVE_AGENT;
use xds_api::spiffe::TrustDomain;

use crate::admin::Principal;
use crate::fleet::{ClientsBackend, certificate_holders};
use controller_core::consensus::{Consensus, accepted};
use controller_core::identity::now;
use controller_model::Command;
use controller_model::security::trust_domain::SetTrustDomain;

/// How long one call waits for ACKs, well within a client's timeout.
const ACK_WAIT: Duration = Duration::from_secs(1);
/// The limit on the proxies that a response names.
const MAX_LISTED: usize = 5;

#[derive(Debug, Clone)]
pub(in crate::admin) struct TrustDomainHandler {
    pub(in crate::admin) consensus: Arc<dyn Consensus>,
    pub(in crate::admin) clients: Arc<dyn ClientsBackend>,
}

impl TrustDomainHandler {
    pub(in crate::admin) async fn change(
        &self,
        principal: &Principal,
        request: api::ChangeTrustDomainRequest,
    ) -> Result<api::ChangeTrustDomainResponse, Status> {
        let name = request.trust_domain.parse::<TrustDomain>();
        let name = name.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut state = self.consensus.read().await?;
        let mut proxies = self.clients.proxies().await?.proxies;
        // A partitioned proxy has lost its registration, but may still call others.
        let offline = certificate_holders(&state, proxies.iter(), i64::MAX, now());
        proxies.retain(|it| it.kind == NATIVE_AGENT && !it.controller.is_empty());
        if state.mesh().trust_domain() != name.as_str() {
            for root in state.mesh().roots() {
                let permitted = check_trust_domain(&root.external_chain, name.as_str());
                permitted.map_err(|error| Status::failed_precondition(error.to_string()))?;
            }
            if !state.mesh().is_local_domain(name.as_str()) {
                self.commit(principal, &name, false).await?;
                state = self.consensus.read().await?;
            }
            let (index, all) = (state.mesh().domain_added_at(), Box::new(|_: &str| true));
            let mut acks = self.clients.await_live(index, ACK_WAIT, all).await?;
            (acks.clients, acks.behind) = (
                acks.clients + count(&offline),
                acks.behind + count(&offline),
            );
            acks.laggards.extend(offline.into_iter().take(MAX_LISTED));
            if acks.behind > 0 && !request.force {
                return Ok(api::ChangeTrustDomainResponse {
                    is_current: false,
                    waiting: Some(acks),
                });
            }
            self.commit(principal, &name, true).await?;
        }
        Ok(api::ChangeTrustDomainResponse {
            is_current: true,
            waiting: Some(unrenewed(proxies, &name)),
        })
    }

    async fn commit(
        &self,
        principal: &Principal,
        name: &TrustDomain,
        is_current: bool,
    ) -> Result<(), Status> {
        let name = name.to_string();
        let command = Command::SetTrustDomain(SetTrustDomain { name, is_current });
        // Repeating the command changes nothing, so it needs no idempotency key.
        let proposal = principal.proposal((String::new(), 0), command);
        accepted(self.consensus.propose(proposal).await?).map(drop)
    }
}

/// Counts the proxies whose certificate has another trust domain. A proxy reconnects as soon as it
/// has renewed its certificate.
fn unrenewed(mut proxies: Vec<api::Proxy>, name: &TrustDomain) -> api::AwaitLiveResponse {
    let (clients, prefix) = (count(&proxies), format!("spiffe://{name}/"));
    proxies.retain(|proxy| !proxy.spiffe_id.starts_with(&prefix));
    let behind = count(&proxies);
    proxies.truncate(MAX_LISTED);
    api::AwaitLiveResponse {
        clients,
        behind,
        laggards: proxies,
        ..Default::default()
    }
}

fn count(proxies: &[api::Proxy]) -> u32 {
    u32::try_from(proxies.len()).unwrap_or(u32::MAX)
}
