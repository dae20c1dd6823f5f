//! Revoking by everything that an operator may have at hand, and what is said of what that does not reach.

use super::*;

async fn certify(site: &Site, token: &str, leaf: Option<&Facts>) -> Result<Facts, String> {
    let key = P256Key::generate().unwrap();
    let csr = rcgen::CertificateParams::default();
    let csr = csr.serialize_request(&key).unwrap();
    let asking = Asking {
        request: csr.der(),
        token,
        account_token: "",
        leaf,
        lapsed: None,
        workload: "shop/web-1",
    };
    let certified = site.authority.certify(asking).await;
    let certified = certified.map_err(|refusal| refusal.to_string())?;
    Ok(crate::pki::parse(&certified.chain[0]).unwrap())
}

async fn join(site: &Site) -> Result<Facts, String> {
    let request = CreateTokenRequest {
        purpose: Purpose::Workload.into(),
        namespace: "shop".to_owned(),
        service_account: "web".to_owned(),
        ..CreateTokenRequest::default()
    };
    let token = site.service.create_token(root(request)).await.unwrap();
    certify(site, &token.into_inner().token, None).await
}

async fn revoke(site: &Site, subject: &str) -> Result<RevokeResponse, Status> {
    let request = RevokeRequest {
        subject: subject.to_owned(),
        reason: "stolen".to_owned(),
        ..RevokeRequest::default()
    };
    let answer = site.service.revoke(root(request)).await;
    answer.map(tonic::Response::into_inner)
}

async fn unrevoke(site: &Site, subject: &str) {
    let request = UnrevokeRequest {
        subject: subject.to_owned(),
        ..UnrevokeRequest::default()
    };
    site.service.unrevoke(root(request)).await.unwrap();
}

#[tokio::test]
async fn a_certificate_is_revoked_by_any_of_its_names_and_what_came_of_it_is_named() {
    let site = site().await;
    let first = join(&site).await.unwrap();
    let second = certify(&site, "", Some(&first)).await.unwrap();
    let digest = hex::encode(first.sha256);
    let pairs: Vec<String> = first
        .sha256
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect();
    for name in [&digest, &pairs.join(":"), &first.serial] {
        let revoked = revoke(&site, name).await.unwrap();
        let [warning] = &revoked.warnings[..] else {
            panic!("{:?}", revoked.warnings)
        };
        assert!(warning.contains(&second.serial), "{warning}");
        let entry = revoked.revocation.unwrap();
        assert_eq!((&entry.subject, &*entry.author), (&digest, "local user 0"));
        // For as long as it could still renew.
        assert!(entry.ends_at > first.term.not_after + 7200);
        let refused = certify(&site, "", Some(&first)).await.unwrap_err();
        assert!(refused.contains("was revoked: stolen"), "{refused}");
        unrevoke(&site, name).await;
    }
    certify(&site, "", Some(&first)).await.unwrap();

    revoke(&site, first.spiffe_id().unwrap()).await.unwrap();
    for refused in [certify(&site, "", Some(&second)).await, join(&site).await] {
        assert!(refused.unwrap_err().contains("was revoked: stolen"));
    }
    let listed = site.service.revocations(root(RevocationsRequest {})).await;
    assert_eq!(listed.unwrap().into_inner().revocations.len(), 1);
    site.supervisor.stop().await;
}

#[tokio::test]
async fn what_cannot_be_revoked_is_refused_with_the_remedy() {
    let site = site().await;
    let controller = crate::identity::controller_identity("mesh.local");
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
        let refused = revoke(&site, subject).await.unwrap_err();
        assert_eq!(refused.code(), code, "{subject}: {refused}");
        assert!(refused.message().contains(text), "{subject}: {refused}");
    }
    let editor = granted("spiffe://mesh.local/admin/ada", "maille:editor", "");
    let request = from(RevokeRequest::default(), editor);
    let refused = site.service.revoke(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_number_that_no_certificate_has_takes_back_no_identitys_revocation() {
    let site = site().await;
    let identity = "spiffe://mesh.local/ns/shop/sa/web";
    revoke(&site, identity).await.unwrap();
    let request = UnrevokeRequest {
        subject: "00".to_owned(),
        ..UnrevokeRequest::default()
    };
    let refused = site.service.unrevoke(root(request)).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    let listed = site.service.revocations(root(RevocationsRequest {})).await;
    assert_eq!(listed.unwrap().into_inner().revocations.len(), 1);
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_revoked_administrator_is_refused_until_there_is_another_certificate() {
    let site = site().await;
    let call = async |caller: Caller| {
        let answer = site.service.apply(from(ApplyRequest::default(), caller));
        let answer = answer.await.map(drop);
        answer.map_err(|refused| (refused.code(), refused.message().to_owned()))
    };
    let [ada, bob] = ["ada", "bob"].map(|name| format!("spiffe://mesh.local/admin/{name}"));
    assert_eq!(call(holder(&ada)).await, Ok(()));
    let revoked = revoke(&site, &ada).await.unwrap();
    assert_eq!(revoked.warnings, Vec::<String>::new());
    let (code, text) = call(holder(&ada)).await.unwrap_err();
    assert_eq!(code, Code::PermissionDenied);
    assert!(text.contains("stolen"), "{text}");
    assert_eq!(call(holder(&bob)).await, Ok(()));

    let old = holder(&ada);
    let mut facts = Facts::clone(old.leaf.as_ref().unwrap());
    facts.term.not_before = revoked.revocation.unwrap().revoked_at;
    let new = Caller {
        leaf: Some(Arc::new(facts)),
        ..old.clone()
    };
    assert_eq!(call(new).await, Ok(()));
    unrevoke(&site, &ada).await;
    assert_eq!(call(old).await, Ok(()));
    site.supervisor.stop().await;
}

#[tokio::test]
async fn join_tokens_that_a_revoked_administrator_has_made_are_named() {
    let site = site().await;
    let ada = "spiffe://mesh.local/admin/ada";
    let request = CreateTokenRequest {
        purpose: Purpose::Workload.into(),
        namespace: "shop".to_owned(),
        service_account: "web".to_owned(),
        ..CreateTokenRequest::default()
    };
    let made = site.service.create_token(from(request, holder(ada))).await;
    let made = made.unwrap().into_inner();
    let revoked = revoke(&site, ada).await.unwrap();
    assert_eq!(revoked.warnings.len(), 1, "{:?}", revoked.warnings);
    assert!(revoked.warnings[0].contains(&made.id));

    certify(&site, &made.token, None).await.unwrap();
    let again = revoke(&site, ada).await.unwrap();
    assert_eq!(again.warnings, Vec::<String>::new());
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_mistyped_identity_is_revoked_with_a_warning_that_suggests_the_nearest() {
    let site = site().await;
    join(&site).await.unwrap();
    let warnings = async |path: &str| {
        let request = RevokeRequest {
            subject: format!("spiffe://mesh.local/{path}"),
            reason: "stolen".to_owned(),
            ..RevokeRequest::default()
        };
        let request = from(request, holder("spiffe://mesh.local/admin/grace"));
        let response = site.service.revoke(request).await.unwrap();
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
    site.supervisor.stop().await;
}
