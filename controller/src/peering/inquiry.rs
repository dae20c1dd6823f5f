//! Queries the peered meshes for how far this mesh's roots and revocations have reached.
//!
//! Nothing of the responses is stored, so no election or restore on either side can outdate them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tonic::Status;
use xds_api::maille::v1::{PeerTrustResponse, PeerTrustStatus, ReceivedTrustRequest};

use super::receipt::ProxyAcks;
use super::{dial, gaps};
use crate::fleet::{ClientsBackend, certificate_holders};
use controller_core::consensus::Consensus;
use controller_core::identity::{ServerTls, now};
use controller_model::Mesh;
use controller_model::peering::PeeredMesh;
use controller_xds::NodeFilter;

/// The backend of the admin API's `PeerTrust`.
#[derive(Debug, Clone)]
pub(crate) struct TrustInquiry {
    pub consensus: Arc<dyn Consensus>,
    pub clients: Arc<dyn ClientsBackend>,
    pub tls: ServerTls,
}

impl TrustInquiry {
    /// Queries all peered meshes at once, for at most `limit`. Names only the visible proxies.
    pub(crate) async fn run(
        &self,
        limit: Duration,
        visible: NodeFilter,
    ) -> Result<PeerTrustResponse, Status> {
        let state = self.consensus.read().await?;
        let (mesh, meshes) = (state.mesh(), state.mesh().peered_meshes());
        let queries = meshes.iter().map(|peered| self.query(mesh, *peered, limit));
        let (mut peers, listed) = tokio::join!(join_all(queries), self.clients.proxies());
        let proxies = listed?.proxies;
        for (status, peered) in peers.iter_mut().zip(&meshes) {
            let index = peered.link.map_or(0, |link| link.roots_changed_at);
            let acks = ProxyAcks::new(&state, &proxies, index, i64::MAX);
            let local = gaps::of_local_proxies(*peered, &acks, &visible);
            status.gaps.extend(local);
        }
        let offline = certificate_holders(&state, proxies.iter(), i64::MAX, now());
        Ok(PeerTrustResponse {
            peers,
            offline_proxies: u32::try_from(offline.len()).unwrap_or(u32::MAX),
        })
    }

    async fn query(&self, mesh: &Mesh, peered: PeeredMesh<'_>, limit: Duration) -> PeerTrustStatus {
        let call = |mut client: dial::Client| async move {
            client.received_trust(ReceivedTrustRequest {}).await
        };
        let (roots, certificate) = (peered.roots(), self.tls.client_certificate());
        let timeout = dial::call_timeout(peered.spec).min(limit);
        let receipt = dial::call_any(peered.spec, &roots, certificate, timeout, call).await;
        let gaps = match &receipt {
            Ok(receipt) => gaps::in_receipt(mesh, peered, receipt),
            Err(errors) => vec![gaps::without_receipt(peered, errors)],
        };
        let receipt = receipt.unwrap_or_default();
        PeerTrustStatus {
            trust_domain: peered.spec.trust_domain.clone(),
            proxies: receipt.proxies,
            offline_proxies: receipt.offline_proxies,
            gaps,
        }
    }
}
