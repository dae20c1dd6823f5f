//! What was observed in Kubernetes: by term and version, and beside what people write.

use super::{Log, instance, puts, service};
use crate::model::limits::VIP_QUARANTINE_ENTRIES;
use crate::model::{
    Applied, Command, Health, Instance, Kind, Name, ObjectKey, Observe, ObservedObject,
    RefusalCode, Source, State,
    command::{EndInstances, InstanceEnd},
};

pub(crate) fn source(uid: &str, version: u64) -> Source {
    Source {
        uid: uid.to_owned(),
        version,
    }
}

/// A service as it was observed, with an address of Kubernetes'.
pub(crate) fn observed(name: &str, address: &str, source: Source) -> ObservedObject {
    let json = format!(
        r#"{{"apiVersion":"v1","kind":"Service","metadata":{{"name":"{name}","namespace":"shop"}},"spec":{{"selector":{{"app":"web"}},"ports":[{{"port":80,"targetPort":8080}}],"clusterIPs":["{address}"]}}}}"#
    );
    ObservedObject {
        key: key(name),
        json,
        source,
    }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(Kind::Service, Name::new("shop", name))
}

pub(crate) fn pod(name: &str, source: Source) -> Instance {
    Instance {
        name: Name::new("shop", name),
        ports: Vec::new(),
        generation: 0,
        other_ports: Some(Health::Healthy as i32),
        source: Some(source),
        ..instance(name, 0)
    }
}

/// An observation of a whole little shop.
pub(crate) fn shop(term: u64) -> Observe {
    Observe {
        term,
        namespaces: vec!["shop".to_owned()],
        objects: vec![observed("web", "10.96.0.7", source("s1", 5))],
        pods: vec![pod("web-1", source("p1", 6))],
        ..Observe::default()
    }
}

/// The same with a headless service: DNS answers the pod's address.
pub(crate) fn headless_shop(term: u64) -> Observe {
    let mut all = shop(term);
    let json = &mut all.objects[0].json;
    *json = json.replace(r#","clusterIPs":["10.96.0.7"]"#, "");
    all
}

fn observe(log: &mut Log, observe: Observe) -> Applied {
    log.run(Command::Observe(observe))
}

fn refusal(applied: &Applied) -> Option<RefusalCode> {
    applied.refusal.as_ref().map(|refusal| refusal.code())
}

#[test]
fn a_pod_is_an_endpoint_of_every_port_of_the_services_that_select_it() {
    let mut log = Log::new();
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
fn what_is_not_ready_gets_traffic_where_the_service_says_so() {
    let mut log = Log::new();
    let mut all = shop(1);
    all.pods[0].other_ports = Some(Health::Unhealthy as i32);
    observe(&mut log, all.clone());
    let health = |log: &Log| log.state.mesh().endpoints(&Name::new("shop", "web"), 80)[0].health;
    assert_eq!(health(&log), Health::Unhealthy);
    let json = &mut all.objects[0].json;
    *json = json.replace(
        r#""clusterIPs""#,
        r#""publishNotReadyAddresses":true,"clusterIPs""#,
    );
    observe(&mut log, all);
    assert_eq!(health(&log), Health::Healthy);
}

#[test]
fn what_not_every_controller_reads_is_skipped_by_all_of_them() {
    let mut log = Log::new();
    let mut all = shop(1);
    let json = &mut all.objects[0].json;
    *json = json.replace(
        r#""namespace":"shop""#,
        r#""namespace":"shop","labels":{"next-level":"yes"}"#,
    );
    assert_eq!(observe(&mut log, all.clone()).skipped, 1);
    log.raise();
    assert_eq!(observe(&mut log, all).skipped, 0);
}

#[test]
fn a_deposed_observer_does_not_write_last() {
    let mut log = Log::new();
    observe(&mut log, shop(4));
    let mut late = shop(3);
    late.objects[0] = observed("web", "10.96.0.8", source("s1", 9));
    let before = log.state.clone();
    let applied = observe(&mut log, late);
    assert_eq!(refusal(&applied), Some(RefusalCode::Superseded));
    assert_eq!(log.state.mesh(), before.mesh());
    assert_eq!(log.state.observed_term(), 4);
}

#[test]
fn an_older_version_is_skipped_and_an_object_made_anew_is_not() {
    let mut log = Log::new();
    observe(&mut log, shop(1));
    let again = |uid, version| Observe {
        objects: vec![observed("web", "10.96.0.8", source(uid, version))],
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
fn only_kubernetes_writes_in_its_namespaces() {
    let mut log = Log::new();
    observe(&mut log, shop(1));
    let yaml = service("web").replace("name: web}", "name: web, namespace: shop}");
    let applied = log.run(puts(&yaml));
    assert_eq!(refusal(&applied), Some(RefusalCode::Conflict));
    let text = &applied.refusal.unwrap().message;
    assert!(text.contains("kubectl"), "{text}");
    assert_eq!(
        refusal(&log.delete(Kind::Service, "shop", "web")),
        Some(RefusalCode::Conflict)
    );
    // A route of the mesh's own language is nobody's yet.
    let own = log.put(&service("own"));
    assert_eq!(own.refusal, None);
}

#[test]
fn a_route_of_kubernetes_to_a_port_that_never_was_holds_nobody_up() {
    let mut log = Log::new();
    log.put(&service("web")).accepted().unwrap();
    let json = r#"{"apiVersion":"gateway.networking.k8s.io/v1","kind":"HTTPRoute","metadata":{"name":"far","namespace":"shop"},"spec":{"parentRefs":[{"kind":"Service","name":"web","namespace":"default","port":80,"sectionName":"other"}],"rules":[{}]}}"#;
    let mut all = shop(1);
    all.objects.push(ObservedObject {
        key: ObjectKey::new(Kind::HttpRoute, Name::new("shop", "far")),
        json: json.to_owned(),
        source: source("r1", 7),
    });
    assert_eq!(observe(&mut log, all).skipped, 0);
    let moved = service("web").replace("port: 80,", "port: 90,");
    log.put(&moved).accepted().unwrap();
}

#[test]
fn a_namespace_in_which_people_wrote_stays_theirs() {
    let mut log = Log::new();
    let yaml = service("web").replace("name: web}", "name: web, namespace: shop}");
    log.put(&yaml);
    let applied = observe(&mut log, shop(1));
    assert_eq!(applied.skipped, 3);
    assert!(!log.state.mesh().is_of_kubernetes("shop"));
    assert!(log.state.mesh().instances().is_empty());
}

#[test]
fn a_pod_is_not_ended_nor_taken_over_by_a_host() {
    let mut log = Log::new();
    observe(&mut log, shop(1));
    let name = Name::new("shop", "web-1");
    let end = InstanceEnd {
        name: name.clone(),
        generation: 0,
    };
    let applied = log.run(Command::EndInstances(EndInstances { ends: vec![end] }));
    assert_eq!(applied.skipped, 1);
    let host = Instance {
        name: name.clone(),
        ..instance("web-1", 7)
    };
    let applied = log.run(Command::Register(host));
    assert_eq!(refusal(&applied), Some(RefusalCode::Conflict));
    assert!(
        log.state.mesh().instances()[&name]
            .instance
            .source
            .is_some()
    );
}

#[test]
fn a_host_that_was_there_first_keeps_its_name() {
    let mut log = Log::new();
    let host = Instance {
        name: Name::new("shop", "web-1"),
        ..instance("web-1", 7)
    };
    log.run(Command::Register(host));
    assert_eq!(observe(&mut log, shop(1)).skipped, 1);
    let known = &log.state.mesh().instances()[&Name::new("shop", "web-1")];
    assert_eq!(known.instance.generation, 7);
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
fn a_namespace_that_is_gone_takes_all_with_it() {
    let mut log = Log::new();
    let empty = log.state.mesh().clone();
    observe(&mut log, shop(1));
    let gone = Observe {
        term: 1,
        gone_namespaces: vec!["shop".to_owned()],
        ..Observe::default()
    };
    observe(&mut log, gone);
    let mesh = log.state.mesh();
    assert!(!mesh.is_of_kubernetes("shop"));
    assert_eq!(
        (mesh.services(), mesh.instances()),
        (empty.services(), empty.instances())
    );
    assert!(log.state.observed().is_empty());
    assert_eq!(mesh.vip_owner(&"10.96.0.7".parse().unwrap()), None);
}

/// The mesh's settings as a person writes them.
pub(crate) fn own_settings(spec: &str) -> Command {
    puts(&format!(
        "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default}}\nspec: {spec}\n"
    ))
}

/// The same as they were observed.
fn settings(version: u64, spec: &str) -> Observe {
    let Command::WriteObjects(write) = own_settings(spec) else {
        unreachable!()
    };
    let put = write.puts.into_iter().next().unwrap();
    Observe {
        term: 1,
        objects: vec![ObservedObject {
            key: put.key,
            json: put.json,
            source: source("settings", version),
        }],
        ..Observe::default()
    }
}

/// A shop with one service more than a /24 has virtual addresses for; `web` is the last by name.
pub(crate) fn crowd() -> Observe {
    let mut all = shop(1);
    for number in 0..254 {
        let (name, address) = (format!("s{number:03}"), format!("10.96.1.{number}"));
        all.objects
            .push(observed(&name, &address, source(&name, 1)));
    }
    all
}

#[test]
fn a_service_for_which_no_address_is_left_goes_without_until_one_is_free() {
    let mut log = Log::new();
    let range = settings(1, "{vipRange: {v4: 10.9.0.0/24}}");
    assert_eq!(observe(&mut log, range).skipped, 0);
    let applied = observe(&mut log, crowd());
    assert_eq!((refusal(&applied), applied.skipped), (None, 0));
    let web = Name::new("shop", "web");
    let addresses = |log: &Log| log.state.mesh().addresses_of(&web).len();
    // Kubernetes' own.
    assert_eq!(addresses(&log), 1);
    assert_eq!(log.state.mesh().unaddressed(), 1);
    assert_eq!(log.state.mesh().instances().len(), 1);

    // All else goes on: settings that take nobody's address, too.
    let strict = "{vipRange: {v4: 10.9.0.0/24}, mtls: {mode: Strict}}";
    assert_eq!(observe(&mut log, settings(2, strict)).skipped, 0);
    let own = log.put(&service("own"));
    assert_eq!(refusal(&own), Some(RefusalCode::Exhausted));

    let gone = Observe {
        term: 1,
        gone_objects: vec![key("s000")],
        ..Observe::default()
    };
    observe(&mut log, gone);
    assert_eq!(addresses(&log), 1);
    log.index += VIP_QUARANTINE_ENTRIES;
    // Whatever comes next in the log.
    log.run(Command::Tick);
    assert_eq!((addresses(&log), log.state.mesh().unaddressed()), (3, 0));
    assert_eq!(log.state.mesh().index(), log.index);
}

#[test]
fn settings_are_not_taken_that_cost_services_their_addresses() {
    let mut log = Log::new();
    let wide = settings(1, "{vipRange: {v4: 10.9.0.0/23}}");
    observe(&mut log, wide);
    assert_eq!(observe(&mut log, crowd()).skipped, 0);
    let narrow = settings(2, "{vipRange: {v4: 10.8.0.0/24}}");
    assert_eq!(observe(&mut log, narrow).skipped, 1);
    assert_eq!(log.state.mesh().vips().len(), 255);
    // Kubernetes is still who writes them.
    let mended = settings(3, "{vipRange: {v4: 10.8.0.0/23}}");
    assert_eq!(observe(&mut log, mended).skipped, 0);
}

#[test]
fn a_wider_range_has_addresses_for_those_without() {
    let mut log = Log::new();
    observe(&mut log, settings(1, "{vipRange: {v4: 10.9.0.0/24}}"));
    observe(&mut log, crowd());
    let before = log.state.mesh().vips().clone();
    assert_eq!(before.len(), 254);
    let wide = settings(2, "{vipRange: {v4: 10.9.0.0/23}}");
    assert_eq!(observe(&mut log, wide).skipped, 0);
    let now = log.state.mesh().vips();
    assert_eq!(now.len(), 255);
    assert!(before.iter().all(|(name, vip)| now.get(name) == Some(vip)));
}

#[test]
fn an_address_that_two_services_had_is_the_later_ones_after_a_restart_too() {
    let mut log = Log::new();
    observe(&mut log, shop(1));
    // Kubernetes gives the address away again before anybody has said that `web` is gone.
    let next = Observe {
        term: 1,
        objects: vec![observed("api", "10.96.0.7", source("s2", 8))],
        ..Observe::default()
    };
    observe(&mut log, next);
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let restarted = Log {
        state: State::decode(&bytes[..]).unwrap(),
        ..log
    };
    for mut log in [log, restarted] {
        let owner = |log: &Log| {
            let owner = log.state.mesh().vip_owner(&"10.96.0.7".parse().unwrap());
            owner.map(|service| service.name.clone())
        };
        assert_eq!(owner(&log).as_deref(), Some("api"));
        let gone = Observe {
            term: 1,
            gone_objects: vec![key("web")],
            ..Observe::default()
        };
        observe(&mut log, gone);
        assert_eq!(owner(&log).as_deref(), Some("api"));
    }
}

#[test]
fn a_snapshot_holds_what_was_observed() {
    let mut log = Log::new();
    observe(&mut log, shop(3));
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    // In another cluster the terms begin anew.
    assert_eq!(log.state.restored("c2", 9).observed_term(), 0);
}
