//! The peering service, with which other meshes redeem invitations and follow this mesh's exports.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tracing::info;
use xds_api::maille::v1::peering_link_server::{PeeringLink, PeeringLinkServer};
use xds_api::maille::v1::{
    ExportUpdate, ReceivedTrustRequest, ReceivedTrustResponse, RedeemInvitationRequest,
    RedeemInvitationResponse, WatchExportsRequest,
};

use super::exporter::Exporter;
use super::guard::controller_domain;
use super::receipt::{LinkIndices, ProxyAcks, receipt};
use super::{HEARTBEAT_INTERVAL, invitation};
use crate::fleet::ClientsBackend;
use controller_core::consensus::{Consensus, accepted};
use controller_core::identity::now;
use controller_core::security::pki::CertificateInfo;
use controller_core::security::tls::Caller;
use controller_core::util::supervise::Stage;
use controller_model::peering::PeeredMesh;
use controller_model::{Mesh, Proposal};

/// A peered mesh keeps one stream, and opens a few more while it reconnects.
const MAX_STREAMS: usize = 256;
/// Each query for the received trust lists the proxies of all controllers.
const MAX_QUERIES: usize = 16;
/// A request has a mesh's roots and addresses.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// Changes within this interval are sent together.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);
/// A stream whose client reads nothing for this long is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

type Sender = mpsc::Sender<Result<ExportUpdate, Status>>;

/// The implementation of `maille.v1.PeeringLink`.
#[derive(Debug, Clone)]
pub(crate) struct LinkService {
    stage: Stage,
    consensus: Arc<dyn Consensus>,
    clients: Arc<dyn ClientsBackend>,
    streams: Arc<Semaphore>,
    queries: Arc<Semaphore>,
    indices: Arc<LinkIndices>,
}

impl LinkService {
    pub(crate) fn server(
        stage: &Stage,
        consensus: Arc<dyn Consensus>,
        clients: Arc<dyn ClientsBackend>,
    ) -> PeeringLinkServer<Self> {
        let service = Self {
            stage: stage.clone(),
            consensus,
            clients,
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            queries: Arc::new(Semaphore::new(MAX_QUERIES)),
            indices: Arc::default(),
        };
        PeeringLinkServer::new(service).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Sends updates until the client leaves, or loses its permission.
    async fn stream(&self, leaf: &CertificateInfo, sender: &Sender) -> Result<(), Status> {
        let (mut states, mut exporter) = (self.consensus.state(), Exporter::default());
        let (mut heartbeat, mut first_seen) = (Instant::now() + HEARTBEAT_INTERVAL, None);
        loop {
            let mut updates = Vec::new();
            if Instant::now() >= heartbeat {
                // A partitioned controller would vouch for outdated endpoints and revocations.
                self.consensus.read().await?;
                heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
                updates.push(ExportUpdate::default());
            }
            let state = states.borrow_and_update().clone();
            let peered = authorize(state.mesh(), leaf)?;
            // The connection was verified under the earlier Peering.
            if *first_seen.get_or_insert(peered.changed_at) != peered.changed_at {
                return Err(Status::unavailable("the Peering has changed"));
            }
            updates.extend(exporter.advance(state.mesh(), peered));
            for update in updates {
                if !matches!(
                    timeout(SEND_TIMEOUT, sender.send(Ok(update))).await,
                    Ok(Ok(()))
                ) {
                    return Ok(());
                }
            }
            sleep(UPDATE_INTERVAL).await;
            if let Ok(Err(_)) = timeout_at(heartbeat, states.changed()).await {
                return Ok(());
            }
        }
    }
}

fn leaf_of<T>(request: &Request<T>) -> Result<CertificateInfo, Status> {
    let leaf = Caller::leaf_from(request.extensions()).cloned();
    leaf.ok_or_else(|| Status::unauthenticated("a certificate is required"))
}

/// Returns the Peering of a client, which must be a controller with a certificate in good standing.
fn authorize<'a>(mesh: &'a Mesh, leaf: &CertificateInfo) -> Result<PeeredMesh<'a>, Status> {
    let identity = leaf.spiffe_id().unwrap_or_default();
    let peered = controller_domain(identity).and_then(|domain| mesh.peered_domain(domain));
    let peered = peered.ok_or_else(|| {
        let domain = mesh.trust_domain();
        Status::permission_denied(format!("the mesh `{domain}` has no Peering for this mesh"))
    })?;
    if leaf.validity.not_after < now() || peered.has_revoked(&leaf.sha256, identity) {
        return Err(Status::unauthenticated(
            "the certificate is expired or revoked",
        ));
    }
    Ok(peered)
}

#[tonic::async_trait]
impl PeeringLink for LinkService {
    type WatchExportsStream = ReceiverStream<Result<ExportUpdate, Status>>;

    async fn redeem_invitation(
        &self,
        request: Request<RedeemInvitationRequest>,
    ) -> Result<Response<RedeemInvitationResponse>, Status> {
        let request = request.into_inner();
        let state = self.consensus.read().await?;
        if let Some(command) = invitation::redemption(&state, &request)? {
            let proposal = Proposal {
                author: format!("invitation {}", request.id),
                client: String::new(),
                sequence: 0,
                time_millis: 0,
                command,
            };
            accepted(self.consensus.propose(proposal).await?)?;
            let trust_domain = request.caller.unwrap_or_default().trust_domain;
            info!(invitation = request.id, trust_domain, "peered with a mesh");
        }
        Ok(Response::new(RedeemInvitationResponse {}))
    }

    async fn received_trust(
        &self,
        request: Request<ReceivedTrustRequest>,
    ) -> Result<Response<ReceivedTrustResponse>, Status> {
        let leaf = leaf_of(&request)?;
        let state = self.consensus.read().await?;
        let peered = authorize(state.mesh(), &leaf)?;
        let permit = self.queries.try_acquire();
        let _permit = permit.map_err(|_| Status::resource_exhausted("too many peering queries"))?;
        let index = self.indices.index_of(state.mesh(), peered);
        let proxies = self.clients.proxies().await?.proxies;
        let acks = ProxyAcks::new(&state, &proxies, index, i64::MAX);
        Ok(Response::new(receipt(peered, &acks)))
    }

    async fn watch_exports(
        &self,
        request: Request<WatchExportsRequest>,
    ) -> Result<Response<Self::WatchExportsStream>, Status> {
        let leaf = leaf_of(&request)?;
        authorize(self.consensus.read().await?.mesh(), &leaf)?;
        let permit = self.streams.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many peering streams"))?;
        let ((sender, receiver), service) = (mpsc::channel(1), self.clone());
        let stopping = self.stage.stopping();
        self.stage.spawn("peering stream", async move {
            let _permit = permit;
            tokio::select! {
                result = service.stream(&leaf, &sender) => {
                    if let Err(status) = result {
                        timeout(SEND_TIMEOUT, sender.send(Err(status))).await.ok();
                    }
                }
                () = sender.closed() => {}
                () = stopping.cancelled() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
