//! People whom Kubernetes knows: its rules are asked at each call, and whoever lacks a right is told which.

use futures_util::future::BoxFuture;

use super::*;
use crate::admin::documents;
use crate::model::Proposal;
use crate::peer_ca::{Person, Question};

/// Rules that permit this much: verb, resource, namespace.
#[derive(Debug)]
struct Book(&'static [(&'static str, &'static str, &'static str)]);

impl Rules for Book {
    fn permit(&self, _: &Arc<Person>, asked: Question) -> BoxFuture<'static, Result<bool, String>> {
        let asked = (asked.verb, asked.resource, asked.namespace.as_str());
        let allowed = self.0.contains(&asked);
        Box::pin(async move { Ok(allowed) })
    }
}

/// An API server that is away.
#[derive(Debug)]
struct Away;

impl Rules for Away {
    fn permit(&self, _: &Arc<Person>, _: Question) -> BoxFuture<'static, Result<bool, String>> {
        Box::pin(async { Err("connection refused".to_owned()) })
    }
}

fn ann() -> Caller {
    let person = Person {
        name: "ann".to_owned(),
        ..Person::default()
    };
    let person = serde_json::to_string(&person).unwrap();
    granted("", "kubernetes", &person)
}

fn service_in(namespace: &str) -> Vec<Document> {
    let text = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: {namespace}}}, spec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}}}"
    );
    let file = "web.yaml".to_owned();
    vec![Document { file, text }]
}

#[tokio::test]
async fn whoever_has_no_right_is_refused_at_every_call_and_told_the_missing_one() {
    let site = site_with(Some(Arc::new(Book(&[])))).await;
    macro_rules! check {
        ($($call:ident($request:expr) $right:literal;)*) => {$(
            let answer = site.service.$call(from($request, ann())).await;
            let Err(refused) = answer else {
                panic!("{} is answered", stringify!($call));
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
        rotation(RotationRequest {}) "get authorities.maille.dev in all namespaces";
        proxies(ProxiesRequest {}) "get proxies.maille.dev in all namespaces";
        await_live(AwaitLiveRequest::default()) "get proxies.maille.dev in all namespaces";
        loads(LoadsRequest::default()) "get loads.maille.dev in all namespaces";
        save_snapshot(SaveSnapshotRequest {}) "create snapshots.maille.dev in all namespaces";
    }
    let over = MoveRolloutRequest {
        id: 7,
        ..Default::default()
    };
    let answer = site.service.move_rollout(from(over, ann())).await;
    assert_eq!(
        answer.err().map(|refused| refused.code()),
        Some(Code::NotFound)
    );
    site.supervisor.stop().await;
}

#[tokio::test]
async fn who_may_look_at_one_namespace_sees_that_one_and_writes_nothing() {
    const SHOP: Book = Book(&[
        ("get", "services", "shop"),
        ("get", "proxies", "shop"),
        ("create", "services", "bank"),
    ]);
    let site = site_with(Some(Arc::new(SHOP))).await;
    for namespace in ["shop", "bank"] {
        let plan = documents::puts(&service_in(namespace), "").unwrap();
        site.alone.apply(&Proposal {
            author: "test".to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: plan.command(),
        });
    }
    let live = site
        .service
        .await_live(from(AwaitLiveRequest::default(), ann()));
    assert_eq!(live.await.unwrap().into_inner().unseen, 1);

    let rules: Option<Arc<dyn Rules>> = Some(Arc::new(SHOP));
    let callers = Callers::new("mesh.local", site.alone.state(), rules);
    let author = callers.author(&from((), ann())).unwrap();
    let check = async |plan: documents::Plan, words: &str| {
        let refused = plan.check(&author).await.unwrap_err();
        assert!(refused.message().contains(words), "{refused}");
    };
    let put = |namespace: &str| documents::puts(&service_in(namespace), "").unwrap();
    check(put("shop"), "may not create services.maille.dev").await;
    check(put("bank"), "may not update services.maille.dev").await;
    let gone = DeleteRequest {
        documents: service_in("shop"),
        ..Default::default()
    };
    let gone = documents::deletes(&gone).unwrap();
    check(gone, "may not delete services.maille.dev").await;
    site.supervisor.stop().await;
}

#[tokio::test]
async fn without_an_api_server_people_may_nothing_and_administrators_everything() {
    let site = site_with(Some(Arc::new(Away))).await;
    let answer = site.service.status(from(StatusRequest {}, ann())).await;
    let refused = answer.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("maille-admin"), "{refused}");
    let admin = holder("spiffe://mesh.local/admin/ada");
    let answer = site.service.status(from(StatusRequest {}, admin)).await;
    answer.unwrap();
    site.supervisor.stop().await;
}
