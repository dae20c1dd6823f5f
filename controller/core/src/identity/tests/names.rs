//! Tests that a CSR may name only the caller's own identity.

use futures_util::future::BoxFuture;

use super::*;
use controller_model::Observe;

const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";
const OTHER: &str = "spiffe://mesh.local/ns/shop/sa/other";

/// A token reviewer that attributes every token to the same pod.
#[derive(Debug)]
pub(super) struct OnePod;

impl TokenReviewer for OnePod {
    fn review(
        &self,
        _token: String,
    ) -> BoxFuture<'static, Result<ServiceAccount, TokenReviewError>> {
        let account = ServiceAccount {
            namespace: "shop".to_owned(),
            name: "web".to_owned(),
            pod: "web-1".to_owned(),
            uid: "a-uid".to_owned(),
        };
        Box::pin(std::future::ready(Ok(account)))
    }
}

#[tokio::test]
async fn a_host_cannot_get_a_host_name_as_its_common_name() {
    let ca = TestCa::ready().await;
    let request = csr(&P256Key::generate().unwrap());
    let input = CertifyInput {
        csr: &request,
        token: &ca.token(|_| {}).to_string(),
        account_token: "",
        leaf: None,
        expired: None,
        workload: "db.example.com",
        jwt: "",
        source: None,
    };
    let issued = ca.authority.certify(input).await.unwrap();
    let leaf = pki::parse(&issued.chain[0]).unwrap();
    assert_eq!(leaf.common_name, "shop/db.example.com");
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn renewals_are_rate_limited_whatever_workload_name_is_claimed() {
    let ca = TestCa::ready().await;
    let mut last = ca.certify(&ca.token(|_| {})).await.unwrap();
    let request = csr(&P256Key::generate().unwrap());
    let mut rejection = None;
    for number in 0..100 {
        let leaf = pki::parse(&last.chain[0]).unwrap();
        let input = CertifyInput {
            csr: &request,
            token: "",
            account_token: "",
            leaf: Some(&leaf),
            expired: None,
            workload: &format!("shop/web-{number}"),
            jwt: "",
            source: None,
        };
        match ca.authority.certify(input).await {
            Ok(next) => last = next,
            Err(error) => {
                rejection = Some(error);
                break;
            }
        }
    }
    assert!(
        matches!(rejection, Some(IssueError::RateLimited(_))),
        "{rejection:?}"
    );
    // Another holder of the same identity is not affected.
    ca.certify(&ca.token(|_| {})).await.unwrap();
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn csr_for_another_identity_is_rejected_for_every_credential() {
    let settings = AuthoritySettings {
        token_reviewer: Some(Arc::new(OnePod)),
        ..settings()
    };
    let ca = TestCa::ready_with(settings).await;
    ca.write(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        ..Observe::default()
    }));
    let first = ca.certify(&ca.token(|_| {})).await.unwrap();
    let leaf = pki::parse(&first.chain[0]).unwrap();
    let token = ca.token(|_| {});
    let text = token.to_string();
    let renewal = CertifyInput {
        csr: &[],
        token: "",
        account_token: "",
        leaf: Some(&leaf),
        expired: None,
        workload: "shop/web-1",
        jwt: "",
        source: None,
    };
    let host = CertifyInput {
        token: &text,
        leaf: None,
        ..renewal
    };
    let pod = CertifyInput {
        account_token: "a pod's",
        leaf: None,
        ..renewal
    };
    let key = P256Key::generate().unwrap();
    for (input, proof) in [
        (host, format!("token {}", token.id)),
        (pod, "service account of pod shop/web-1".to_owned()),
        (renewal, format!("renewal of {}", leaf.serial)),
    ] {
        let certify = async |names: Vec<SanType>| {
            let request = &csr_with_sans(&key, names);
            let input = CertifyInput {
                csr: request,
                ..input
            };
            ca.authority.certify(input).await
        };
        for names in [vec![uri(OTHER)], vec![uri(WEB), uri(OTHER)]] {
            let message = certify(names).await.unwrap_err().to_string();
            let expected = format!("{WEB} ({proof}) requested a certificate for {OTHER:?}");
            assert!(message.starts_with(&expected), "{message}");
        }
        // Rejections do not consume the token. The caller's own URI SAN is allowed; DNS SANs are
        // ignored.
        let dns = SanType::DnsName("other.shop".try_into().unwrap());
        let issued = certify(vec![uri(WEB), dns]).await.unwrap();
        assert_eq!(WEB, issued.spiffe_id);
    }
    ca.supervisor.stop().await;
}
