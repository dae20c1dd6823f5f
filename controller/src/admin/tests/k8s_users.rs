//! Kubernetes users: RBAC is checked on every RPC, and a denial names the missing permission.

use futures_util::future::BoxFuture;

use super::*;
use crate::admin::objects::documents;
use controller_core::security::peer_ca::{AccessRequest, K8sUser};
use controller_model::Proposal;

/// Fake RBAC that allows the listed verb, resource and namespace triples.
#[derive(Debug)]
struct AllowList(&'static [(&'static str, &'static str, &'static str)]);

impl K8sRbac for AllowList {
    fn is_allowed(
        &self,
        _: &Arc<K8sUser>,
        review: AccessRequest,
    ) -> BoxFuture<'static, Result<bool, String>> {
        let review = (review.verb, review.resource, review.namespace.as_str());
        let allowed = self.0.contains(&review);
        Box::pin(async move { Ok(allowed) })
    }
}

#[derive(Debug)]
struct UnreachableApiServer;

impl K8sRbac for UnreachableApiServer {
    fn is_allowed(
        &self,
        _: &Arc<K8sUser>,
        _: AccessRequest,
    ) -> BoxFuture<'static, Result<bool, String>> {
        Box::pin(async { Err("connection refused".to_owned()) })
    }
}

fn ann() -> Caller {
    let user = K8sUser {
        name: "ann".to_owned(),
        ..K8sUser::default()
    };
    let user = serde_json::to_string(&user).unwrap();
    cert_caller("", "kubernetes", &user)
}

fn service_in(namespace: &str) -> Vec<Document> {
    let text = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: {namespace}}}, spec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}}}"
    );
    let file = "web.yaml".to_owned();
    vec![Document { file, text }]
}

#[tokio::test]
async fn every_rpc_denies_a_user_without_permissions_and_names_the_missing_one() {
    let site = fixture_with(Some(Arc::new(AllowList(&[])))).await;
    macro_rules! check {
        ($($call:ident($request:expr) $right:literal;)*) => {$(
            let answer = site.service.$call(from($request, ann())).await;
            let Err(refused) = answer else {
                panic!("{} was not denied", stringify!($call));
            };
            assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
            let expected = concat!("Kubernetes user ann may not ", $right, ";");
            assert!(refused.message().contains(expected), "{refused}");
        )*};
    }
    let services = || GetRequest {
        kind: "svc".to_owned(),
        namespace: "shop".to_owned(),
        ..Default::default()
    };
    let token = || CreateTokenRequest {
        purpose: Purpose::Workload.into(),
        namespace: "shop".to_owned(),
        ..Default::default()
    };
    let stage = || StageRequest {
        documents: service_in("shop"),
        share: 10,
        ..Default::default()
    };
    let preview = || PreviewRequest {
        documents: service_in("shop"),
        ..Default::default()
    };
    let validate = || xds_api::maille::v1::ValidateRequest {
        documents: service_in("shop"),
        ..Default::default()
    };
    check! {
        validate(validate()) "get services.maille.dev in the namespace shop";
        get(services()) "get services.maille.dev in the namespace shop";
        preview(preview()) "create services.maille.dev in the namespace shop";
        stage(stage()) "create services.maille.dev in the namespace shop";
        status(StatusRequest {}) "get controllers.maille.dev in all namespaces";
        health(HealthRequest::default()) "get controllers.maille.dev in all namespaces";
        unhealthy_services(UnhealthyServicesRequest::default()) "get services.maille.dev in all namespaces";
        strict_ports(StrictPortsRequest::default()) "get services.maille.dev in all namespaces";
        protections(ProtectionsRequest::default()) "get authorizationpolicies.maille.dev in all namespaces";
        members(MembersRequest {}) "get controllers.maille.dev in all namespaces";
        remove_member(RemoveMemberRequest::default()) "delete controllers.maille.dev in all namespaces";
        transfer_leadership(TransferLeadershipRequest::default()) "update controllers.maille.dev in all namespaces";
        create_token(token()) "create tokens.maille.dev in the namespace shop";
        create_token(CreateTokenRequest::default()) "create controllers.maille.dev in all namespaces";
        list_tokens(ListTokensRequest {}) "get tokens.maille.dev in all namespaces";
        revoke_token(RevokeTokenRequest::default()) "delete tokens.maille.dev in all namespaces";
        authority(AuthorityRequest {}) "get authorities.maille.dev in all namespaces";
        issuance_log(IssuanceLogRequest::default()) "get certificates.maille.dev in all namespaces";
        revoke(RevokeRequest::default()) "create revocations.maille.dev in all namespaces";
        unrevoke(UnrevokeRequest::default()) "delete revocations.maille.dev in all namespaces";
        revocations(RevocationsRequest {}) "get revocations.maille.dev in all namespaces";
        rotate(RotateRequest::default()) "update authorities.maille.dev in all namespaces";
        rotate_secrets(RotateSecretsRequest::default()) "update authorities.maille.dev in all namespaces";
        rotation(RotationRequest {}) "get authorities.maille.dev in all namespaces";
        proxies(ProxiesRequest::default()) "get proxies.maille.dev in all namespaces";
        await_live(AwaitLiveRequest::default()) "get proxies.maille.dev in all namespaces";
        loads(LoadsRequest::default()) "get loads.maille.dev in all namespaces";
        save_snapshot(SaveSnapshotRequest {}) "create snapshots.maille.dev in all namespaces";
        record_backup(xds_api::maille::v1::RecordBackupRequest::default()) "create snapshots.maille.dev in all namespaces";
    }
    let unknown_rollout = MoveRolloutRequest {
        id: 7,
        ..Default::default()
    };
    let answer = site
        .service
        .move_rollout(from(unknown_rollout, ann()))
        .await;
    assert_eq!(
        answer.err().map(|refused| refused.code()),
        Some(Code::NotFound)
    );
    site.supervisor.stop().await;
}

#[tokio::test]
async fn viewer_of_one_namespace_sees_only_that_one_and_cannot_write() {
    const SHOP: AllowList = AllowList(&[
        ("get", "services", "shop"),
        ("get", "proxies", "shop"),
        ("create", "services", "bank"),
    ]);
    let fixture = fixture_with(Some(Arc::new(SHOP))).await;
    for namespace in ["shop", "bank"] {
        let plan = documents::plan_puts(&service_in(namespace), "").unwrap();
        fixture.consensus.apply(&Proposal {
            author: "test".to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: plan.command(),
        });
    }
    let live = fixture
        .service
        .await_live(from(AwaitLiveRequest::default(), ann()));
    assert_eq!(live.await.unwrap().into_inner().unseen, 1);

    let reviewer: Option<Arc<dyn K8sRbac>> = Some(Arc::new(SHOP));
    let authenticator = Authenticator::new("mesh.local", fixture.consensus.state(), reviewer);
    let principal = authenticator.authenticate(&from((), ann())).unwrap();
    let check = async |plan: documents::WritePlan, expected: &str| {
        let error = plan.authorize(&principal).await.unwrap_err();
        assert!(error.message().contains(expected), "{error}");
    };
    let put = |namespace: &str| documents::plan_puts(&service_in(namespace), "").unwrap();
    check(put("shop"), "may not create services.maille.dev").await;
    check(put("bank"), "may not update services.maille.dev").await;
    let delete = DeleteRequest {
        documents: service_in("shop"),
        ..Default::default()
    };
    let delete = documents::plan_deletes(&delete).unwrap();
    check(delete, "may not delete services.maille.dev").await;
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn without_the_api_server_users_are_denied_but_admins_are_not() {
    let fixture = fixture_with(Some(Arc::new(UnreachableApiServer))).await;
    let response = fixture.service.status(from(StatusRequest {}, ann())).await;
    let error = response.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    assert!(error.message().contains("maille-admin"), "{error}");
    let admin = admin_caller("spiffe://mesh.local/admin/ada");
    let response = fixture.service.status(from(StatusRequest {}, admin)).await;
    response.unwrap();
    fixture.supervisor.stop().await;
}
