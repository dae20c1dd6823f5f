//! Revocation by SHA-256, serial number and identity, and its warnings.

use futures_util::future::BoxFuture;

use super::*;
use crate::admin::objects::{MeshObjects, StateReader};
use controller_core::consensus::ConsensusError;
use controller_raft::StateRead;

async fn certify(
    fixture: &Fixture,
    token: &str,
    leaf: Option<&CertificateInfo>,
) -> Result<CertificateInfo, String> {
    let key = P256Key::generate().unwrap();
    let csr = rcgen::CertificateParams::default();
    let csr = csr.serialize_request(&key).unwrap();
    let input = CertifyInput {
        csr: csr.der(),
        token,
        account_token: "",
        leaf,
        expired: None,
        workload: "shop/web-1",
        jwt: "",
        source: None,
    };
    let certified = fixture.authority.certify(input).await;
    let certified = certified.map_err(|error| error.to_string())?;
    Ok(controller_core::security::pki::parse(&certified.chain[0]).unwrap())
}

async fn join(fixture: &Fixture) -> Result<CertificateInfo, String> {
    let request = CreateTokenRequest {
        purpose: Purpose::Workload.into(),
        namespace: "shop".to_owned(),
        service_account: "web".to_owned(),
        ..CreateTokenRequest::default()
    };
    let token = fixture
        .service
        .create_token(as_root(request))
        .await
        .unwrap();
    certify(fixture, &token.into_inner().token, None).await
}

async fn revoke(fixture: &Fixture, subject: &str) -> Result<RevokeResponse, Status> {
    let request = RevokeRequest {
        subject: subject.to_owned(),
        reason: "stolen".to_owned(),
        ..RevokeRequest::default()
    };
    let response = fixture.service.revoke(as_root(request)).await;
    response.map(tonic::Response::into_inner)
}

async fn unrevoke(fixture: &Fixture, subject: &str) {
    let request = UnrevokeRequest {
        subject: subject.to_owned(),
        ..UnrevokeRequest::default()
    };
    fixture.service.unrevoke(as_root(request)).await.unwrap();
}

#[tokio::test]
async fn certificate_is_revoked_by_any_identifier_and_successors_are_listed() {
    let fixture = fixture().await;
    let first = join(&fixture).await.unwrap();
    let second = certify(&fixture, "", Some(&first)).await.unwrap();
    let digest = hex::encode(first.sha256);
    let pairs: Vec<String> = first
        .sha256
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect();
    for name in [&digest, &pairs.join(":"), &first.serial] {
        let revoked = revoke(&fixture, name).await.unwrap();
        let [warning] = &revoked.warnings[..] else {
            panic!("{:?}", revoked.warnings)
        };
        assert!(warning.contains(&second.serial), "{warning}");
        let entry = revoked.revocation.unwrap();
        assert_eq!((&entry.subject, &*entry.author), (&digest, "local user 0"));
        // The revocation lasts as long as the certificate could be renewed.
        assert!(entry.ends_at > first.validity.not_after + 7200);
        let error = certify(&fixture, "", Some(&first)).await.unwrap_err();
        assert!(error.contains("was revoked: stolen"), "{error}");
        unrevoke(&fixture, name).await;
    }
    certify(&fixture, "", Some(&first)).await.unwrap();

    revoke(&fixture, first.spiffe_id().unwrap()).await.unwrap();
    for error in [
        certify(&fixture, "", Some(&second)).await,
        join(&fixture).await,
    ] {
        assert!(error.unwrap_err().contains("was revoked: stolen"));
    }
    let listed = fixture
        .service
        .revocations(as_root(RevocationsRequest {}))
        .await;
    assert_eq!(listed.unwrap().into_inner().revocations.len(), 1);
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn invalid_revocation_is_rejected_with_advice() {
    let fixture = fixture().await;
    let controller = controller_core::identity::controller_identity("mesh.local");
    for (subject, code, text) in [
        ("web", Code::InvalidArgument, "maille ca log"),
        ("spiffe://mesh.local/x", Code::InvalidArgument, "spiffe://"),
        (
            "spiffe://other/ns/a/sa/b",
            Code::InvalidArgument,
            "of this mesh",
        ),
        (&controller, Code::InvalidArgument, "maille members remove"),
        (&"ab".repeat(32), Code::NotFound, "maille ca log"),
        ("ab", Code::NotFound, "maille ca log"),
    ] {
        let error = revoke(&fixture, subject).await.unwrap_err();
        assert_eq!(error.code(), code, "{subject}: {error}");
        assert!(error.message().contains(text), "{subject}: {error}");
    }
    let editor = cert_caller("spiffe://mesh.local/admin/ada", "maille:editor", "");
    let request = from(RevokeRequest::default(), editor);
    let error = fixture.service.revoke(request).await.unwrap_err();
    assert_eq!(error.code(), Code::PermissionDenied);
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn serial_zero_does_not_unrevoke_an_identity() {
    let fixture = fixture().await;
    let identity = "spiffe://mesh.local/ns/shop/sa/web";
    revoke(&fixture, identity).await.unwrap();
    let request = UnrevokeRequest {
        subject: "00".to_owned(),
        ..UnrevokeRequest::default()
    };
    let error = fixture
        .service
        .unrevoke(as_root(request))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument, "{error}");
    let listed = fixture
        .service
        .revocations(as_root(RevocationsRequest {}))
        .await;
    assert_eq!(listed.unwrap().into_inner().revocations.len(), 1);
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn revoked_admin_is_denied_until_a_new_certificate_is_issued() {
    let fixture = fixture().await;
    let call = async |caller: Caller| {
        let response = fixture.service.apply(from(ApplyRequest::default(), caller));
        let response = response.await.map(drop);
        response.map_err(|error| (error.code(), error.message().to_owned()))
    };
    let [ada, bob] = ["ada", "bob"].map(|name| format!("spiffe://mesh.local/admin/{name}"));
    assert_eq!(call(admin_caller(&ada)).await, Ok(()));
    let revoked = revoke(&fixture, &ada).await.unwrap();
    assert_eq!(revoked.warnings, Vec::<String>::new());
    let (code, text) = call(admin_caller(&ada)).await.unwrap_err();
    assert_eq!(code, Code::PermissionDenied);
    assert!(text.contains("stolen"), "{text}");
    assert_eq!(call(admin_caller(&bob)).await, Ok(()));

    let old = admin_caller(&ada);
    let mut info = CertificateInfo::clone(old.leaf.as_ref().unwrap());
    info.validity.not_before = revoked.revocation.unwrap().revoked_at;
    let new = Caller {
        leaf: Some(Arc::new(info)),
        ..old.clone()
    };
    assert_eq!(call(new).await, Ok(()));
    unrevoke(&fixture, &ada).await;
    assert_eq!(call(old).await, Ok(()));
    fixture.supervisor.stop().await;
}

#[derive(Debug)]
struct NoReads;

impl StateReader for NoReads {
    fn read(&self, _: Consistency) -> BoxFuture<'static, Result<StateRead, ConsensusError>> {
        unreachable!("an apply reads through `Consensus`")
    }
}

#[tokio::test]
async fn write_that_outlives_its_term_is_authenticated_again() {
    let fixture = fixture().await;
    let objects = MeshObjects::new(fixture.consensus.clone(), Arc::new(NoReads), "c1");
    let authenticator = Authenticator::new("mesh.local", fixture.consensus.state(), None);
    let ended_term = fixture.consensus.leader_term().unwrap() - 1;
    let [ada, bob] = ["ada", "bob"].map(|name| {
        let caller = admin_caller(&format!("spiffe://mesh.local/admin/{name}"));
        let principal = authenticator.authenticate_in_term(&from((), caller), ended_term);
        principal.unwrap()
    });
    revoke(&fixture, ada.as_str()).await.unwrap();
    let request = ApplyRequest {
        documents: vec![Document {
            file: "a.yaml".to_owned(),
            text:
                "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: a}, spec: {}}"
                    .to_owned(),
        }],
        ..ApplyRequest::default()
    };
    let workloads = || fixture.consensus.current().mesh().workloads().len();
    let error = objects.apply(&ada, request.clone()).await.unwrap_err();
    assert_eq!((error.code(), workloads()), (Code::PermissionDenied, 0));
    objects.apply(&bob, request).await.unwrap();
    assert_eq!(workloads(), 1);
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn revoking_an_admin_lists_their_unused_join_tokens() {
    let fixture = fixture().await;
    let ada = "spiffe://mesh.local/admin/ada";
    let request = CreateTokenRequest {
        purpose: Purpose::Workload.into(),
        namespace: "shop".to_owned(),
        service_account: "web".to_owned(),
        ..CreateTokenRequest::default()
    };
    let created = fixture
        .service
        .create_token(from(request, admin_caller(ada)))
        .await;
    let created = created.unwrap().into_inner();
    let revoked = revoke(&fixture, ada).await.unwrap();
    assert_eq!(revoked.warnings.len(), 1, "{:?}", revoked.warnings);
    assert!(revoked.warnings[0].contains(&created.id));

    certify(&fixture, &created.token, None).await.unwrap();
    let again = revoke(&fixture, ada).await.unwrap();
    assert_eq!(again.warnings, Vec::<String>::new());
    fixture.supervisor.stop().await;
}

#[tokio::test]
async fn a_mistyped_identity_is_revoked_with_a_warning_that_suggests_the_nearest() {
    let fixture = fixture().await;
    join(&fixture).await.unwrap();
    let warnings = async |path: &str| {
        let request = RevokeRequest {
            subject: format!("spiffe://mesh.local/{path}"),
            reason: "stolen".to_owned(),
            ..RevokeRequest::default()
        };
        let request = from(request, admin_caller("spiffe://mesh.local/admin/grace"));
        let response = fixture.service.revoke(request).await.unwrap();
        response.into_inner().warnings.join("\n")
    };
    let typo = warnings("ns/shop/sa/wbe").await;
    let expected = "no certificate was ever issued to spiffe://mesh.local/ns/shop/sa/wbe; \
                    did you mean spiffe://mesh.local/ns/shop/sa/web?";
    assert!(typo.contains(expected), "{typo}");
    let far = warnings("ns/payments/sa/ledger").await;
    assert!(
        far.contains("ever issued") && !far.contains("mean"),
        "{far}"
    );
    assert_eq!(warnings("ns/shop/sa/web").await, "");

    let admin = warnings("admin/grcae").await;
    let expected = "did you mean spiffe://mesh.local/admin/grace?";
    assert!(admin.contains(expected), "{admin}");
    assert_eq!(warnings("admin/edsger").await, "");
    fixture.supervisor.stop().await;
}
