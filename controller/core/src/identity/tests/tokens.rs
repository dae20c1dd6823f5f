//! Tests of join tokens: rejection messages, and retries after a lost response.

use super::*;
use crate::identity::tokens::certificate_for;
use controller_model::Revocation;

#[tokio::test]
async fn invalid_tokens_are_rejected_with_a_remedy() {
    let ca = TestCa::ready().await;
    let assert_rejected = |token: JoinToken, fragment: &'static str| {
        let ca = &ca;
        async move {
            let text = ca.certify(&token).await.unwrap_err().to_string();
            assert!(text.contains(fragment), "`{fragment}` is not in `{text}`");
        }
    };
    let used = ca.token(|_| {});
    ca.certify(&used).await.unwrap();
    assert_rejected(used, "was already used").await;

    let valid = ca.token(|_| {});
    assert_rejected(
        JoinToken {
            secret: vec![1; 32],
            ..valid.clone()
        },
        "unknown join token",
    )
    .await;
    assert_rejected(
        JoinToken {
            id: "000000000000".to_owned(),
            ..valid.clone()
        },
        "unknown join token",
    )
    .await;
    assert_rejected(
        JoinToken {
            roots_sha256: vec![[9; 32]],
            ..valid.clone()
        },
        "root hash mismatch",
    )
    .await;
    let controllers = ca.token(|spec| spec.purpose = TokenPurpose::Controller);
    assert_rejected(controllers, "is for a controller, not for a workload").await;
    // The identity in the token's text is informational. The cluster's record decides what it
    // grants.
    let tampered = JoinToken {
        spiffe_id: "spiffe://mesh.local/ns/shop/sa/admin".to_owned(),
        ..valid
    };
    assert_eq!(
        "spiffe://mesh.local/ns/shop/sa/web",
        ca.certify(&tampered).await.unwrap().spiffe_id
    );
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn same_token_and_key_can_retry_until_the_token_expires() {
    let ca = TestCa::ready().await;
    let (token, key) = (ca.token(|_| {}), P256Key::generate().unwrap());
    // The second request is checked before the first one's record is committed.
    let (first, second) = tokio::join!(ca.certify_key(&token, &key), ca.certify_key(&token, &key));
    let third = ca.certify_key(&token, &key).await.unwrap();
    for issued in [&first.unwrap(), &second.unwrap(), &third] {
        let info = pki::parse(&issued.chain[0]).unwrap();
        assert_eq!(Some("spiffe://mesh.local/ns/shop/sa/web"), info.spiffe_id());
        assert_eq!(pki::fingerprint(key.spki()), info.key_sha256);
    }
    let assert_rejected = |result: Result<IssuedCertificate, IssueError>, fragment: &str| {
        let text = result.unwrap_err().to_string();
        assert!(text.contains(fragment), "`{fragment}` is not in `{text}`");
    };
    assert_rejected(ca.certify(&token).await, "was already used");

    let (state, digest) = (ca.cluster.current(), pki::fingerprint(key.spki()));
    let is_valid_at = |now| certificate_for(&state, &token, &digest, now).is_some();
    assert!(is_valid_at(now()));
    assert!(!is_valid_at(now() + 3600), "the token has expired by then");

    ca.write(Command::Revoke(Revocation {
        subject: hex::encode(pki::fingerprint(&third.chain[0])),
        spiffe_id: third.spiffe_id.clone(),
        reason: "stolen".to_owned(),
        expires_at: third.not_after,
        ..Revocation::default()
    }));
    assert_rejected(ca.certify_key(&token, &key).await, "was revoked: stolen");
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn expired_token_error_reports_the_time_since_expiry() {
    let ca = TestCa::ready().await;
    let created_at = now();
    let token = ca.token(|spec| spec.lifetime_seconds = 60);
    let (state, purpose) = (ca.cluster.current(), TokenPurpose::Workload);
    let expires_at = state.lookup_token(&token, purpose).unwrap().expires_at;
    assert!((created_at + 60..=now() + 60).contains(&expires_at));
    let text = super::super::tokens::validate(&state, &token, purpose, expires_at + 40)
        .unwrap_err()
        .to_string();
    assert!(text.contains("expired 40 s ago"), "{text}");
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn invalid_token_requests_are_rejected_at_creation() {
    let ca = TestCa::ready().await;
    let state = ca.cluster.current();
    let check = |namespace: &str, account: &str, lifetime: u32, fragment: &str| {
        let spec = TokenSpec {
            purpose: TokenPurpose::Workload,
            namespace: namespace.to_owned(),
            service_account: account.to_owned(),
            lifetime_seconds: lifetime,
            terms: None,
        };
        let text = new_token(&state, &spec).unwrap_err().to_string();
        assert!(text.contains(fragment), "`{fragment}` is not in `{text}`");
    };
    check(
        "maille-system",
        "maille-controller",
        0,
        "reserved for the controllers",
    );
    check("shop", "web", 31 * 86_400, "the maximum is 30 days");
    check("shop/other", "web", 0, "shop/other");
    ca.supervisor.stop().await;
}
