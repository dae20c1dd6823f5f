//! The admin service on a single-node cluster: authorization, the token lifecycle, and the issuance
//! log's hash chain.
#![allow(clippy::unwrap_used)]

mod local;
mod k8s_users;
mod revocations;
mod rotation;

use super::backends::{ChunkStream, ClusterBackend};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tonic::{Code, Request, Status, async_trait};
use xds_api::envoy::service::status::v3::ClientConfig;
use xds_api::issuance::Chain;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::admin_server::Admin;
use xds_api::maille::v1::create_token_request::Purpose;
use xds_api::maille::v1::*;

use super::*;
use crate::fleet::{ClientsBackend, NamespaceFilter, TrafficBackend};
use controller_core::consensus::Consensus;
use controller_core::consensus::testing::FakeConsensus;
use controller_core::identity::{
    Authority, AuthoritySettings, CaState, CertifyInput, Keyring, ServerTls,
};
use controller_core::security::peer_ca::{K8sRbac, Kek};
use controller_core::security::pki::{CertificateInfo, P256Key, Validity};
use controller_core::security::tls::Caller;
use controller_core::traffic::{TrafficAccess, Visibility};
use controller_core::util::supervise::Supervisor;
use controller_model::{Command, State};
use controller_xds::NodeFilter;
use futures_util::stream::BoxStream;
use xds_api::maille::v1::{TapRequest, TapResponse, TrafficRequest, TrafficResponse};

/// Backends that these tests do not exercise.
#[derive(Debug)]
struct StubBackend;

fn not_implemented<T>() -> Result<T, Status> {
    Err(Status::unimplemented("not in this test"))
}

#[async_trait]
impl ObjectBackend for StubBackend {
    async fn apply(
        &self,
        principal: &Principal,
        _request: ApplyRequest,
    ) -> Result<ApplyResponse, Status> {
        Ok(ApplyResponse {
            warnings: vec![principal.to_string()],
            ..ApplyResponse::default()
        })
    }
    async fn get(&self, _request: GetRequest) -> Result<GetResponse, Status> {
        not_implemented()
    }
    async fn delete(
        &self,
        _principal: &Principal,
        _request: DeleteRequest,
    ) -> Result<DeleteResponse, Status> {
        not_implemented()
    }
}

#[async_trait]
impl ClusterBackend for StubBackend {
    async fn status(&self) -> Result<(StatusResponse, Arc<State>), Status> {
        Ok((StatusResponse::default(), Arc::default()))
    }
    fn leadership_losses(&self) -> u32 {
        0
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }
    fn state_digest(&self) -> Option<StateDigest> {
        None
    }
    async fn members(&self) -> Result<MembersResponse, Status> {
        not_implemented()
    }
    async fn remove_member(
        &self,
        _: &Principal,
        _: RemoveMemberRequest,
    ) -> Result<RemoveMemberResponse, Status> {
        not_implemented()
    }
    async fn transfer_leadership(
        &self,
        _: &Principal,
        _: TransferLeadershipRequest,
    ) -> Result<TransferLeadershipResponse, Status> {
        not_implemented()
    }
    async fn finalize_upgrade(&self, _: &Principal) -> Result<FinalizeUpgradeResponse, Status> {
        not_implemented()
    }
    async fn save_snapshot(&self) -> Result<tonic::Response<ChunkStream>, Status> {
        not_implemented()
    }
}

#[async_trait]
impl ClientsBackend for StubBackend {
    async fn proxies(&self) -> Result<ProxiesResponse, Status> {
        not_implemented()
    }
    async fn limited_proxies(&self) -> ProxiesResponse {
        ProxiesResponse::default()
    }
    async fn may_reject_proxies(&self) -> bool {
        false
    }
    async fn await_live(
        &self,
        _: u64,
        _: Duration,
        visible: NodeFilter,
    ) -> Result<AwaitLiveResponse, Status> {
        let nodes = ["bank/db-1", "shop/web-1"];
        let unseen = nodes.iter().filter(|node| !visible(node)).count();
        Ok(AwaitLiveResponse {
            unseen: u32::try_from(unseen).unwrap(),
            ..Default::default()
        })
    }
    async fn trust_progress(&self, visible: NodeFilter) -> AwaitLiveResponse {
        self.await_live(0, Duration::ZERO, visible)
            .await
            .expect("the stub succeeds")
    }
    async fn preview(&self, _: Command, _: u64) -> Result<Preview, Status> {
        not_implemented()
    }
    async fn client_status(
        &self,
        _: NodeFilter,
        _: bool,
    ) -> Result<(Vec<ClientConfig>, u32), Status> {
        not_implemented()
    }
    async fn loads(&self, _: LoadsRequest, _: NamespaceFilter) -> Result<LoadsResponse, Status> {
        not_implemented()
    }
    fn memory(&self) -> Option<xds_api::maille::v1::MemoryStatus> {
        None
    }
    fn streams(&self) -> u32 {
        7
    }
    async fn resource_hashes(&self, _: &Arc<State>) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
}

#[async_trait]
impl TrafficBackend for StubBackend {
    async fn traffic(
        &self,
        _: TrafficRequest,
        _: TrafficAccess,
    ) -> Result<TrafficResponse, Status> {
        not_implemented()
    }
    fn tap(&self, _: TapRequest, _: Visibility) -> Result<BoxStream<'static, TapResponse>, Status> {
        not_implemented()
    }
}

#[tonic::async_trait]
impl crate::secrets::SecretsBackend for StubBackend {
    async fn rotate(
        &self,
        _: &str,
        _: RotateSecretsRequest,
    ) -> Result<RotateSecretsResponse, Status> {
        Ok(RotateSecretsResponse::default())
    }

    async fn problem(&self) -> Option<String> {
        None
    }
}

struct Fixture {
    consensus: Arc<FakeConsensus>,
    authority: Authority,
    service: AdminService,
    supervisor: Supervisor,
}

async fn fixture() -> Fixture {
    fixture_with(None).await
}

async fn fixture_with(reviewer: Option<Arc<dyn K8sRbac>>) -> Fixture {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let stage = supervisor.stage("admin");
    let settings = AuthoritySettings {
        controller: "c1".to_owned(),
        leaf_lifetime: Duration::from_secs(3600),
        renew_expired_for: Duration::from_secs(7200),
        root: None,
        external_ca: None,
        bundle_refresh: None,
        dns_names: Vec::new(),
        token_reviewer: None,
    };
    let keyring = Keyring::new(Kek::new([3; 32]));
    let dyn_consensus: Arc<dyn Consensus> = Arc::clone(&consensus) as _;
    let authority = Authority::start(&stage, settings, keyring, dyn_consensus, ServerTls::new());
    let mut ca_state = authority.state();
    let issuing = ca_state.wait_for(|ca_state| *ca_state == CaState::Issuing);
    tokio::time::timeout(Duration::from_secs(20), issuing)
        .await
        .unwrap()
        .unwrap();
    let backends = AdminBackends {
        objects: Arc::new(StubBackend),
        cluster: Arc::new(StubBackend),
        clients: Arc::new(StubBackend),
        traffic: Arc::new(StubBackend),
        authority: authority.clone(),
        tls: ServerTls::new(),
        secrets: Arc::new(StubBackend),
        excluded: controller_k8s::ExcludedNamespaces::default(),
    };
    let authenticator = Authenticator::new("mesh.local", consensus.state(), reviewer);
    let service = AdminService::new(&stage, authenticator, backends);
    Fixture {
        consensus,
        authority,
        service,
        supervisor,
    }
}

fn from<T>(message: T, caller: Caller) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller);
    request
}

fn as_root<T>(message: T) -> Request<T> {
    from(message, Caller::local(0))
}

fn admin_caller(uri: &str) -> Caller {
    cert_caller(uri, "maille:admin", "")
}

fn cert_caller(uri: &str, organization: &str, unit: &str) -> Caller {
    let info = CertificateInfo {
        organization: organization.to_owned(),
        unit: unit.to_owned(),
        uris: vec![uri.to_owned()],
        serial: "1".to_owned(),
        validity: Validity {
            not_before: 0,
            not_after: i64::MAX,
        },
        ..CertificateInfo::default()
    };
    Caller {
        remote: None,
        leaf: Some(Arc::new(info)),
        local_user: None,
    }
}

#[tokio::test]
async fn only_mesh_admins_and_root_are_accepted_and_recorded_as_authors() {
    let fixture = fixture().await;
    let check = |caller: Caller, expected: Result<&'static str, Code>| {
        let service = fixture.service.clone();
        async move {
            let response = service.apply(from(ApplyRequest::default(), caller)).await;
            let actual = response
                .map(|response| response.into_inner().warnings[0].clone())
                .map_err(|error| error.code());
            assert_eq!(expected.map(str::to_owned), actual);
        }
    };
    check(
        admin_caller("spiffe://mesh.local/admin/ada"),
        Ok("spiffe://mesh.local/admin/ada"),
    )
    .await;
    check(Caller::local(0), Ok("local user 0")).await;
    for other in [
        "spiffe://other/admin/ada",
        "spiffe://mesh.local/ns/a/sa/b",
        "maille-peer://c/n/d",
    ] {
        check(admin_caller(other), Err(Code::PermissionDenied)).await;
    }
    let anonymous = Caller {
        remote: None,
        leaf: None,
        local_user: None,
    };
    check(anonymous, Err(Code::PermissionDenied)).await;
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn token_is_created_used_listed_and_revoked() {
    let fixture = fixture().await;
    let request = CreateTokenRequest {
        purpose: Purpose::Workload.into(),
        namespace: "shop".to_owned(),
        service_account: "web".to_owned(),
        ..CreateTokenRequest::default()
    };
    let created = fixture
        .service
        .create_token(as_root(request.clone()))
        .await
        .unwrap()
        .into_inner();
    let token: JoinToken = created.token.parse().unwrap();
    assert_eq!(
        ("spiffe://mesh.local/ns/shop/sa/web", &created.id),
        (token.spiffe_id.as_str(), &token.id)
    );

    let key = P256Key::generate().unwrap();
    let csr = rcgen::CertificateParams::default()
        .serialize_request(&key)
        .unwrap()
        .der()
        .to_vec();
    let input = CertifyInput {
        csr: &csr,
        token: &created.token,
        account_token: "",
        leaf: None,
        expired: None,
        workload: "shop/web-1",
        jwt: "",
        source: None,
    };
    fixture.authority.certify(input).await.unwrap();
    let listed = fixture
        .service
        .list_tokens(as_root(ListTokensRequest {}))
        .await
        .unwrap()
        .into_inner()
        .tokens;
    assert!(
        listed[0].used_at > 0 && listed[0].author == "local user 0",
        "{listed:?}"
    );

    let second = fixture
        .service
        .create_token(as_root(request))
        .await
        .unwrap()
        .into_inner();
    let revoke_request = RevokeTokenRequest {
        id: second.id.clone(),
        client: "cli".to_owned(),
        sequence: 1,
    };
    for _ in 0..2 {
        let revoked = fixture
            .service
            .revoke_token(as_root(revoke_request.clone()))
            .await;
        revoked.expect("a retried revocation succeeds");
    }
    let error = fixture
        .authority
        .certify(CertifyInput {
            token: &second.token,
            ..input
        })
        .await
        .unwrap_err();
    assert!(error.to_string().contains("it was revoked"), "{error}");
    let second_revoke = RevokeTokenRequest {
        sequence: 2,
        ..revoke_request
    };
    assert_eq!(
        Code::NotFound,
        fixture
            .service
            .revoke_token(as_root(second_revoke))
            .await
            .unwrap_err()
            .code()
    );
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn issuance_log_verifies_against_the_reported_head() {
    let fixture = fixture().await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while fixture.consensus.current().issuance().count() == 0 {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the controller's own certificate was not recorded"
        );
        tokio::task::yield_now().await;
    }
    let authority = fixture
        .service
        .authority(as_root(AuthorityRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert!(
        !authority.sealed && authority.roots.len() == 1 && authority.issuers.len() == 1,
        "{authority:?}"
    );
    let records = fixture
        .service
        .issuance_log(as_root(IssuanceLogRequest::default()))
        .await
        .unwrap()
        .into_inner();
    let records: Vec<_> = records.map(Result::unwrap).collect().await;
    let mut chain = Chain::new();
    records
        .iter()
        .for_each(|record| chain.check(record).unwrap());
    chain
        .finish(
            authority.issued,
            &hex::decode(&authority.chain_head).unwrap(),
        )
        .unwrap();
    assert_eq!(Some((1, authority.issued)), chain.range());

    let status = fixture
        .service
        .status(as_root(StatusRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert!(
        !status.sealed && status.streams == 7 && status.objects.contains_key("Service"),
        "{status:?}"
    );
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn role_and_namespaces_limit_the_allowed_rpcs() {
    let fixture = fixture().await;
    let ada = "spiffe://mesh.local/admin/ada";
    let service = &fixture.service;
    let caller =
        |role: &str, namespaces: &str| cert_caller(ada, &format!("maille:{role}"), namespaces);
    let get = async |role: &str, namespaces: &str, namespace: &str| {
        let request = GetRequest {
            kind: "services".to_owned(),
            namespace: namespace.to_owned(),
            all_namespaces: namespace.is_empty(),
            ..Default::default()
        };
        let response = service.get(from(request, caller(role, namespaces))).await;
        response
            .map(drop)
            .map_err(|error| error.message().to_owned())
    };
    let apply = async |role: &str| {
        let request = from(ApplyRequest::default(), caller(role, ""));
        let response = service.apply(request).await;
        response
            .map(drop)
            .map_err(|error| error.message().to_owned())
    };
    let save = async |role: &str| {
        let request = from(SaveSnapshotRequest::default(), caller(role, ""));
        let response = service.save_snapshot(request).await;
        response
            .map(drop)
            .map_err(|error| error.message().to_owned())
    };
    let assert_error = |response: Result<(), String>, expected: &str| {
        let text = response.expect_err(expected);
        assert!(text.contains(expected), "{text}");
    };
    // An authorized call reaches the stub backend.
    const AUTHORIZED: &str = "not in this test";
    assert_error(get("viewer", "", "").await, AUTHORIZED);
    assert_error(get("viewer", "shop,bench", "bench").await, AUTHORIZED);
    assert_error(
        get("viewer", "shop,bench", "other").await,
        "has access to shop, bench, not to namespace other",
    );
    assert_error(get("viewer", "shop", "").await, "not to all namespaces");
    assert_error(
        apply("viewer").await,
        "has the role viewer; this operation requires editor",
    );
    assert_eq!(apply("editor").await, Ok(()));
    assert_error(save("editor").await, "this operation requires admin");
    assert_error(save("admin").await, AUTHORIZED);
    assert_error(get("owner", "", "").await, "has no role");
    assert_error(get("admin", "shop", "shop").await, "has no role");

    let unseen = async |namespaces: &str| {
        let request = from(AwaitLiveRequest::default(), caller("viewer", namespaces));
        let response = service.await_live(request).await.unwrap();
        response.into_inner().unseen
    };
    for (namespaces, expected) in [("", 0), ("shop", 1), ("shop,bank", 0), ("bench", 2)] {
        assert_eq!(unseen(namespaces).await, expected, "{namespaces}");
    }
}
