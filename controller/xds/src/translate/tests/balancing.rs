//! The default balancer and the locality preferences, at feature levels 5 and 6.

use serde_json::json;
use xds_api::maille::v1;

use super::capabilities::manifest;
use super::*;
use crate::translate::finalization::{balancer_changes, locality_changes};
use controller_model::peering::UpdateLink;
use controller_model::testing::instance;
use controller_model::testing::peering::{export, peering, remote, update_link};
use controller_model::{Health, MeshMode};

const ZONE: &str = "trafficDistribution: PreferSameZone,";
const SPREAD: &[&str] = &["eu/a", "eu/b", "us/a"];
const HOST: &str = "eu/a";
const POD: &str = "eu/a@one";

/// Returns a mesh at level 5 whose Service `web` has an unmeshed endpoint in each locality.
fn mesh_with(service_fields: &str, localities: &[&str]) -> TestLog {
    let mut log = TestLog::at_level(5);
    let ports = "ports: [{port: 80, targetPort: 8080, appProtocol: http}]";
    let spec = format!("{service_fields} selector: {{app: web}}, {ports}");
    put(&mut log, Kind::Service, "web", &spec);
    for (index, locality) in localities.iter().enumerate() {
        let name = format!("web-{index}");
        let addresses = [format!("10.0.1.{index}")];
        let workload = json!({
            "apiVersion": "maille.dev/v1alpha1",
            "kind": "Workload",
            "metadata": {"name": name, "namespace": "shop", "labels": {"app": "web"}},
            "spec": {"addresses": addresses, "locality": locality, "ports": [{"port": 8080}]},
        });
        log.put(&workload.to_string()).into_result().unwrap();
    }
    log
}

fn put(log: &mut TestLog, kind: Kind, name: &str, spec: &str) {
    let text = manifest(kind, ("shop", name), spec);
    log.put(&text).into_result().unwrap();
}

fn put_policy(log: &mut TestLog, fields: &str) {
    let spec = format!("targetRef: {{name: web}}, {fields}");
    put(log, Kind::TrafficPolicy, "web", &spec);
}

/// Adds a client in `eu/a`. A pod's is in the namespace `pods`.
fn add_client(log: &mut TestLog, mode: MeshMode, location: &str) {
    let client = Instance {
        mesh: mode as i32,
        envoy: (mode == MeshMode::Envoy).then(Box::default),
        ..instance("client", 1)
    };
    let command = if location == POD {
        let pod = Instance {
            name: Name::new("pods", "client"),
            node: "one".to_owned(),
            source: Some(source("client", 1)),
            other_ports: Some(Health::Healthy as i32),
            ..client
        };
        Command::Observe(Observe {
            namespaces: vec!["pods".to_owned()],
            pods: vec![pod],
            ..Observe::default()
        })
    } else {
        Command::Register(client)
    };
    assert_eq!(log.run(command).into_result().unwrap().skipped, 0);
}

/// Returns the balancer that a native proxy receives at levels 5 and 6.
fn balancers(log: &TestLog) -> [v1::Balancer; 2] {
    [5, 6].map(|level| {
        let mesh = log.state.mesh().at_level(level);
        let found = native::translate(&mesh, TypeUrl::Cluster, &"shop/web:80".into(), None);
        let cluster = Cluster::decode(found.unwrap().resource.body().clone()).unwrap();
        let metadata = &cluster.metadata.unwrap().typed_filter_metadata["maille.v1"];
        let destination = v1::Destination::decode(metadata.value.clone());
        destination.unwrap().balancer()
    })
}

/// Returns the priority of each locality, in their alphabetical order, at levels 5 and 6.
fn priorities(log: &TestLog, dialect: Dialect, service: &str, client: &str) -> [Vec<u32>; 2] {
    let port = ServicePortRef::new("shop", service, 80);
    [5, 6].map(|level| {
        let mesh = log.state.mesh().at_level(level);
        let relevant = relevant_location(dialect, &mesh, &port, client);
        let found = locality_endpoints(dialect, &mesh, port.resource(), &port, relevant);
        let body = found.unwrap().resource.body().clone();
        let groups = ClusterLoadAssignment::decode(body).unwrap().endpoints;
        groups.iter().map(|group| group.priority).collect()
    })
}

/// Returns the objects that the finalization lists.
fn changes(log: &TestLog) -> Vec<String> {
    let mesh = log.state.mesh();
    assert!(balancer_changes(mesh, &|namespace| namespace != "shop").is_empty());
    assert!(locality_changes(mesh, &|namespace| namespace != "shop").is_empty());
    let balancer = balancer_changes(mesh, &|_| true).into_iter();
    let all = balancer.chain(locality_changes(mesh, &|_| true));
    all.map(|key| key.kind().name().to_owned()).collect()
}

#[test]
fn only_a_balancer_without_a_type_becomes_round_robin() {
    use v1::Balancer::{LeastRequest, PeakEwma, RoundRobin};
    let check = |fields: &str, expected: [v1::Balancer; 2], listed: &[&str]| {
        let mut log = mesh_with("", &["eu/a", "eu/a"]);
        add_client(&mut log, MeshMode::Native, HOST);
        if fields.starts_with("{defaults") {
            log.run(user_settings(fields)).into_result().unwrap();
        } else if !fields.is_empty() {
            put_policy(&mut log, fields);
        }
        assert_eq!(balancers(&log), expected, "{fields}");
        assert_eq!(changes(&log), listed, "{fields}");
    };
    let changed = [PeakEwma, RoundRobin];
    check("", changed, &["MeshSettings"]);
    check("timeout: 1s", changed, &["MeshSettings"]);
    check("balancer: {slowStart: 1m}", changed, &["TrafficPolicy"]);
    check(
        "{defaults: {balancer: {slowStart: 1m}}}",
        changed,
        &["MeshSettings"],
    );
    check(
        "balancer: {type: peakEwma, slowStart: 1m}",
        [PeakEwma; 2],
        &[],
    );
    check("balancer: {type: leastRequest}", [LeastRequest; 2], &[]);
    check(
        "{defaults: {balancer: {type: peakEwma}}}",
        [PeakEwma; 2],
        &[],
    );
}

#[test]
fn envoy_and_grpc_prefer_a_zone_only_if_the_service_asks() {
    let localities = ["eu", "eu/a", "eu/b", "us/a"];
    for dialect in [Dialect::Envoy, Dialect::Grpc] {
        let log = mesh_with("", &localities);
        let found = priorities(&log, dialect, "web", HOST);
        assert_eq!(found, [[1, 0, 1, 2], [0, 0, 0, 1]], "{dialect:?}");
        let found = priorities(&log, dialect, "web", POD);
        assert_eq!(found, [[1, 0, 1, 2], [0, 0, 0, 0]], "{dialect:?}");
    }
    for client in [HOST, POD] {
        let found = priorities(&mesh_with("", &localities), Dialect::Native, "web", client);
        assert_eq!(found, [[0; 4]; 2], "{client}");
        for dialect in Dialect::ALL {
            let found = priorities(&mesh_with(ZONE, &localities), dialect, "web", client);
            assert_eq!(found, [[1, 0, 1, 2]; 2], "{dialect:?} {client}");
        }
    }
}

#[test]
fn a_traffic_distribution_covers_the_endpoints_of_peered_meshes() {
    let check = |service_fields: &str, service: &str, expected: [[u32; 3]; 2]| {
        let mut log = mesh_with(service_fields, &["eu/a", "eu/b"]);
        log.put(&peering(json!({}))).into_result().unwrap();
        log.put(&export("shop", "web")).into_result().unwrap();
        put_policy(&mut log, "failover: OtherClusters");
        let update = UpdateLink {
            services: vec![remote("shop", "web", 80)],
            ..UpdateLink::default()
        };
        update_link(&mut log, update);
        let found = priorities(&log, Dialect::Native, service, HOST);
        assert_eq!(found, expected, "{service_fields} {service}");
    };
    check("", "web", [[0; 3]; 2]);
    check("", "web.clusterset", [[0; 3]; 2]);
    check(ZONE, "web", [[0, 1, 0], [0, 1, 2]]);
    check(ZONE, "web.clusterset", [[0; 3], [0, 1, 2]]);
}

#[test]
fn finalization_lists_only_the_traffic_that_changes() {
    use MeshMode::{Envoy, Grpc, Native};
    let check = |fields: &str, localities: &[&str], mode, location: &str, expected: &[&str]| {
        let mut log = mesh_with(fields, localities);
        add_client(&mut log, mode, location);
        let case = format!("{fields} {localities:?} {mode:?} {location}");
        assert_eq!(changes(&log), expected, "{case}");
    };
    check("", SPREAD, Envoy, HOST, &["Service"]);
    check("", SPREAD, Grpc, HOST, &["Service"]);
    check("", SPREAD, Native, HOST, &["MeshSettings", "Service"]);
    check("", SPREAD, Native, POD, &["MeshSettings"]);
    check("", &["eu/a"], Native, HOST, &[]);
    check("", &["eu/b", "eu/c"], Envoy, HOST, &[]);
    check("", &["eu/a", "us/a"], Envoy, HOST, &[]);
    check("", &["eu/a", "us/a"], Envoy, POD, &["Service"]);
    check(ZONE, SPREAD, Envoy, POD, &[]);
    check("sessionAffinity: ClientIP,", SPREAD, Native, HOST, &[]);
}
