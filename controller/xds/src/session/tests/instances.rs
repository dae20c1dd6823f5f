//! A client receives policies only while they derive from its own instance.

use xds_api::workload_digest::WorkloadDigest;

use super::*;
use controller_model::command::{InstanceRemoval, RemoveInstances};
use controller_model::testing::instance;
use controller_model::testing::observe::{pod, source};
use controller_model::{Instance, Observe};

const SENT: &str = "LDS +in/shop/web-1";
const REMOVED: &str = "LDS -in/shop/web-1";

fn host(named_port: u32, generation: u64) -> Instance {
    let mut host = Instance {
        name: Name::new("shop", "web-1"),
        identity: "spiffe://test.mesh/ns/shop/sa/web".to_owned(),
        ..instance("web-1", generation)
    };
    host.ports[0].port = named_port;
    host
}

fn connect(log: TestLog, identity: &str, instance: InstanceClaim) -> Fixture {
    let mut fixture = Fixture::with_dialect(Dialect::Native, log, "web-1", identity);
    let client = ClientIdentity {
        instance,
        ..fixture.session.client().clone()
    };
    fixture.session = Session::new(client, &fixture.cache, fixture.cache.published());
    fixture.request(TypeUrl::Listener, &["in/shop/web-1"]);
    fixture
}

fn run(fixture: &mut Fixture, command: Command) -> Vec<String> {
    fixture.log.run(command).into_result().unwrap();
    fixture.publish();
    fixture.drain()
}

#[test]
fn workload_object_alone_yields_no_policies() {
    let mut log = TestLog::new();
    let workload = "apiVersion: maille.dev/v1alpha1\nkind: Workload\n\
                    metadata: {name: web-1, namespace: shop}\nspec: {serviceAccount: web}\n";
    log.put(workload).into_result().unwrap();
    let host = host(8080, 1);
    let mut fixture = connect(log, &host.identity, InstanceClaim::Any);
    assert_eq!(fixture.drain(), [REMOVED]);
    assert!(fixture.session.lacks_instance());
    let removals = vec![InstanceRemoval {
        name: host.name.clone(),
        generation: 1,
    }];
    assert_eq!(run(&mut fixture, Command::Register(host)), [SENT]);
    assert!(!fixture.session.lacks_instance());
    let withdrawal = Command::RemoveInstances(RemoveInstances { removals });
    assert_eq!(run(&mut fixture, withdrawal), [REMOVED]);
}

#[test]
fn host_gets_no_policies_of_a_process_with_other_ports() {
    let (mut log, own) = (TestLog::new(), host(8080, 2));
    let predecessor = Command::Register(host(8081, 1));
    log.run(predecessor).into_result().unwrap();
    let digest = WorkloadDigest::new(&own.labels, [("http", 8080)].into_iter());
    let mut fixture = connect(log, &own.identity, InstanceClaim::Host(digest));
    assert_eq!(fixture.drain(), [REMOVED]);
    assert_eq!(run(&mut fixture, Command::Register(own)), [SENT]);
    let successor = Command::Register(host(8082, 3));
    assert_eq!(run(&mut fixture, successor), [REMOVED]);
}

#[test]
fn pod_gets_no_policies_of_another_with_its_name() {
    let mut log = TestLog::new();
    log.run(Command::Observe(shop(1))).into_result().unwrap();
    let identity = pod("web-1", source("p1", 1)).identity;
    let mut fixture = connect(log, &identity, InstanceClaim::Pod("p2".to_owned()));
    assert_eq!(fixture.drain(), [REMOVED]);
    for (uid, expected) in [("p2", SENT), ("p3", REMOVED)] {
        let observed = Observe {
            term: 1,
            pods: vec![pod("web-1", source(uid, 9))],
            ..Observe::default()
        };
        assert_eq!(run(&mut fixture, Command::Observe(observed)), [expected]);
    }
}
