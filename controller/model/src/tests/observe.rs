//! Tests of the Kubernetes sync command: terms, versions, and coexistence with users' writes.

use crate::apply::MAX_REPLAYED_INSTANCES;
use crate::limits::VIP_QUARANTINE_ENTRIES;
use crate::testing::observe::{
    k8s_service, key, pod, shop, source, too_many_services, user_settings,
};
use crate::testing::{TestLog, instance, puts, service};
use crate::{
    ApplyResult, Command, Health, Instance, Kind, Name, ObjectKey, Observe, ObservedObject,
    Proposal, RejectionCode, State,
    command::{InstanceRemoval, RemoveInstances},
};

fn observe(log: &mut TestLog, observe: Observe) -> ApplyResult {
    log.run(Command::Observe(observe))
}

fn rejection_code(applied: &ApplyResult) -> Option<RejectionCode> {
    applied.rejection.as_ref().map(|rejection| rejection.code())
}

#[test]
fn pod_is_an_endpoint_of_the_services_that_select_it() {
    let mut log = TestLog::new();
    assert_eq!(observe(&mut log, shop(1)).skipped, 0);
    let mesh = log.state.mesh();
    let web = Name::new("shop", "web");
    let endpoints = mesh.endpoints(&web, 80);
    assert_eq!(endpoints.len(), 1);
    assert_eq!(
        (endpoints[0].port, endpoints[0].health),
        (8080, Health::Healthy)
    );
    let address = "10.96.0.7".parse().unwrap();
    assert_eq!(mesh.vip_owner(&address), Some(&web));
    assert!(mesh.addresses_of(&web).contains(&address));
    assert_eq!(mesh.addresses_of(&web).len(), 3);
}

#[test]
fn publish_not_ready_addresses_makes_unready_pods_healthy() {
    let mut log = TestLog::new();
    let mut batch = shop(1);
    batch.pods[0].other_ports = Some(Health::Unhealthy as i32);
    observe(&mut log, batch.clone());
    let health =
        |log: &TestLog| log.state.mesh().endpoints(&Name::new("shop", "web"), 80)[0].health;
    assert_eq!(health(&log), Health::Unhealthy);
    let json = &mut batch.objects[0].json;
    *json = json.replace(
        r#""clusterIPs""#,
        r#""publishNotReadyAddresses":true,"clusterIPs""#,
    );
    observe(&mut log, batch);
    assert_eq!(health(&log), Health::Healthy);
}

#[test]
fn object_above_the_feature_level_is_skipped() {
    let mut log = TestLog::new();
    let mut batch = shop(1);
    let json = &mut batch.objects[0].json;
    *json = json.replace(
        r#""namespace":"shop""#,
        r#""namespace":"shop","labels":{"maille-test-next-level":"yes"}"#,
    );
    assert_eq!(observe(&mut log, batch.clone()).skipped, 1);
    log.raise_level();
    assert_eq!(observe(&mut log, batch).skipped, 0);
}

#[test]
fn batch_from_a_deposed_leader_is_rejected() {
    let mut log = TestLog::new();
    observe(&mut log, shop(4));
    let mut late = shop(3);
    late.objects[0] = k8s_service("web", "10.96.0.8", source("s1", 9));
    let before = log.state.clone();
    let applied = observe(&mut log, late);
    assert_eq!(rejection_code(&applied), Some(RejectionCode::Superseded));
    assert_eq!(log.state.mesh(), before.mesh());
    assert_eq!(log.state.observed_term(), 4);
}

#[test]
fn older_version_is_skipped_but_a_recreated_object_is_not() {
    let mut log = TestLog::new();
    observe(&mut log, shop(1));
    let again = |uid, version| Observe {
        objects: vec![k8s_service("web", "10.96.0.8", source(uid, version))],
        pods: vec![Instance {
            addresses: vec!["10.0.0.8".to_owned()],
            ..pod("web-1", source(uid, version))
        }],
        ..Observe {
            term: 1,
            ..Observe::default()
        }
    };
    let web = Name::new("shop", "web");
    let mut older = again("s1", 4);
    older.pods[0].source = Some(source("p1", 4));
    assert_eq!(observe(&mut log, older).skipped, 2);
    assert!(
        log.state
            .mesh()
            .vip_owner(&"10.96.0.7".parse().unwrap())
            .is_some()
    );
    assert_eq!(observe(&mut log, again("new", 3)).skipped, 0);
    let mesh = log.state.mesh();
    assert_eq!(mesh.vip_owner(&"10.96.0.7".parse().unwrap()), None);
    assert_eq!(mesh.vip_owner(&"10.96.0.8".parse().unwrap()), Some(&web));
    let pod = &mesh.instances()[&Name::new("shop", "web-1")].instance;
    assert_eq!(pod.addresses, ["10.0.0.8"]);
}

#[test]
fn only_kubernetes_writes_services_in_its_namespaces() {
    let mut log = TestLog::new();
    observe(&mut log, shop(1));
    let yaml = service("web").replace("name: web}", "name: web, namespace: shop}");
    let applied = log.run(puts(&yaml));
    assert_eq!(rejection_code(&applied), Some(RejectionCode::Conflict));
    let text = &applied.rejection.unwrap().message;
    assert!(text.contains("kubectl"), "{text}");
    assert_eq!(
        rejection_code(&log.delete(Kind::Service, "shop", "web")),
        Some(RejectionCode::Conflict)
    );
    // Other namespaces remain open to `maille apply`.
    let applied_by_user = log.put(&service("own"));
    assert_eq!(applied_by_user.rejection, None);
}

#[test]
fn k8s_route_to_a_port_that_never_existed_blocks_nothing() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    let json = r#"{"apiVersion":"gateway.networking.k8s.io/v1","kind":"HTTPRoute","metadata":{"name":"far","namespace":"shop"},"spec":{"parentRefs":[{"kind":"Service","name":"web","namespace":"default","port":80,"sectionName":"other"}],"rules":[{}]}}"#;
    let mut batch = shop(1);
    batch.objects.push(ObservedObject {
        key: ObjectKey::new(Kind::HttpRoute, Name::new("shop", "far")),
        json: json.to_owned(),
        source: source("r1", 7),
        manager: String::new(),
    });
    assert_eq!(observe(&mut log, batch).skipped, 0);
    let moved = service("web").replace("port: 80,", "port: 90,");
    log.put(&moved).into_result().unwrap();
}

#[test]
fn namespace_with_user_services_is_not_claimed() {
    let mut log = TestLog::new();
    let yaml = service("web").replace("name: web}", "name: web, namespace: shop}");
    log.put(&yaml);
    let applied = observe(&mut log, shop(1));
    assert_eq!(applied.skipped, 3);
    assert!(!log.state.mesh().is_k8s_namespace("shop"));
    assert!(log.state.mesh().instances().is_empty());
}

#[test]
fn host_cannot_remove_or_take_over_a_pod() {
    let mut log = TestLog::new();
    observe(&mut log, shop(1));
    let name = Name::new("shop", "web-1");
    let end = InstanceRemoval {
        name: name.clone(),
        generation: 0,
    };
    let applied = log.run(Command::RemoveInstances(RemoveInstances {
        removals: vec![end],
    }));
    assert_eq!(applied.skipped, 1);
    let host = Instance {
        name: name.clone(),
        ..instance("web-1", 7)
    };
    let applied = log.run(Command::Register(host));
    assert_eq!(rejection_code(&applied), Some(RejectionCode::Conflict));
    assert!(
        log.state.mesh().instances()[&name]
            .instance
            .source
            .is_some()
    );
}

#[test]
fn host_that_registered_first_keeps_its_name() {
    let mut log = TestLog::new();
    let host = Instance {
        name: Name::new("shop", "web-1"),
        ..instance("web-1", 7)
    };
    log.run(Command::Register(host));
    assert_eq!(observe(&mut log, shop(1)).skipped, 1);
    let stored = &log.state.mesh().instances()[&Name::new("shop", "web-1")];
    assert_eq!(stored.instance.generation, 7);
    // A Kubernetes service that selects the host gets it as an endpoint.
    assert_eq!(
        log.state
            .mesh()
            .endpoints(&Name::new("shop", "web"), 80)
            .len(),
        1
    );
}

#[test]
fn deleting_a_namespace_deletes_its_contents() {
    let mut log = TestLog::new();
    let empty = log.state.mesh().clone();
    observe(&mut log, shop(1));
    let deletion = Observe {
        term: 1,
        deleted_namespaces: vec!["shop".to_owned()],
        ..Observe::default()
    };
    observe(&mut log, deletion);
    let mesh = log.state.mesh();
    assert!(!mesh.is_k8s_namespace("shop"));
    assert_eq!(
        (mesh.services(), mesh.instances()),
        (empty.services(), empty.instances())
    );
    assert!(log.state.observed().is_empty());
    assert_eq!(mesh.vip_owner(&"10.96.0.7".parse().unwrap()), None);
}

/// Returns a batch with the same settings from Kubernetes.
fn k8s_settings(version: u64, spec: &str) -> Observe {
    let Command::WriteObjects(write) = user_settings(spec) else {
        unreachable!()
    };
    let put = write.puts.into_iter().next().unwrap();
    Observe {
        term: 1,
        objects: vec![ObservedObject {
            key: put.key,
            json: put.json,
            source: source("settings", version),
            manager: String::new(),
        }],
        ..Observe::default()
    }
}

#[test]
fn service_waits_for_a_virtual_ip_while_the_range_is_full() {
    let mut log = TestLog::new();
    let range = k8s_settings(1, "{vipRange: {v4: 10.9.0.0/24}}");
    assert_eq!(observe(&mut log, range).skipped, 0);
    let applied = observe(&mut log, too_many_services());
    assert_eq!((rejection_code(&applied), applied.skipped), (None, 0));
    let web = Name::new("shop", "web");
    let addresses = |log: &TestLog| log.state.mesh().addresses_of(&web).len();
    // Only the cluster IP.
    assert_eq!(addresses(&log), 1);
    assert_eq!(log.state.mesh().unaddressed_count(), 1);
    assert_eq!(log.state.mesh().instances().len(), 1);

    // Other changes still apply, including settings that take no Service's address.
    let strict = "{vipRange: {v4: 10.9.0.0/24}, mtls: {mode: Strict}}";
    assert_eq!(observe(&mut log, k8s_settings(2, strict)).skipped, 0);
    let applied_by_user = log.put(&service("own"));
    assert_eq!(
        rejection_code(&applied_by_user),
        Some(RejectionCode::Exhausted)
    );

    let deletion = Observe {
        term: 1,
        deleted_objects: vec![key("s000")],
        ..Observe::default()
    };
    observe(&mut log, deletion);
    assert_eq!(addresses(&log), 1);
    log.index += VIP_QUARANTINE_ENTRIES;
    // Any log entry triggers the assignment.
    log.run(Command::Tick);
    assert_eq!(
        (addresses(&log), log.state.mesh().unaddressed_count()),
        (3, 0)
    );
    assert_eq!(log.state.mesh().index(), log.index);
}

#[test]
fn settings_that_take_addresses_from_services_are_skipped() {
    let mut log = TestLog::new();
    let wide = k8s_settings(1, "{vipRange: {v4: 10.9.0.0/23}}");
    observe(&mut log, wide);
    assert_eq!(observe(&mut log, too_many_services()).skipped, 0);
    let narrow = k8s_settings(2, "{vipRange: {v4: 10.8.0.0/24}}");
    assert_eq!(observe(&mut log, narrow).skipped, 1);
    assert_eq!(log.state.mesh().vips().len(), 255);
    // Kubernetes still manages the settings.
    let fixed = k8s_settings(3, "{vipRange: {v4: 10.8.0.0/23}}");
    assert_eq!(observe(&mut log, fixed).skipped, 0);
}

#[test]
fn wider_range_assigns_the_missing_virtual_ips() {
    let mut log = TestLog::new();
    observe(&mut log, k8s_settings(1, "{vipRange: {v4: 10.9.0.0/24}}"));
    observe(&mut log, too_many_services());
    let before = log.state.mesh().vips().clone();
    assert_eq!(before.len(), 254);
    let wide = k8s_settings(2, "{vipRange: {v4: 10.9.0.0/23}}");
    assert_eq!(observe(&mut log, wide).skipped, 0);
    let after = log.state.mesh().vips();
    assert_eq!(after.len(), 255);
    assert!(
        before
            .iter()
            .all(|(name, vip)| after.get(name) == Some(vip))
    );
}

#[test]
fn reused_cluster_ip_belongs_to_the_newer_service_after_restart_too() {
    let mut log = TestLog::new();
    observe(&mut log, shop(1));
    // Kubernetes reassigns the address before the deletion of `web` is observed.
    let next = Observe {
        term: 1,
        objects: vec![k8s_service("api", "10.96.0.7", source("s2", 8))],
        ..Observe::default()
    };
    observe(&mut log, next);
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let restarted = TestLog {
        state: State::decode(&bytes[..]).unwrap(),
        ..log
    };
    for mut log in [log, restarted] {
        let owner = |log: &TestLog| {
            let owner = log.state.mesh().vip_owner(&"10.96.0.7".parse().unwrap());
            owner.map(|service| service.name.clone())
        };
        assert_eq!(owner(&log).as_deref(), Some("api"));
        let deletion = Observe {
            term: 1,
            deleted_objects: vec![key("web")],
            ..Observe::default()
        };
        observe(&mut log, deletion);
        assert_eq!(owner(&log).as_deref(), Some("api"));
    }
}

#[test]
fn snapshot_includes_the_synced_state() {
    let mut log = TestLog::new();
    observe(&mut log, shop(3));
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    // Raft terms restart in a new cluster.
    assert_eq!(log.state.restored("c2", 9).observed_term(), 0);
}

#[test]
fn replay_yields_the_same_state_and_omits_only_the_pod_events_of_a_large_mesh() {
    let pods = (0..MAX_REPLAYED_INSTANCES).map(|it| pod(&format!("p{it}"), source("p", 1)));
    let mut batches = [
        shop(0),
        Observe::default(),
        Observe::default(),
        Observe::default(),
    ];
    batches[1].pods = pods.collect();
    batches[2].deleted_pods = vec![Name::new("shop", "p0")];
    batches[3].deleted_objects = vec![key("web")];
    let (mut applied, mut replayed) = (TestLog::new().state, TestLog::new().state);
    for (index, batch) in (2..).zip(batches) {
        let proposal = Proposal {
            author: "c1".to_owned(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: Command::Observe(batch),
        };
        applied.apply(index, &proposal);
        replayed.replay(index, &proposal);
    }
    assert!(applied == replayed);
    let [config, endpoints] = applied.changes().lists().map(|it| it.len());
    assert_eq!(
        replayed.changes().lists().map(|it| it.len()),
        [config, endpoints - 1]
    );
}
