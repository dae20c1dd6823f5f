//! The permission that each RPC of the admin API requires, and the handler that serves it.

use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use tonic::{Request, Response, Status, async_trait};
use xds_api::maille::v1 as api;
use xds_api::maille::v1::admin_server::Admin;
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
use xds_api::maille::v1::{ProtectionsRequest, ProtectionsResponse};
use xds_api::node::NAMESPACE_HEADER;

use super::AdminService;
use crate::admin::authority::RecordStream;
use crate::admin::backends::ChunkStream;
use crate::admin::enforcement::{self, checked_response};
use crate::admin::hosts::maintenance;
use crate::admin::objects::{documents, validate};
use crate::admin::permissions::{
    self, ADD_CONTROLLER, CREATE_TOKEN, FINALIZE_UPGRADE, REMOVE_CONTROLLER, REVOKE, REVOKE_TOKEN,
    ROTATE, SAVE_SNAPSHOT, TRANSFER_LEADERSHIP, UNREVOKE, VIEW_AUTHORITY, VIEW_CERTIFICATES,
    VIEW_CONTROLLERS, VIEW_LOADS, VIEW_PROXIES, VIEW_REVOCATIONS, VIEW_TOKENS,
};
use crate::admin::tap::TapResponses;
use crate::admin::traffic;
use crate::admin::usage::{LONG_WINDOW_SECONDS, RecentCalls, SHORT_WINDOW_SECONDS};
use crate::admin::{backups, protections, strict_ports, view};
use controller_core::security::peer_ca::Role;
use controller_core::traffic::{inventory, labelled_workloads};
use controller_core::util::analysis;
use controller_model::kinds::fields::metadata::DEFAULT_NAMESPACE;
use controller_model::{Kind, Name, ObjectKey};

/// The longest wait of one RPC, which bounds how long a vanished caller goes unnoticed.
const MAX_WAIT: Duration = Duration::from_secs(30);

type RpcResult<T> = Result<Response<T>, Status>;

#[async_trait]
impl Admin for AdminService {
    async fn apply(&self, request: Request<ApplyRequest>) -> RpcResult<ApplyResponse> {
        // On the leader, the commit replaces the linearizable read. A dry run commits nothing.
        let principal = match self.consensus.leader_term() {
            Some(term) if !request.get_ref().dry_run => {
                self.authenticator.authenticate_in_term(&request, term)?
            }
            _ => self.authenticate_writer(&request).await?,
        };
        principal.require_role(Role::Editor)?;
        let response = self.objects.apply(&principal, request.into_inner());
        response.await.map(checked_response)
    }

    async fn get(&self, request: Request<GetRequest>) -> RpcResult<GetResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let query = request.get_ref();
        let namespace = match (query.all_namespaces, query.namespace.as_str()) {
            (true, _) => "",
            (false, "") => DEFAULT_NAMESPACE,
            (false, namespace) => namespace,
        };
        let mut hidden = Vec::new();
        for kind in documents::parse_kinds(&query.kind)? {
            let key = ObjectKey::new(kind, Name::new(namespace, ""));
            let allowed = principal.require_on_object(&key, permissions::view(kind));
            match allowed.await {
                // `all` also works with a role that does not know the newer kinds.
                Err(denied)
                    if denied.code() == tonic::Code::PermissionDenied
                        && query.kind == "all"
                        && (kind.is_gateway_kind() || kind.is_multicluster()) =>
                {
                    hidden.push(kind.name());
                }
                result => result?,
            }
        }
        let mut response = self.objects.get(request.into_inner()).await?;
        let objects = &mut response.objects;
        objects.retain(|object| hidden.iter().all(|kind| *kind != object.kind));
        Ok(Response::new(response))
    }

    async fn invite_peering(
        &self,
        request: Request<api::InvitePeeringRequest>,
    ) -> RpcResult<api::InvitePeeringResponse> {
        let principal = self.authorize(&request, permissions::PEER).await?;
        let response = self.peerings.invite(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn accept_peering(
        &self,
        request: Request<api::AcceptPeeringRequest>,
    ) -> RpcResult<api::AcceptPeeringResponse> {
        let principal = self.authorize(&request, permissions::PEER).await?;
        let response = self.peerings.accept(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> RpcResult<DeleteResponse> {
        let principal = self.require_editor(&request).await?;
        let response = self.objects.delete(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn validate(
        &self,
        request: Request<api::ValidateRequest>,
    ) -> RpcResult<api::ValidateResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let request = request.into_inner();
        let response =
            validate::validate(&principal, &*self.consensus, &self.sealer, request).await;
        response.map(Response::new)
    }

    async fn explain(
        &self,
        request: Request<api::ExplainRequest>,
    ) -> RpcResult<api::ExplainResponse> {
        self.authenticator.authenticate(&request)?;
        let kind = documents::parse_kind(&request.get_ref().kind)?;
        Ok(Response::new(view::explain(kind)))
    }

    async fn await_change(
        &self,
        request: Request<api::AwaitChangeRequest>,
    ) -> RpcResult<api::AwaitChangeResponse> {
        self.authenticator.authenticate(&request)?;
        let request = request.into_inner();
        let timeout = Duration::from_millis(request.limit_millis.into()).min(MAX_WAIT);
        if !timeout.is_zero() {
            let mut states = self.consensus.state();
            let changed = states.wait_for(|state| state.mesh().index() > request.index);
            // The response is the current index, whether or not it has changed in time.
            drop(tokio::time::timeout(timeout, changed).await);
        }
        let index = self.consensus.read().await?.mesh().index();
        Ok(Response::new(api::AwaitChangeResponse { index }))
    }

    async fn preview(&self, request: Request<PreviewRequest>) -> RpcResult<PreviewResponse> {
        let principal = self.require_editor(&request).await?;
        let (mut response, meshes) = self.rollouts.preview(&principal, request.get_ref()).await?;
        let window = request.get_ref().traffic_window_seconds;
        if window > 0 {
            response.traffic = Some(self.predictions.impact(&principal, meshes, window).await);
        }
        Ok(checked_response(response))
    }

    async fn why(&self, request: Request<api::WhyQuery>) -> RpcResult<api::Explanation> {
        let principal = self.authenticator.authenticate(&request)?;
        let response = self.predictions.why(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn in_effect(
        &self,
        request: Request<api::InEffectRequest>,
    ) -> RpcResult<api::InEffectResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let response = self.predictions.in_effect(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn stage(&self, request: Request<StageRequest>) -> RpcResult<StageResponse> {
        let principal = self.require_editor(&request).await?;
        let response = self.rollouts.stage(&principal, request.into_inner()).await;
        response.map(checked_response)
    }

    async fn move_rollout(
        &self,
        request: Request<MoveRolloutRequest>,
    ) -> RpcResult<MoveRolloutResponse> {
        let principal = self.require_editor(&request).await?;
        let response = self.rollouts.advance(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn status(&self, request: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        self.authorize(&request, VIEW_CONTROLLERS).await?;
        self.health.status().await.map(Response::new)
    }

    async fn health(&self, request: Request<HealthRequest>) -> RpcResult<HealthResponse> {
        self.authorize(&request, VIEW_CONTROLLERS).await?;
        let principal = self.authenticator.authenticate(&request)?;
        let mut health = self.health.health(request.into_inner()).await?;
        if !health.refused_proxies.is_empty() {
            let viewer = principal.scoped_to(VIEW_PROXIES).await;
            health.refused_proxies.retain(|proxy| {
                viewer
                    .as_ref()
                    .is_ok_and(|viewer| viewer.can_view_node(&proxy.node))
            });
        }
        let mut response = Response::new(health);
        // `maille check` compares clocks by this header. hyper's own is cached, and stands still
        // after the clock was set back.
        let now = DateTimePrinter::new().timestamp_to_rfc9110_string(&Timestamp::now());
        if let Some(date) = now.ok().and_then(|text| text.parse().ok()) {
            response.metadata_mut().insert("date", date);
        }
        Ok(response)
    }

    async fn unhealthy_services(
        &self,
        request: Request<UnhealthyServicesRequest>,
    ) -> RpcResult<UnhealthyServicesResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let namespace = request.into_inner().namespace;
        let permission = permissions::view(Kind::Service);
        let includes = principal.namespace_filter(namespace, permission).await?;
        let calls = tokio::join!(
            RecentCalls::query(&*self.traffic, SHORT_WINDOW_SECONDS),
            RecentCalls::query(&*self.traffic, LONG_WINDOW_SECONDS),
        );
        self.unhealthy
            .list(includes, calls.into())
            .await
            .map(Response::new)
    }

    async fn strict_ports(
        &self,
        request: Request<StrictPortsRequest>,
    ) -> RpcResult<StrictPortsResponse> {
        let permission = permissions::view(Kind::Service);
        let principal = self.authenticator.authenticate(&request)?;
        let principal = principal.scoped_to(permission).await?;
        let request = request.into_inner();
        for port in request.service_ports.iter().chain(&request.workload_ports) {
            principal
                .require_in_namespace(&port.namespace, permission)
                .await?;
        }
        let state = self.consensus.state().borrow().clone();
        let found = analysis::run(move || strict_ports::find(state.mesh(), request));
        found.await?.map(Response::new)
    }

    async fn protections(
        &self,
        request: Request<ProtectionsRequest>,
    ) -> RpcResult<ProtectionsResponse> {
        let permission = permissions::view(Kind::AuthorizationPolicy);
        let principal = self.authenticator.authenticate(&request)?;
        let principal = principal.scoped_to(permission).await?;
        let request = request.into_inner();
        principal
            .require_in_namespace(&request.namespace, permission)
            .await?;
        let state = self.consensus.state().borrow().clone();
        let found = analysis::run(move || protections::find(state.mesh(), &request));
        found.await?.map(Response::new)
    }

    async fn members(&self, request: Request<MembersRequest>) -> RpcResult<MembersResponse> {
        self.authorize(&request, VIEW_CONTROLLERS).await?;
        self.cluster.members().await.map(Response::new)
    }

    async fn remove_member(
        &self,
        request: Request<RemoveMemberRequest>,
    ) -> RpcResult<RemoveMemberResponse> {
        let principal = self.authorize(&request, REMOVE_CONTROLLER).await?;
        let response = self.cluster.remove_member(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> RpcResult<TransferLeadershipResponse> {
        let principal = self.authorize(&request, TRANSFER_LEADERSHIP).await?;
        let request = request.into_inner();
        let response = self.cluster.transfer_leadership(&principal, request);
        response.await.map(Response::new)
    }

    async fn finalize_upgrade(
        &self,
        request: Request<api::FinalizeUpgradeRequest>,
    ) -> RpcResult<api::FinalizeUpgradeResponse> {
        let principal = self.authorize(&request, FINALIZE_UPGRADE).await?;
        let response = self.cluster.finalize_upgrade(&principal).await;
        response.map(Response::new)
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> RpcResult<CreateTokenResponse> {
        let principal = self.authenticate_writer(&request).await?;
        match request.get_ref().purpose() {
            Purpose::Workload => {
                let namespace = &request.get_ref().namespace;
                principal
                    .require_in_namespace(namespace, CREATE_TOKEN)
                    .await?;
            }
            _ => principal.require(ADD_CONTROLLER).await?,
        }
        let response = self.tokens.create(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn set_maintenance(
        &self,
        request: Request<api::SetMaintenanceRequest>,
    ) -> RpcResult<api::SetMaintenanceResponse> {
        let principal = self.authenticate_writer(&request).await?;
        let request = request.into_inner();
        principal
            .require_in_namespace(&request.namespace, permissions::MAINTAIN)
            .await?;
        let response = maintenance::set(&*self.consensus, &principal, request);
        response.await.map(Response::new)
    }

    async fn list_tokens(
        &self,
        request: Request<ListTokensRequest>,
    ) -> RpcResult<ListTokensResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        principal.require_in_namespace("", VIEW_TOKENS).await?;
        self.tokens.list().await.map(Response::new)
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> RpcResult<RevokeTokenResponse> {
        let principal = self.authorize(&request, REVOKE_TOKEN).await?;
        let response = self.tokens.revoke(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn authority(&self, request: Request<AuthorityRequest>) -> RpcResult<AuthorityResponse> {
        self.authorize(&request, VIEW_AUTHORITY).await?;
        self.authority.describe().map(Response::new)
    }

    type IssuanceLogStream = RecordStream;

    async fn issuance_log(&self, request: Request<IssuanceLogRequest>) -> RpcResult<RecordStream> {
        let principal = self.authenticator.authenticate(&request)?;
        principal
            .require_in_namespace("", VIEW_CERTIFICATES)
            .await?;
        let missing = self.cluster.missing_records();
        let response = self.authority.issuance_log(request.into_inner(), missing);
        response.await.map(Response::new)
    }

    async fn revoke(&self, request: Request<RevokeRequest>) -> RpcResult<RevokeResponse> {
        let principal = self.authorize(&request, REVOKE).await?;
        let response = self.revocations.revoke(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn unrevoke(&self, request: Request<UnrevokeRequest>) -> RpcResult<UnrevokeResponse> {
        let principal = self.authorize(&request, UNREVOKE).await?;
        let response = self.revocations.unrevoke(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn revocations(
        &self,
        request: Request<RevocationsRequest>,
    ) -> RpcResult<RevocationsResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        principal.require_in_namespace("", VIEW_REVOCATIONS).await?;
        self.revocations.list().await.map(Response::new)
    }

    async fn peer_trust(
        &self,
        request: Request<api::PeerTrustRequest>,
    ) -> RpcResult<api::PeerTrustResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let principal = principal.scoped_to(VIEW_PROXIES).await?;
        let limit = match request.get_ref().limit_millis {
            0 => MAX_WAIT,
            millis => Duration::from_millis(millis.into()).min(MAX_WAIT),
        };
        let visible = Box::new(move |node: &str| principal.can_view_node(node));
        self.peer_trust.run(limit, visible).await.map(Response::new)
    }

    async fn rotate(&self, request: Request<RotateRequest>) -> RpcResult<RotateResponse> {
        let principal = self.authorize(&request, ROTATE).await?;
        let response = self.rotation.rotate(&principal, request.into_inner()).await;
        response.map(Response::new)
    }

    async fn rotation(&self, request: Request<RotationRequest>) -> RpcResult<RotationResponse> {
        let principal = self.authorize(&request, VIEW_AUTHORITY).await?;
        let principal = principal.scoped_to(VIEW_PROXIES).await?;
        self.rotation.describe(principal).await.map(Response::new)
    }

    async fn request_root(
        &self,
        request: Request<api::RequestRootRequest>,
    ) -> RpcResult<api::RequestRootResponse> {
        let principal = self.authorize(&request, ROTATE).await?;
        let response = self.rotation.request_root(&principal, None).await;
        response.map(Response::new)
    }

    async fn request_named_root(
        &self,
        request: Request<api::RequestNamedRootRequest>,
    ) -> RpcResult<api::RequestRootResponse> {
        let principal = self.authorize(&request, ROTATE).await?;
        let subject = Some(request.into_inner().subject);
        let response = self.rotation.request_root(&principal, subject).await;
        response.map(Response::new)
    }

    async fn import_root(
        &self,
        request: Request<api::ImportRootRequest>,
    ) -> RpcResult<RotateResponse> {
        let principal = self.authorize(&request, ROTATE).await?;
        let response = self.rotation.import_root(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn change_trust_domain(
        &self,
        request: Request<api::ChangeTrustDomainRequest>,
    ) -> RpcResult<api::ChangeTrustDomainResponse> {
        let principal = self.authorize(&request, ROTATE).await?;
        let response = self.trust_domain.change(&principal, request.into_inner());
        response.await.map(Response::new)
    }

    async fn rotate_secrets(
        &self,
        request: Request<api::RotateSecretsRequest>,
    ) -> RpcResult<api::RotateSecretsResponse> {
        let author = self.authorize(&request, ROTATE).await?.to_string();
        let response = self.secrets.rotate(&author, request.into_inner());
        response.await.map(Response::new)
    }

    async fn proxies(&self, request: Request<ProxiesRequest>) -> RpcResult<ProxiesResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let principal = principal.scoped_to(VIEW_PROXIES).await?;
        let mut response = match request.get_ref().lagging_behind {
            0 => self.clients.proxies().await?,
            index => self.clients.lagging_proxies(index).await?,
        };
        response
            .proxies
            .retain(|proxy| principal.can_view_node(&proxy.node));
        Ok(Response::new(response))
    }

    async fn enforcement_gaps(
        &self,
        request: Request<api::EnforcementGapsRequest>,
    ) -> RpcResult<api::EnforcementGapsResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let namespace = request.metadata().get(NAMESPACE_HEADER);
        let namespace = namespace.and_then(|value| value.to_str().ok());
        let namespace = namespace.unwrap_or_default().to_owned();
        let viewer = principal.scoped_to(VIEW_PROXIES).await?;
        let is_visible = viewer.namespace_filter(namespace, VIEW_PROXIES).await?;
        let (streams, calls) = tokio::join!(
            self.clients.limited_proxies(),
            RecentCalls::query(&*self.traffic, LONG_WINDOW_SECONDS)
        );
        let excluded = self.excluded.clone();
        let state = self.consensus.state().borrow().clone();
        let list =
            move || enforcement::list(&state, streams, &excluded, &calls, &viewer, &is_visible);
        Ok(Response::new(analysis::run(list).await?))
    }

    async fn await_live(&self, request: Request<AwaitLiveRequest>) -> RpcResult<AwaitLiveResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let principal = principal.scoped_to(VIEW_PROXIES).await?;
        let request = request.into_inner();
        let timeout = Duration::from_millis(u64::from(request.limit_millis)).min(MAX_WAIT);
        let visible = Box::new(move |node: &str| principal.can_view_node(node));
        let response = self.clients.await_live(request.index, timeout, visible);
        response.await.map(Response::new)
    }

    async fn loads(&self, request: Request<LoadsRequest>) -> RpcResult<LoadsResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let principal = principal.scoped_to(VIEW_LOADS).await?;
        let visible = Box::new(move |namespace: &str| principal.can_view(namespace));
        let response = self.clients.loads(request.into_inner(), visible).await;
        response.map(Response::new)
    }

    async fn traffic(
        &self,
        request: Request<api::TrafficRequest>,
    ) -> RpcResult<api::TrafficResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let request = request.into_inner();
        let selectors = [&request.either, &request.to, &request.from];
        let visibility = principal.traffic_visibility(&selectors).await?;
        let response = traffic::query(&*self.traffic, &principal, visibility, request).await;
        response.map(Response::new)
    }

    type TapStream = TapResponses;

    async fn tap(&self, request: Request<api::TapRequest>) -> RpcResult<TapResponses> {
        self.taps.start(request).await.map(Response::new)
    }

    async fn workloads(
        &self,
        request: Request<api::WorkloadsRequest>,
    ) -> RpcResult<api::WorkloadsResponse> {
        let principal = self.authenticator.authenticate(&request)?;
        let api::WorkloadsRequest { selector, labels } = request.into_inner();
        let visibility = principal.traffic_visibility(&[&selector]).await?;
        let selector = selector.unwrap_or_default();
        let state = self.consensus.state().borrow().clone();
        let listing = analysis::run(move || {
            if labels.is_empty() {
                inventory(state.mesh(), &selector, &visibility)
            } else {
                labelled_workloads(state.mesh(), &selector.namespace, &labels, &visibility)
            }
        });
        Ok(Response::new(listing.await?))
    }

    async fn record_backup(
        &self,
        request: Request<api::RecordBackupRequest>,
    ) -> RpcResult<api::RecordBackupResponse> {
        let principal = self.authorize(&request, SAVE_SNAPSHOT).await?;
        backups::record(&*self.consensus, &principal, request.get_ref().log_index).await?;
        Ok(Response::new(api::RecordBackupResponse {}))
    }

    type SaveSnapshotStream = ChunkStream;

    async fn save_snapshot(&self, request: Request<SaveSnapshotRequest>) -> RpcResult<ChunkStream> {
        self.authorize(&request, SAVE_SNAPSHOT).await?;
        self.cluster.save_snapshot().await
    }
}
