#![allow(clippy::unwrap_used)]

use parking_lot::Mutex;
use std::net::IpAddr;

use http::StatusCode;
use serde_json::json;

use super::deployed::{DeployedGateway, has_cluster_policy};
use super::objects::{GatewayPlan, LOCAL_POLICY_LEVEL, LiveReplicas, OwnedKind};
use super::owned::OwnedObjects;
use super::*;
use crate::stub;
use crate::sync::pending::ObservedItem;
use crate::sync::resource_index::ResourceIndex;
use controller_model::gateway::resolve;
use controller_model::testing::TestLog;
use controller_model::{Command, Kind, Name, Observe};

#[derive(Debug)]
struct BarePods;

impl GatewayPods for BarePods {
    fn template(
        &self,
        _: &str,
        annotations: &BTreeMap<String, String>,
        _: &Value,
    ) -> Result<Value, String> {
        let image = annotations.get("config.maille.dev/proxy-image");
        Ok(json!({"spec": {"containers": [{"name": "maille-proxy", "image": image}]}}))
    }

    fn repository(&self) -> &str {
        "registry.test/maille-proxy"
    }

    fn resources(&self, configured: &ContainerResources, _: &ResourcePolicy) -> Value {
        json!(configured)
    }
}

/// Returns the desired objects of a Gateway with HTTP listeners on `ports`.
fn desired(ports: &[u16], spec: Value) -> BTreeMap<OwnedKind, Option<Value>> {
    desired_with(ports, spec, json!({}), |_| ())
}

/// Like [`desired`], with `GatewayParameters` and a change to the plan.
fn desired_with(
    ports: &[u16],
    mut spec: Value,
    parameters: Value,
    change: impl FnOnce(&mut GatewayPlan<'_>),
) -> BTreeMap<OwnedKind, Option<Value>> {
    let listener =
        |port: &u16| json!({"name": format!("l{port}"), "port": port, "protocol": "HTTP"});
    spec["listeners"] = ports.iter().map(listener).collect();
    spec["gatewayClassName"] = json!("maille");
    let metadata = json!({"name": "edge", "namespace": "shop", "uid": "u", "resourceVersion": "5"});
    let object = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
    let item = ResourceIndex::default().put(Kind::Gateway, object).unwrap();
    let ObservedItem::Object(observed) = item else {
        panic!("the Gateway was rejected");
    };
    let mut log = TestLog::new();
    log.run(Command::Observe(Observe {
        namespaces: vec!["shop".to_owned()],
        objects: vec![observed],
        ..Observe::default()
    }));
    let (mesh, name) = (log.state.mesh(), Name::new("shop", "edge"));
    let mut gateway = resolve(mesh, &name).unwrap();
    gateway.parameters = serde_json::from_value(parameters).unwrap();
    let config = GatewaysConfig {
        external_ip_ranges: vec!["203.0.113.0/24".parse().unwrap()],
        ..GatewaysConfig::default()
    };
    let mut plan = GatewayPlan {
        gateway: &gateway,
        spec: &mesh.gateways().get(&name).unwrap().object.spec,
        uid: "u",
        config: &config,
        resource_policy: ResourcePolicy::default(),
        live: None,
        level: mesh.level(),
        has_cluster_policy: false,
    };
    change(&mut plan);
    plan.objects(&BarePods, &Value::Null)
        .unwrap()
        .into_iter()
        .collect()
}

#[test]
fn listeners_change_only_the_service() {
    let [mut one, mut two] = [&[80][..], &[80, 8080]].map(|ports| desired(ports, json!({})));
    one.remove(&OwnedKind::Service);
    let service = two.remove(&OwnedKind::Service).flatten().unwrap();
    assert_eq!(service["spec"]["ports"][1]["targetPort"], 8080);
    assert_eq!(one, two);
}

#[test]
fn an_autoscaler_takes_over_without_losing_pods_or_the_budget() {
    let check = |parameters: Value, live: (u32, bool), replicas: Value, has_budget: bool| {
        let (count, is_ours) = live;
        let live = Some(LiveReplicas { count, is_ours });
        let objects = desired_with(&[80], json!({}), parameters, |plan| plan.live = live);
        let deployment = objects[&OwnedKind::Deployment].as_ref().unwrap();
        let budget = &objects[&OwnedKind::PodDisruptionBudget];
        assert_eq!(
            (&deployment["spec"]["replicas"], budget.is_some()),
            (&replicas, has_budget)
        );
    };
    check(json!({}), (3, true), json!(3), true);
    check(json!({}), (5, false), Value::Null, true);
    check(json!({}), (1, false), Value::Null, false);
    check(json!({"replicas": 1}), (5, false), json!(1), false);
    let scaled = json!({"autoscaling": {"minReplicas": 2, "maxReplicas": 4}});
    check(scaled, (1, false), Value::Null, true);
}

#[test]
fn only_a_new_load_balancer_defaults_to_the_local_policy() {
    let check = |parameters: Value, existing_type: &str, expected: Option<&str>| {
        let existing = json!({"spec": {"type": existing_type, "externalTrafficPolicy": "Cluster"}});
        let objects = desired_with(&[80], json!({}), parameters, |plan| {
            plan.has_cluster_policy = has_cluster_policy(&existing);
        });
        let spec = |kind| &objects[&kind].as_ref().unwrap()["spec"];
        let policy = spec(OwnedKind::Service)["externalTrafficPolicy"].as_str();
        assert_eq!(policy, expected);
        let pod = &spec(OwnedKind::Deployment)["template"]["spec"];
        let sleep = &pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"];
        assert_eq!(sleep.is_u64(), policy == Some("Local"));
        assert_eq!(pod["terminationGracePeriodSeconds"], *sleep);
    };
    let explicit = |policy: &str| json!({"externalTrafficPolicy": policy});
    check(json!({}), "", Some("Local"));
    check(json!({}), "NodePort", Some("Local"));
    check(json!({}), "LoadBalancer", None);
    check(explicit("Local"), "LoadBalancer", Some("Local"));
    check(explicit("Cluster"), "", Some("Cluster"));
    check(json!({"serviceType": "NodePort"}), "", None);
    check(json!({"serviceType": "ClusterIP"}), "", None);
}

#[test]
fn parameters_choose_the_version_the_priority_and_the_load_balancer() {
    let parameters = json!({
        "image": {"tag": "1.2.3"}, "priorityClassName": "edge",
        "loadBalancerClass": "example.test/internal", "loadBalancerSourceRanges": ["10.0.0.0/8"],
    });
    let objects = desired_with(&[80], json!({}), parameters.clone(), |_| ());
    let spec = |kind| &objects[&kind].as_ref().unwrap()["spec"];
    let pod = &spec(OwnedKind::Deployment)["template"]["spec"];
    assert_eq!(
        pod["containers"][0]["image"],
        "registry.test/maille-proxy:1.2.3"
    );
    assert_eq!(pod["priorityClassName"], "edge");
    for field in ["loadBalancerClass", "loadBalancerSourceRanges"] {
        assert_eq!(spec(OwnedKind::Service)[field], parameters[field]);
    }
}

#[test]
fn the_local_policy_waits_for_finalization() {
    let mut objects = desired_with(&[80], json!({}), json!({}), |plan| {
        plan.level = LOCAL_POLICY_LEVEL - 1;
    });
    let service = objects.remove(&OwnedKind::Service).flatten().unwrap();
    assert_eq!(service["spec"].get("externalTrafficPolicy"), None);
}

#[test]
fn only_addresses_in_the_configured_ranges_become_external_ips() {
    let addresses = json!([{"value": "198.51.100.10"}, {"value": "203.0.113.10"}]);
    let mut objects = desired(&[80], json!({"addresses": addresses}));
    let service = objects.remove(&OwnedKind::Service).flatten().unwrap();
    assert_eq!(service["spec"]["externalIPs"], json!(["203.0.113.10"]));
    assert_eq!(service["spec"]["loadBalancerIP"], "198.51.100.10");
}

#[test]
fn infrastructure_metadata_reaches_pods_except_for_reserved_keys() {
    let entries = json!({"team": "web", "maille.dev/inject": "enabled"});
    let infrastructure = json!({"labels": entries, "annotations": entries});
    let mut objects = desired(&[80], json!({"infrastructure": infrastructure}));
    let deployment = objects.remove(&OwnedKind::Deployment).flatten().unwrap();
    let pod = &deployment["spec"]["template"]["metadata"];
    assert_eq!(pod["annotations"], json!({"team": "web"}));
    assert_eq!(pod["labels"]["team"], "web");
    assert_eq!(
        pod["labels"]["gateway.networking.k8s.io/gateway-name"],
        "edge"
    );
}

#[test]
fn programmed_needs_usable_addresses_and_a_ready_pod() {
    let check = |ingress: Value, requested: &[&str], ready: u32, expected: &str| {
        let service = json!({
            "spec": {"clusterIPs": ["10.96.0.7"]},
            "status": {"loadBalancer": {"ingress": ingress}},
        });
        let deployment = json!({"status": {"readyReplicas": ready}});
        let requested: Vec<IpAddr> = requested.iter().map(|ip| ip.parse().unwrap()).collect();
        let read = DeployedGateway::read("u", &service, &deployment, Some(&requested), None);
        let addresses = read.addresses.iter();
        let addresses = addresses.map(|address| address["value"].as_str().unwrap());
        let reason = read.problem.as_ref().map(|(reason, _)| *reason);
        assert_eq!(
            addresses.chain(reason).collect::<Vec<_>>().join(" "),
            expected
        );
    };
    let assigned = || json!([{"ip": "192.0.2.1"}, {"hostname": "edge.example"}]);
    check(json!([]), &[], 0, "10.96.0.7 Pending");
    check(assigned(), &[], 1, "192.0.2.1 edge.example");
    check(assigned(), &["192.0.2.1"], 1, "192.0.2.1");
    check(assigned(), &["192.0.2.2"], 1, "AddressNotUsable");
}

#[tokio::test]
async fn existing_object_is_written_once_and_only_by_its_owner() {
    let writes = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&writes);
    let client = stub::client(move |_, sent| {
        *counted.lock() += usize::from(!sent.is_null());
        let owner = json!({"apiVersion": "v1", "kind": "Gateway", "name": "edge", "uid": "ours"});
        let metadata = json!({
            "name": "edge-maille", "namespace": "shop", "uid": "s", "resourceVersion": "7",
            "ownerReferences": [owner],
        });
        (StatusCode::OK, json!({"metadata": metadata}))
    });
    let mut owned = OwnedObjects::new(&client);
    let name = Name::new("shop", "edge-maille");
    let attempts = [("theirs", false, 0), ("ours", true, 1), ("ours", true, 1)];
    for (owner, is_applied, count) in attempts {
        let result = owned
            .apply(OwnedKind::Service, &name, owner, json!({}))
            .await;
        assert_eq!((result.is_ok(), *writes.lock()), (is_applied, count));
    }
}
