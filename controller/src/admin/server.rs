//! The service: every call is an administrator's, and goes to its family.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status, async_trait};
use xds_api::maille::v1 as api;
use xds_api::maille::v1::admin_server::{Admin, AdminServer};
use xds_api::maille::v1::create_token_request::Purpose;
use xds_api::maille::v1::{
    ApplyRequest, ApplyResponse, AuthorityRequest, AuthorityResponse, AwaitLiveRequest,
    AwaitLiveResponse, CreateTokenRequest, CreateTokenResponse, DeleteRequest, DeleteResponse,
    GetRequest, GetResponse, HealthRequest, HealthResponse, IssuanceLogRequest, ListTokensRequest,
    ListTokensResponse, LoadsRequest, LoadsResponse, MembersRequest, MembersResponse,
    MoveRolloutRequest, MoveRolloutResponse, PreviewRequest, PreviewResponse, ProxiesRequest,
    ProxiesResponse, RemoveMemberRequest, RemoveMemberResponse, RevocationsRequest,
    RevocationsResponse, RevokeRequest, RevokeResponse, RevokeTokenRequest, RevokeTokenResponse,
    RotateRequest, RotateResponse, RotationRequest, RotationResponse, SaveSnapshotRequest,
    StageRequest, StageResponse, StatusRequest, StatusResponse, StrictPortsRequest,
    StrictPortsResponse, TransferLeadershipRequest, TransferLeadershipResponse,
    UnhealthyServicesRequest, UnhealthyServicesResponse, UnrevokeRequest, UnrevokeResponse,
};

use super::authority::{AuthorityCalls, RecordStream};
use super::backends::{ChunkStream, Clients, ClusterCalls, Objects};
use super::health::HealthCalls;
use super::permissions::{self, Right};
use super::read_batcher::SharedRead;
use super::revocations::Revocations;
use super::rollouts::Rollouts;
use super::rotation::Rotation;
use super::tokens::Tokens;
use super::unhealthy::UnhealthyServices;
use super::{Author, Callers, documents, strict_ports, validate, view};
use crate::consensus::Agreement;
use crate::identity::Authority;
use crate::model::kinds::metadata::DEFAULT_NAMESPACE;
use crate::model::{Kind, Name, ObjectKey};
use crate::peer_ca::Role;
use crate::supervise::Stage;

/// The largest apply: a whole mesh in one file. Far above what a person writes, far below what would hurt.
const MAX_REQUEST: usize = 32 << 20;
/// The longest wait of one call: a caller that went away is noticed by then.
const AWAIT_LIMIT: Duration = Duration::from_secs(30);

/// The parts that answer.
#[derive(Debug, Clone)]
pub struct Families {
    /// The mesh's objects.
    pub objects: Arc<dyn Objects>,
    /// The Raft cluster.
    pub cluster: Arc<dyn ClusterCalls>,
    /// xDS clients.
    pub clients: Arc<dyn Clients>,
    /// The certificate authority, and through it the agreed state.
    pub authority: Authority,
}

/// Answers `maille.v1.Admin`.
#[derive(Debug, Clone)]
pub struct AdminService {
    objects: Arc<dyn Objects>,
    cluster: Arc<dyn ClusterCalls>,
    clients: Arc<dyn Clients>,
    health: HealthCalls,
    unhealthy: UnhealthyServices,
    tokens: Tokens,
    revocations: Revocations,
    rollouts: Rollouts,
    rotation: Rotation,
    authority: AuthorityCalls,
    callers: Callers,
    agreement: Arc<dyn Agreement>,
    newest: Arc<SharedRead>,
}

impl AdminService {
    /// The tonic service. `tls::Caller` must stand in each request's extensions.
    pub fn server(stage: &Stage, callers: Callers, families: Families) -> AdminServer<Self> {
        AdminServer::new(Self::new(stage, callers, families)).max_decoding_message_size(MAX_REQUEST)
    }

    pub(super) fn new(stage: &Stage, callers: Callers, families: Families) -> Self {
        let agreement = families.authority.agreement();
        Self {
            agreement: Arc::clone(agreement),
            newest: Arc::default(),
            health: HealthCalls {
                cluster: Arc::clone(&families.cluster),
                clients: Arc::clone(&families.clients),
                authority: families.authority.clone(),
            },
            unhealthy: UnhealthyServices::start(stage, agreement.state()),
            objects: families.objects,
            cluster: families.cluster,
            tokens: Tokens::new(Arc::clone(agreement)),
            revocations: Revocations::new(&families.authority),
            rollouts: Rollouts::new(Arc::clone(agreement), Arc::clone(&families.clients)),
            rotation: Rotation::new(families.authority.clone(), Arc::clone(&families.clients)),
            clients: families.clients,
            authority: AuthorityCalls::new(families.authority, stage.clone()),
            callers,
        }
    }

    /// Who calls to change something, by a state that has every revocation: this controller's own may be old, or empty.
    async fn writer<T: Sync>(&self, request: &Request<T>) -> Result<Author, Status> {
        self.callers.author(request)?;
        self.newest.read(|| self.agreement.read()).await?;
        self.callers.author(request)
    }

    /// The same, of this role at least where a certificate says one. Kubernetes' rules are asked of each object.
    async fn editor<T: Sync>(&self, request: &Request<T>) -> Result<Author, Status> {
        let author = self.writer(request).await?;
        author.must_be(Role::Editor)?;
        Ok(author)
    }

    /// Who calls, and has a right that is of no namespace.
    async fn permitted<T: Sync>(
        &self,
        request: &Request<T>,
        right: Right,
    ) -> Result<Author, Status> {
        // A copy of the state is also for when there is no majority left.
        let author = match right.role == Role::Admin && right.resource != "snapshots" {
            true => self.writer(request).await?,
            false => self.callers.author(request)?,
        };
        author.must(right).await?;
        Ok(author)
    }
}

#[async_trait]
impl Admin for AdminService {
    async fn apply(
        &self,
        request: Request<ApplyRequest>,
    ) -> Result<Response<ApplyResponse>, Status> {
        let author = self.editor(&request).await?;
        self.objects
            .apply(&author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let author = self.callers.author(&request)?;
        let asked = request.get_ref();
        let namespace = match (asked.all_namespaces, asked.namespace.as_str()) {
            (true, _) => "",
            (false, "") => DEFAULT_NAMESPACE,
            (false, namespace) => namespace,
        };
        for kind in documents::kinds(&asked.kind)? {
            let key = ObjectKey::new(kind, Name::new(namespace, ""));
            author.must_with(&key, permissions::see(kind)).await?;
        }
        self.objects
            .get(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let author = self.editor(&request).await?;
        self.objects
            .delete(&author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn validate(
        &self,
        request: Request<api::ValidateRequest>,
    ) -> Result<Response<api::ValidateResponse>, Status> {
        let author = self.callers.author(&request)?;
        let response = validate::validate(&author, &*self.agreement, request.into_inner()).await;
        response.map(Response::new)
    }

    async fn explain(
        &self,
        request: Request<api::ExplainRequest>,
    ) -> Result<Response<api::ExplainResponse>, Status> {
        self.callers.author(&request)?;
        let kind = documents::one_kind(&request.get_ref().kind)?;
        Ok(Response::new(view::explain(kind)))
    }

    async fn await_change(
        &self,
        request: Request<api::AwaitChangeRequest>,
    ) -> Result<Response<api::AwaitChangeResponse>, Status> {
        self.callers.author(&request)?;
        let request = request.into_inner();
        let limit = Duration::from_millis(request.limit_millis.into()).min(AWAIT_LIMIT);
        if !limit.is_zero() {
            let mut states = self.agreement.state();
            let changed = states.wait_for(|state| state.mesh().index() > request.index);
            // The response is the current index, whether or not it has changed in time.
            drop(tokio::time::timeout(limit, changed).await);
        }
        let index = self.agreement.read().await?.mesh().index();
        Ok(Response::new(api::AwaitChangeResponse { index }))
    }

    async fn preview(
        &self,
        request: Request<PreviewRequest>,
    ) -> Result<Response<PreviewResponse>, Status> {
        let author = self.editor(&request).await?;
        let answer = self.rollouts.preview(&author, request.get_ref()).await;
        answer.map(Response::new)
    }

    async fn stage(
        &self,
        request: Request<StageRequest>,
    ) -> Result<Response<StageResponse>, Status> {
        let author = self.editor(&request).await?;
        let answer = self.rollouts.stage(&author, request.into_inner()).await;
        answer.map(Response::new)
    }

    async fn move_rollout(
        &self,
        request: Request<MoveRolloutRequest>,
    ) -> Result<Response<MoveRolloutResponse>, Status> {
        let author = self.editor(&request).await?;
        let answer = self.rollouts.advance(&author, request.into_inner()).await;
        answer.map(Response::new)
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        self.permitted(&request, permissions::SEE_CONTROLLERS)
            .await?;
        self.health.status().await.map(Response::new)
    }

    async fn health(
        &self,
        request: Request<HealthRequest>,
    ) -> Result<Response<HealthResponse>, Status> {
        self.permitted(&request, permissions::SEE_CONTROLLERS)
            .await?;
        let health = self.health.health(request.into_inner()).await;
        health.map(Response::new)
    }

    async fn unhealthy_services(
        &self,
        request: Request<UnhealthyServicesRequest>,
    ) -> Result<Response<UnhealthyServicesResponse>, Status> {
        let right = permissions::see(Kind::Service);
        let author = self.callers.author(&request)?;
        let only = request.into_inner().namespace;
        let listed = if only.is_empty() {
            let author = author.seeing(right).await?;
            let includes = move |namespace: &str| author.sees(namespace);
            self.unhealthy.list(includes).await
        } else {
            author.must_in(&only, right).await?;
            let includes = move |namespace: &str| namespace == only;
            self.unhealthy.list(includes).await
        };
        listed.map(Response::new)
    }

    async fn strict_ports(
        &self,
        request: Request<StrictPortsRequest>,
    ) -> Result<Response<StrictPortsResponse>, Status> {
        let right = permissions::see(Kind::Service);
        let author = self.callers.author(&request)?.seeing(right).await?;
        let request = request.into_inner();
        for port in request.service_ports.iter().chain(&request.workload_ports) {
            author.must_in(&port.namespace, right).await?;
        }
        let state = self.agreement.state().borrow().clone();
        strict_ports::find(state.mesh(), request).map(Response::new)
    }

    async fn members(
        &self,
        request: Request<MembersRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        self.permitted(&request, permissions::SEE_CONTROLLERS)
            .await?;
        self.cluster.members().await.map(Response::new)
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> Result<Response<RemoveMemberResponse>, Status> {
        let author = self
            .permitted(&request, permissions::REMOVE_CONTROLLER)
            .await?;
        self.cluster
            .remove_member(&author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> Result<Response<TransferLeadershipResponse>, Status> {
        let author = self.permitted(&request, permissions::HAND_OVER).await?;
        self.cluster
            .transfer_leadership(&author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let author = self.writer(&request).await?;
        match request.get_ref().purpose() {
            Purpose::Workload => {
                let namespace = &request.get_ref().namespace;
                author.must_in(namespace, permissions::MAKE_TOKEN).await?;
            }
            _ => author.must(permissions::ADD_CONTROLLER).await?,
        }
        self.tokens
            .create(&author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn list_tokens(
        &self,
        request: Request<ListTokensRequest>,
    ) -> Result<Response<ListTokensResponse>, Status> {
        let author = self.callers.author(&request)?;
        author.must_in("", permissions::SEE_TOKENS).await?;
        self.tokens.list().await.map(Response::new)
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<RevokeTokenResponse>, Status> {
        let author = self.permitted(&request, permissions::REVOKE_TOKEN).await?;
        self.tokens
            .revoke(&author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn authority(
        &self,
        request: Request<AuthorityRequest>,
    ) -> Result<Response<AuthorityResponse>, Status> {
        self.permitted(&request, permissions::SEE_AUTHORITY).await?;
        self.authority.describe().map(Response::new)
    }

    type IssuanceLogStream = RecordStream;

    async fn issuance_log(
        &self,
        request: Request<IssuanceLogRequest>,
    ) -> Result<Response<RecordStream>, Status> {
        let author = self.callers.author(&request)?;
        author.must_in("", permissions::SEE_CERTIFICATES).await?;
        self.authority
            .log(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn revoke(
        &self,
        request: Request<RevokeRequest>,
    ) -> Result<Response<RevokeResponse>, Status> {
        let author = self.permitted(&request, permissions::REVOKE).await?;
        let answer = self.revocations.revoke(&author, request.into_inner()).await;
        answer.map(Response::new)
    }

    async fn unrevoke(
        &self,
        request: Request<UnrevokeRequest>,
    ) -> Result<Response<UnrevokeResponse>, Status> {
        let author = self.permitted(&request, permissions::UNREVOKE).await?;
        let answer = self.revocations.unrevoke(&author, request.into_inner());
        answer.await.map(Response::new)
    }

    async fn revocations(
        &self,
        request: Request<RevocationsRequest>,
    ) -> Result<Response<RevocationsResponse>, Status> {
        let author = self.callers.author(&request)?;
        author.must_in("", permissions::SEE_REVOCATIONS).await?;
        self.revocations.list().await.map(Response::new)
    }

    async fn rotate(
        &self,
        request: Request<RotateRequest>,
    ) -> Result<Response<RotateResponse>, Status> {
        let author = self.permitted(&request, permissions::ROTATE).await?;
        let answer = self.rotation.rotate(&author, request.into_inner()).await;
        answer.map(Response::new)
    }

    async fn rotation(
        &self,
        request: Request<RotationRequest>,
    ) -> Result<Response<RotationResponse>, Status> {
        let author = self.permitted(&request, permissions::SEE_AUTHORITY).await?;
        let author = author.seeing(permissions::SEE_PROXIES).await?;
        self.rotation.describe(author).await.map(Response::new)
    }

    async fn proxies(
        &self,
        request: Request<ProxiesRequest>,
    ) -> Result<Response<ProxiesResponse>, Status> {
        let author = self.callers.author(&request)?;
        let author = author.seeing(permissions::SEE_PROXIES).await?;
        let mut answer = self.clients.proxies().await?;
        answer.proxies.retain(|proxy| author.sees_node(&proxy.node));
        Ok(Response::new(answer))
    }

    async fn await_live(
        &self,
        request: Request<AwaitLiveRequest>,
    ) -> Result<Response<AwaitLiveResponse>, Status> {
        let author = self.callers.author(&request)?;
        let author = author.seeing(permissions::SEE_PROXIES).await?;
        let request = request.into_inner();
        let limit = Duration::from_millis(u64::from(request.limit_millis)).min(AWAIT_LIMIT);
        let sees = Box::new(move |node: &str| author.sees_node(node));
        let answer = self.clients.await_live(request.index, limit, sees).await;
        answer.map(Response::new)
    }

    async fn loads(
        &self,
        request: Request<LoadsRequest>,
    ) -> Result<Response<LoadsResponse>, Status> {
        let author = self.callers.author(&request)?;
        let author = author.seeing(permissions::SEE_LOADS).await?;
        let sees = Box::new(move |namespace: &str| author.sees(namespace));
        let answer = self.clients.loads(request.into_inner(), sees).await;
        answer.map(Response::new)
    }

    type SaveSnapshotStream = ChunkStream;

    async fn save_snapshot(
        &self,
        request: Request<SaveSnapshotRequest>,
    ) -> Result<Response<ChunkStream>, Status> {
        self.permitted(&request, permissions::SAVE_SNAPSHOT).await?;
        self.cluster.save_snapshot().await
    }
}
