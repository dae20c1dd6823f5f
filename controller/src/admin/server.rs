//! The admin gRPC service: its handlers, and the ways to authenticate and authorize a caller.

mod rpcs;

use std::sync::Arc;

use tonic::{Request, Status};
use xds_api::maille::v1::admin_server::AdminServer;

use super::authority::AuthorityHandler;
use super::authority::revocations::RevocationHandler;
use super::authority::rotation::RotationHandler;
use super::authority::tokens::TokenHandler;
use super::authority::trust_domain::TrustDomainHandler;
use super::backends::{ClusterBackend, ObjectBackend};
use super::health::HealthHandler;
use super::objects::rollouts::RolloutHandler;
use super::peering::PeeringHandler;
use super::permissions::Permission;
use super::predictions::PredictionHandler;
use super::read_batcher::ReadBatcher;
use super::tap::TapHandler;
use super::unhealthy::UnhealthyServices;
use super::{Authenticator, Principal};
use crate::fleet::{ClientsBackend, TrafficBackend};
use crate::peering::TrustInquiry;
use crate::secrets::SecretsBackend;
use controller_core::consensus::Consensus;
use controller_core::identity::{Authority, KeySealer, ServerTls};
use controller_core::security::peer_ca::Role;
use controller_core::util::supervise::Stage;
use controller_k8s::ExcludedNamespaces;

/// The request size limit. Fits a whole mesh in one file, and is still harmless.
const MAX_REQUEST_BYTES: usize = 32 << 20;

/// The backends of the admin API.
#[derive(Debug, Clone)]
pub(crate) struct AdminBackends {
    /// The mesh's objects.
    pub objects: Arc<dyn ObjectBackend>,
    /// The Raft cluster.
    pub cluster: Arc<dyn ClusterBackend>,
    /// xDS clients.
    pub clients: Arc<dyn ClientsBackend>,
    /// Traffic statistics and taps.
    pub traffic: Arc<dyn TrafficBackend>,
    /// The certificate authority, which also gives access to the committed state.
    pub authority: Authority,
    /// The certificate with which this controller calls peered meshes.
    pub tls: ServerTls,
    /// The cluster's secrets.
    pub secrets: Arc<dyn SecretsBackend>,
    /// The namespaces whose routes may be meant for another mesh.
    pub excluded: ExcludedNamespaces,
}

/// The implementation of `maille.v1.Admin`.
#[derive(Debug, Clone)]
pub(crate) struct AdminService {
    objects: Arc<dyn ObjectBackend>,
    cluster: Arc<dyn ClusterBackend>,
    clients: Arc<dyn ClientsBackend>,
    traffic: Arc<dyn TrafficBackend>,
    taps: TapHandler,
    health: HealthHandler,
    unhealthy: UnhealthyServices,
    tokens: TokenHandler,
    revocations: RevocationHandler,
    rollouts: RolloutHandler,
    predictions: PredictionHandler,
    peerings: PeeringHandler,
    peer_trust: TrustInquiry,
    rotation: RotationHandler,
    trust_domain: TrustDomainHandler,
    secrets: Arc<dyn SecretsBackend>,
    authority: AuthorityHandler,
    authenticator: Authenticator,
    consensus: Arc<dyn Consensus>,
    sealer: KeySealer,
    read_batcher: Arc<ReadBatcher>,
    excluded: ExcludedNamespaces,
}

impl AdminService {
    /// Creates the tonic service. Each request's extensions must contain a `tls::Caller`.
    pub(crate) fn server(
        stage: &Stage,
        authenticator: Authenticator,
        backends: AdminBackends,
    ) -> AdminServer<Self> {
        AdminServer::new(Self::new(stage, authenticator, backends))
            .max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    pub(super) fn new(
        stage: &Stage,
        authenticator: Authenticator,
        backends: AdminBackends,
    ) -> Self {
        let consensus = backends.authority.consensus();
        Self {
            consensus: Arc::clone(consensus),
            sealer: backends.authority.key_sealer(),
            read_batcher: Arc::default(),
            excluded: backends.excluded,
            health: HealthHandler {
                secrets: Arc::clone(&backends.secrets),
                cluster: Arc::clone(&backends.cluster),
                clients: Arc::clone(&backends.clients),
                authority: backends.authority.clone(),
            },
            unhealthy: UnhealthyServices::start(stage, consensus.state()),
            objects: backends.objects,
            cluster: backends.cluster,
            peerings: PeeringHandler {
                consensus: Arc::clone(consensus),
            },
            peer_trust: TrustInquiry {
                consensus: Arc::clone(consensus),
                clients: Arc::clone(&backends.clients),
                tls: backends.tls,
            },
            tokens: TokenHandler::new(Arc::clone(consensus)),
            revocations: RevocationHandler::new(&backends.authority),
            rollouts: RolloutHandler::new(
                Arc::clone(consensus),
                Arc::clone(&backends.clients),
                backends.authority.key_sealer(),
            ),
            predictions: PredictionHandler {
                consensus: Arc::clone(consensus),
                clients: Arc::clone(&backends.clients),
                traffic: Arc::clone(&backends.traffic),
                sealer: backends.authority.key_sealer(),
            },
            rotation: RotationHandler::new(
                backends.authority.clone(),
                Arc::clone(&backends.clients),
            ),
            trust_domain: TrustDomainHandler {
                consensus: Arc::clone(consensus),
                clients: Arc::clone(&backends.clients),
            },
            clients: backends.clients,
            secrets: backends.secrets,
            taps: TapHandler::new(stage, authenticator.clone(), Arc::clone(&backends.traffic)),
            traffic: backends.traffic,
            authority: AuthorityHandler::new(backends.authority, stage.clone()),
            authenticator,
        }
    }

    /// Authenticates a writer after a linearizable read, so that every revocation is seen. The
    /// local state may be stale or empty.
    async fn authenticate_writer<T: Sync>(
        &self,
        request: &Request<T>,
    ) -> Result<Principal, Status> {
        self.authenticator.authenticate(request)?;
        self.read_batcher.read(|| self.consensus.read()).await?;
        self.authenticator.authenticate(request)
    }

    /// Authenticates a writer and requires the editor role. Kubernetes RBAC is checked per object.
    async fn require_editor<T: Sync>(&self, request: &Request<T>) -> Result<Principal, Status> {
        let principal = self.authenticate_writer(request).await?;
        principal.require_role(Role::Editor)?;
        Ok(principal)
    }

    /// Authenticates the caller and requires a cluster-wide permission.
    async fn authorize<T: Sync>(
        &self,
        request: &Request<T>,
        permission: Permission,
    ) -> Result<Principal, Status> {
        // Saving a snapshot must also work after the quorum is lost.
        let principal = if permission.role == Role::Admin && permission.resource != "snapshots" {
            self.authenticate_writer(request).await?
        } else {
            self.authenticator.authenticate(request)?
        };
        principal.require(permission).await?;
        Ok(principal)
    }
}
