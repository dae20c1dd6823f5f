//! Join tokens: those that are not good, each with its own words, and one whose answer was lost.

use super::*;
use crate::identity::tokens::certificate_for;
use crate::model::Revocation;

#[tokio::test]
async fn bad_tokens_are_refused_with_what_to_do() {
    let site = Site::issuing().await;
    let refused = |token: JoinToken, words: &'static str| {
        let site = &site;
        async move {
            let text = site.certify(&token).await.unwrap_err().to_string();
            assert!(text.contains(words), "`{words}` is not in `{text}`");
        }
    };
    let used = site.token(|_| {});
    site.certify(&used).await.unwrap();
    refused(used, "was already used").await;

    let good = site.token(|_| {});
    refused(
        JoinToken {
            secret: vec![1; 32],
            ..good.clone()
        },
        "unknown join token",
    )
    .await;
    refused(
        JoinToken {
            id: "000000000000".to_owned(),
            ..good.clone()
        },
        "unknown join token",
    )
    .await;
    refused(
        JoinToken {
            roots_sha256: vec![[9; 32]],
            ..good.clone()
        },
        "root hash mismatch",
    )
    .await;
    let controllers = site.token(|wanted| wanted.purpose = TokenPurpose::Controller);
    refused(controllers, "is for a controller, not for a workload").await;
    // What the token claims to grant is for people; what it grants is what the cluster recorded.
    let boastful = JoinToken {
        spiffe_id: "spiffe://mesh.local/ns/shop/sa/admin".to_owned(),
        ..good
    };
    assert_eq!(
        "spiffe://mesh.local/ns/shop/sa/web",
        site.certify(&boastful).await.unwrap().spiffe_id
    );
    site.supervisor.stop().await;
}

#[tokio::test]
async fn whose_answer_was_lost_gets_another_by_the_same_token_and_key_until_the_tokens_end() {
    let site = Site::issuing().await;
    let (token, key) = (site.token(|_| {}), P256Key::generate().unwrap());
    // The second request was checked before the first one's record was there.
    let (first, second) = tokio::join!(
        site.certify_key(&token, &key),
        site.certify_key(&token, &key)
    );
    let third = site.certify_key(&token, &key).await.unwrap();
    for certified in [&first.unwrap(), &second.unwrap(), &third] {
        let facts = pki::parse(&certified.chain[0]).unwrap();
        assert_eq!(
            Some("spiffe://mesh.local/ns/shop/sa/web"),
            facts.spiffe_id()
        );
        assert_eq!(pki::fingerprint(key.public_info()), facts.key_sha256);
    }
    let refused = |result: Result<Certified, IssueError>, words: &str| {
        let text = result.unwrap_err().to_string();
        assert!(text.contains(words), "`{words}` is not in `{text}`");
    };
    refused(site.certify(&token).await, "was already used");

    let (state, digest) = (site.alone.now(), pki::fingerprint(key.public_info()));
    let is_good_at = |now| certificate_for(&state, &token, &digest, now).is_some();
    assert!(is_good_at(now()));
    assert!(!is_good_at(now() + 3600), "the token has expired by then");

    site.write(Command::Revoke(Revocation {
        subject: hex::encode(pki::fingerprint(&third.chain[0])),
        spiffe_id: third.spiffe_id.clone(),
        reason: "stolen".to_owned(),
        ends_at: third.not_after,
        ..Revocation::default()
    }));
    refused(site.certify_key(&token, &key).await, "was revoked: stolen");
    site.supervisor.stop().await;
}

#[tokio::test]
async fn an_expired_token_says_since_when() {
    let site = Site::issuing().await;
    let made = now();
    let token = site.token(|wanted| wanted.lifetime_seconds = 60);
    let (state, purpose) = (site.alone.now(), TokenPurpose::Workload);
    let end = state.shown_token(&token, purpose).unwrap().expires_at;
    assert!((made + 60..=now() + 60).contains(&end));
    let text = super::super::tokens::check(&state, &token, purpose, end + 40)
        .unwrap_err()
        .to_string();
    assert!(text.contains("expired 40 s ago"), "{text}");
    site.supervisor.stop().await;
}

#[tokio::test]
async fn tokens_that_cannot_be_granted_are_refused_where_they_are_made() {
    let site = Site::issuing().await;
    let state = site.alone.now();
    let check = |namespace: &str, account: &str, lifetime: u32, words: &str| {
        let wanted = NewToken {
            purpose: TokenPurpose::Workload,
            namespace: namespace.to_owned(),
            service_account: account.to_owned(),
            lifetime_seconds: lifetime,
        };
        let text = new_token(&state, &wanted).unwrap_err().to_string();
        assert!(text.contains(words), "`{words}` is not in `{text}`");
    };
    check(
        "maille-system",
        "maille-controller",
        0,
        "reserved for the controllers",
    );
    check("shop", "web", 31 * 86_400, "the maximum is 30 days");
    check("shop/other", "web", 0, "shop/other");
    site.supervisor.stop().await;
}
