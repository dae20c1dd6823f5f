//! A request may name whoever sends it, and nobody else.

use futures_util::future::BoxFuture;

use super::*;
use crate::model::Observe;

const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";
const OTHER: &str = "spiffe://mesh.local/ns/shop/sa/other";

/// Knows one pod, whose every token is.
#[derive(Debug)]
pub(super) struct OnePod;

impl Accounts for OnePod {
    fn review(&self, _token: String) -> BoxFuture<'static, Result<Account, AccountError>> {
        let account = Account {
            namespace: "shop".to_owned(),
            name: "web".to_owned(),
            pod: "web-1".to_owned(),
            uid: "a-uid".to_owned(),
        };
        Box::pin(std::future::ready(Ok(account)))
    }
}

#[tokio::test]
async fn who_renews_again_and_again_is_told_to_wait_whatever_it_calls_itself() {
    let site = Site::issuing().await;
    let mut last = site.certify(&site.token(|_| {})).await.unwrap();
    let request = request(&P256Key::generate().unwrap());
    let mut refused = None;
    for number in 0..100 {
        let leaf = pki::parse(&last.chain[0]).unwrap();
        let asking = Asking {
            request: &request,
            token: "",
            account_token: "",
            leaf: Some(&leaf),
            lapsed: None,
            workload: &format!("shop/web-{number}"),
        };
        match site.authority.certify(asking).await {
            Ok(next) => last = next,
            Err(refusal) => {
                refused = Some(refusal);
                break;
            }
        }
    }
    assert!(
        matches!(refused, Some(IssueError::TooOften(_))),
        "{refused:?}"
    );
    // Another of the same identity is not hindered.
    site.certify(&site.token(|_| {})).await.unwrap();
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_request_in_anothers_name_is_refused_whatever_proves_who_asks() {
    let settings = AuthoritySettings {
        accounts: Some(Arc::new(OnePod)),
        ..settings()
    };
    let site = Site::issuing_by(settings).await;
    site.write(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        ..Observe::default()
    }));
    let first = site.certify(&site.token(|_| {})).await.unwrap();
    let leaf = pki::parse(&first.chain[0]).unwrap();
    let token = site.token(|_| {});
    let text = token.to_string();
    let renewal = Asking {
        request: &[],
        token: "",
        account_token: "",
        leaf: Some(&leaf),
        lapsed: None,
        workload: "shop/web-1",
    };
    let host = Asking {
        token: &text,
        leaf: None,
        ..renewal
    };
    let pod = Asking {
        account_token: "a pod's",
        leaf: None,
        ..renewal
    };
    let key = P256Key::generate().unwrap();
    for (asking, proof) in [
        (host, format!("token {}", token.id)),
        (pod, "service account of pod shop/web-1".to_owned()),
        (renewal, format!("renewal of {}", leaf.serial)),
    ] {
        let certify = async |names: Vec<SanType>| {
            let request = &request_naming(&key, names);
            let asking = Asking { request, ..asking };
            site.authority.certify(asking).await
        };
        for names in [vec![uri(OTHER)], vec![uri(WEB), uri(OTHER)]] {
            let said = certify(names).await.unwrap_err().to_string();
            let expected = format!("{WEB} ({proof}) requested a certificate for {OTHER:?}");
            assert!(said.starts_with(&expected), "{said}");
        }
        // A refusal has not used the token up. Its own name is as good as none, and DNS names mean nothing.
        let dns = SanType::DnsName("other.shop".try_into().unwrap());
        let certified = certify(vec![uri(WEB), dns]).await.unwrap();
        assert_eq!(WEB, certified.spiffe_id);
    }
    site.supervisor.stop().await;
}
