//! Tests of reusable tokens: their networks, names and labels, and many hosts at once.

use std::net::IpAddr;

use futures_util::future::try_join_all;
use xds_api::maille::v1::{JoinJwtRule, JoinTerms};

use super::*;
use controller_model::testing::puts;

fn terms() -> JoinTerms {
    JoinTerms {
        max_hosts: 1_000,
        labels: [("app".to_owned(), "web".to_owned())].into(),
        networks: vec!["10.1.0.0/16".to_owned()],
        jwt: None,
    }
}

async fn join(
    ca: &TestCa,
    token: &JoinToken,
    workload: &str,
    source: &str,
) -> Result<String, String> {
    let request = csr(&P256Key::generate().unwrap());
    let input = CertifyInput {
        csr: &request,
        token: &token.to_string(),
        source: source.parse::<IpAddr>().ok(),
        workload,
        ..CertifyInput::default()
    };
    let issued = ca.authority.certify(input).await;
    issued
        .map(|it| it.spiffe_id)
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn two_hundred_hosts_join_at_once() {
    let ca = TestCa::ready().await;
    let token = ca.token(|spec| spec.terms = Some(terms()));
    let names = Vec::from_iter((0..200).map(|number| format!("shop/web-{number}")));
    let joins = names.iter().map(|name| join(&ca, &token, name, "10.1.2.3"));
    let identities = try_join_all(joins).await.unwrap();
    assert!(
        identities
            .iter()
            .all(|it| it == "spiffe://mesh.local/ns/shop/sa/web")
    );
    assert_eq!(ca.cluster.current().tokens()[&token.id].joined, 200);
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn a_token_admits_no_other_network_namespace_or_labels() {
    let ca = TestCa::ready().await;
    let token = ca.token(|spec| spec.terms = Some(terms()));
    ca.write(puts(
        "{apiVersion: maille.dev/v1alpha1, kind: Workload, spec: {}, \
         metadata: {name: db-1, namespace: shop, labels: {app: db}}}",
    ));
    let cases = [
        (
            "shop/web-1",
            "10.2.0.1",
            "from 10.2.0.1, which is outside 10.1.0.0/16",
        ),
        ("shop/web-1", "", "from an unknown address"),
        ("bank/web-1", "10.1.0.1", "not a name in the namespace shop"),
        ("", "10.1.0.1", "not a name in the namespace shop"),
        ("shop/db-1", "10.1.0.1", "would add the label app=db"),
    ];
    for (workload, source, expected) in cases {
        let error = join(&ca, &token, workload, source).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(ca.cluster.current().tokens()[&token.id].joined, 0);
    // A listener on `[::]` sees this form.
    join(&ca, &token, "shop/web-1", "::ffff:10.1.0.1")
        .await
        .unwrap();
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn terms_that_would_admit_anyone_are_rejected() {
    fn rule(claims: &[&str]) -> JoinJwtRule {
        JoinJwtRule {
            issuer: "https://issuer.test".to_owned(),
            audience: "maille".to_owned(),
            claims: claims
                .iter()
                .map(|it| ("group".to_owned(), it.to_string()))
                .collect(),
            jwks_url: String::new(),
        }
    }
    let ca = TestCa::ready().await;
    let check = |change: fn(&mut JoinTerms), expected: &str| {
        let mut spec = TokenSpec {
            purpose: TokenPurpose::Workload,
            namespace: "shop".to_owned(),
            service_account: "web".to_owned(),
            ..TokenSpec::default()
        };
        change(spec.terms.insert(terms()));
        let error = new_token(&ca.cluster.current(), &spec)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(|it| it.labels.clear(), "must fix the labels");
    check(|it| it.networks.push("10.1".to_owned()), "is not a network");
    check(|it| it.max_hosts = u32::MAX, "at most 100000 hosts");
    check(|it| it.jwt = Some(rule(&[])), "1 to 64 claims");
    check(|it| it.jwt = Some(rule(&["*"])), "names no group");
    ca.supervisor.stop().await;
}
