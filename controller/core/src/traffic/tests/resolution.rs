//! The names that a server's reported clients resolve to.

use xds_api::maille::v1::{Direction, Flow, Party};

use crate::traffic::FlowResolver;
use controller_model::testing::observe::shop;
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, Name, Observe};

/// The identity of the model's test instances, whose address is 10.0.0.7.
const WEB: &str = "spiffe://test.mesh/ns/default/sa/web";
const OTHER: &str = "spiffe://test.mesh/ns/shop/sa/other";

/// Resolves clients in order on one stream. Each case is an address, an identity and the result.
#[track_caller]
fn check(resolver: &mut FlowResolver, log: &TestLog, cases: &[(&str, &str, &str)]) {
    for &(address, identity, expected) in cases {
        let mut flow = Flow {
            client: Some(Party {
                address: address.to_owned(),
                identity: identity.to_owned(),
                ..Party::default()
            }),
            ..Flow::default()
        };
        let local = Name::new("shop", "api-1");
        resolver.resolve(log.state.mesh(), &local, Direction::Inbound, &mut flow);
        let client = flow.client.unwrap();
        let name = if client.address.is_empty() {
            format!("{}/{}", client.namespace, client.name)
        } else {
            client.address.clone()
        };
        assert_eq!(format!("{:?} {name}", client.kind()), expected);
        assert_eq!(client.identity, identity);
    }
}

fn with_pod() -> TestLog {
    let mut log = TestLog::new();
    assert_eq!(log.run(Command::Observe(shop(1))).skipped, 0);
    log
}

#[test]
fn pod_is_found_by_its_address_unless_the_identity_differs() {
    let cases = [
        ("10.0.0.7", WEB, "Workload shop/web-1"),
        ("10.0.0.7", "", "Workload shop/web-1"),
        ("10.0.0.7", OTHER, "ServiceAccount shop/other"),
        ("10.0.0.9", WEB, "ServiceAccount default/web"),
        ("10.0.0.9", "", "Address 10.0.0.9"),
    ];
    check(&mut FlowResolver::default(), &with_pod(), &cases);
}

#[test]
fn deleted_pod_is_remembered_by_the_streams_that_saw_it() {
    let (mut log, mut resolver) = (with_pod(), FlowResolver::default());
    let known = [("10.0.0.7", WEB, "Workload shop/web-1")];
    check(&mut resolver, &log, &known);
    log.run(Command::Observe(Observe {
        term: 1,
        deleted_pods: vec![Name::new("shop", "web-1")],
        ..Observe::default()
    }));
    check(&mut resolver, &log, &known);
    let unknown = [("10.0.0.7", WEB, "ServiceAccount default/web")];
    check(&mut FlowResolver::default(), &log, &unknown);
}

#[test]
fn host_is_found_by_its_identity_and_among_replicas_by_its_address() {
    let mut log = TestLog::new();
    let first = instance("web-a", 1);
    log.run(Command::Register(first)).into_result().unwrap();
    let alone = [
        ("10.0.0.7", WEB, "Workload default/web-a"),
        ("192.0.2.1", WEB, "Workload default/web-a"),
        // A host chooses its registered address, which therefore proves nothing.
        ("10.0.0.7", "", "Address 10.0.0.7"),
    ];
    check(&mut FlowResolver::default(), &log, &alone);
    let mut second = instance("web-b", 1);
    second.addresses = vec!["10.0.0.8".to_owned()];
    log.run(Command::Register(second)).into_result().unwrap();
    let replicated = [
        ("10.0.0.7", WEB, "Workload default/web-a"),
        ("10.0.0.8", WEB, "Workload default/web-b"),
        ("192.0.2.1", WEB, "ServiceAccount default/web"),
    ];
    check(&mut FlowResolver::default(), &log, &replicated);
}
