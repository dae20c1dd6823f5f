//! Tests of the node daemon's grants.

use super::*;
use crate::identity::ServiceAccount;

#[tokio::test]
async fn a_grant_proves_its_pod_for_minutes_and_only_in_its_mesh() {
    let (ca, other) = (TestCa::ready().await, TestCa::ready().await);
    let (sealer, state) = (ca.authority.key_sealer(), ca.cluster.current());
    let account = ServiceAccount {
        namespace: "shop".to_owned(),
        name: "web".to_owned(),
        pod: "web-0".to_owned(),
        uid: "1".to_owned(),
    };
    let grant = sealer.grant(&state, account.clone(), 1_000).unwrap();
    let review = |token: &str, now| sealer.review_grant(&state, token, now);
    assert_eq!(review(&grant, 1_000 + 6 * 60), Some(Ok(account)));
    assert!(review(&grant, 1_000 + 9 * 60).unwrap().is_err());
    assert!(
        review(&grant.replacen('.', ".AAAA", 1), 1_000)
            .unwrap()
            .is_err()
    );
    assert_eq!(review("eyJhbGciOiJSUzI1NiJ9.e30.c2ln", 1_000), None);
    let foreign = other.authority.key_sealer();
    let reviewed = foreign.review_grant(&other.cluster.current(), &grant, 1_000);
    assert!(reviewed.unwrap().is_err());
    ca.supervisor.stop().await;
    other.supervisor.stop().await;
}
