//! Tests that a pod's key is usable only while the pod exists.

use super::names::OnePod;
use super::*;
use controller_model::testing::observe::{pod, source};
use controller_model::{Name, Observe};

#[tokio::test]
async fn pod_key_cannot_renew_after_the_pod_is_deleted_or_replaced() {
    let settings = AuthoritySettings {
        token_reviewer: Some(Arc::new(OnePod)),
        ..settings()
    };
    let ca = TestCa::ready_with(settings).await;
    let observe = |observe: Observe| {
        ca.write(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            ..observe
        }));
    };
    let run_pod = |uid: &str, version| {
        observe(Observe {
            pods: vec![pod("web-1", source(uid, version))],
            ..Observe::default()
        });
    };
    run_pod("a-uid", 1);
    let request = csr(&P256Key::generate().unwrap());
    let first = ca.authority.certify(CertifyInput {
        csr: &request,
        token: "",
        account_token: "a pod's",
        leaf: None,
        expired: None,
        workload: "shop/web-1",
        jwt: "",
        source: None,
    });
    let first = pki::parse(&first.await.unwrap().chain[0]).unwrap();
    let second = ca.renew(Some(&first)).await.unwrap();
    let second = pki::parse(&second.chain[0]).unwrap();
    let check = async |case: &str| {
        let renewed = ca.renew(Some(&second)).await;
        assert!(matches!(renewed, Err(IssueError::PodGone(_))), "{case}");
    };
    run_pod("another", 2);
    check("another pod has its name").await;
    observe(Observe {
        deleted_pods: vec![Name::new("shop", "web-1")],
        ..Observe::default()
    });
    check("it is gone").await;
    run_pod("a-uid", 3);
    ca.renew(Some(&second)).await.unwrap();
    ca.supervisor.stop().await;
}
