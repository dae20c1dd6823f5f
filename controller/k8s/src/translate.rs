//! Translation of Services and Pods into the mesh's model. Omits ExternalName Services, and
//! sets aside the ports that the mesh cannot carry.

pub(super) mod endpoint_slices;
mod exposure;
mod owner;
pub(super) mod pod_fields;
pub(super) mod reference_grant;
pub(super) mod routes;
pub(super) mod topology;

use controller_model::kinds::{DEFAULT_AFFINITY_SECONDS, KubernetesOnly, OtherPort};
use controller_model::services::scope::ServiceScope;
use std::collections::BTreeMap;
use std::net::IpAddr;
use xds_api::enrolment::STEP_LABEL;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use serde::Deserialize;
use serde::de::IntoDeserializer;
use serde::de::value::{Error as ValueError, StrDeserializer};

use controller_model::kinds::{
    AccessLog, Metadata, Object, PortRef, ServicePort, ServiceSpec, ServiceType, TransportProtocol,
};
use controller_model::limits::{MAX_INSTANCE_LABELS, MAX_INSTANCE_PORTS};
use controller_model::services::slices::SERVICE_NAME_LABEL as SERVICE;
use controller_model::{
    EnvoyListeners, Health, Instance, InstancePort, K8sSource, Kind, MeshMode, Name, ObjectKey,
    ObservedObject, Protocol,
};
use exposure::{exposure, host_ports, node_addresses};
use xds_api::application_ports::{MAX_REDIRECTED_PORTS_LEN, REDIRECTED_PORTS_ANNOTATION};
use xds_api::ports;

/// The annotation in which the injector records the kind of a pod's sidecar.
const INJECTED: &str = "maille.dev/injected";
/// The name of that sidecar's container.
const SIDECAR: &str = "maille-proxy";
/// The annotation that configures that sidecar's inbound access log.
const ACCESS_LOG: &str = "maille.dev/access-log";
/// The pod annotation with the Services that its Envoy gets.
const SCOPE: &str = "maille.dev/scope";
/// The port on which sidecars accept mesh connections.
const MESH_PORT: u32 = ports::MESH as u32;
/// The port on which a sidecar accepts its application's outbound connections.
const OUTBOUND_PORT: u32 = ports::OUTBOUND as u32;
const REGION: &str = "topology.kubernetes.io/region";
/// The node label that names its zone.
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";
/// Kubernetes has no limit, but every Envoy needs a 100 KiB listener for each port and address, so
/// one Service could exhaust their memory. Further ports are reached in plaintext.
const MAX_SERVICE_PORTS: usize = 256;
/// `spec.clusterIP` of a headless service.
const HEADLESS: &str = "None";

/// Returns an object's UID and resource version, or `None` if the API server omitted them.
pub(super) fn source(metadata: &ObjectMeta) -> Option<K8sSource> {
    Some(K8sSource {
        uid: metadata.uid.clone()?,
        version: metadata.resource_version.as_ref()?.parse().ok()?,
    })
}

/// Returns an object's namespaced name.
pub(super) fn name(metadata: &ObjectMeta) -> Option<Name> {
    let namespace = metadata.namespace.clone()?;
    Some(Name::new(namespace, metadata.name.clone()?))
}

/// Translates a Service. Returns `None` if the mesh cannot carry any of it.
pub(super) fn service(service: &core::Service) -> Option<ObservedObject> {
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    let name = name(&service.metadata)?;
    let ports = spec.ports.iter().flatten().filter_map(port);
    let mut ports: Vec<ServicePort> = ports.take(MAX_SERVICE_PORTS).collect();
    if ports.is_empty() {
        return None;
    }
    let mut selector = spec.selector.clone().unwrap_or_default();
    if selector.is_empty() {
        // Its endpoints come from manual EndpointSlices, which map each port name to a number.
        selector.insert(SERVICE.to_owned(), name.name.clone());
        for port in &mut ports {
            port.target_port = Some(PortRef::Name(port.name.clone()));
        }
    }
    let addresses = spec.cluster_ips.iter().flatten();
    let addresses = addresses.filter(|address| *address != HEADLESS);
    let object = Object {
        metadata: Metadata {
            name: name.name.clone(),
            namespace: name.namespace.clone(),
            labels: service.metadata.labels.clone().unwrap_or_default(),
            ..Metadata::default()
        },
        spec: ServiceSpec {
            service_type: ServiceType::ClusterIP,
            selector,
            exposure: exposure(service, &ports),
            kubernetes_only: kubernetes_only(spec),
            ports,
            cluster_ips: addresses.filter_map(|item| item.parse().ok()).collect(),
            publish_not_ready_addresses: spec.publish_not_ready_addresses.unwrap_or(false),
            session_affinity: parse_enum(spec.session_affinity.as_deref()).unwrap_or_default(),
            traffic_distribution: parse_enum(spec.traffic_distribution.as_deref()),
            internal_traffic_policy: parse_enum(spec.internal_traffic_policy.as_deref())
                .unwrap_or_default(),
        },
    };
    Some(ObservedObject {
        key: ObjectKey::new(Kind::Service, name),
        json: object.to_json(),
        source: source(&service.metadata)?,
        manager: manager(&service.metadata),
    })
}

fn kubernetes_only(spec: &core::ServiceSpec) -> KubernetesOnly {
    let other_port = |port: &core::ServicePort| {
        Some(OtherPort {
            name: port.name.clone().unwrap_or_default(),
            port: port.port.try_into().ok()?,
            protocol: port.protocol.clone().filter(|name| name != "TCP")?,
        })
    };
    let other_ports = spec.ports.iter().flatten().filter_map(other_port);
    let affinity = spec.session_affinity_config.as_ref();
    let seconds = affinity.and_then(|it| it.client_ip.as_ref()?.timeout_seconds?.try_into().ok());
    KubernetesOnly {
        other_ports: other_ports.take(MAX_SERVICE_PORTS).collect(),
        affinity_seconds: seconds
            .filter(|it| *it != DEFAULT_AFFINITY_SECONDS)
            .unwrap_or(0),
    }
}

/// Returns the field manager of an object's last change, other than to its status.
pub(super) fn manager(metadata: &ObjectMeta) -> String {
    let entries = metadata.managed_fields.iter().flatten();
    let of_spec =
        entries.filter(|entry| entry.subresource.as_deref().unwrap_or_default().is_empty());
    let last = of_spec.max_by_key(|entry| &entry.time);
    last.and_then(|entry| entry.manager.clone())
        .unwrap_or_default()
}

/// Returns how many of a Service's ports exceed the limit.
pub(super) fn dropped_ports(service: &core::Service) -> usize {
    let spec = service.spec.iter();
    let ports = spec.flat_map(|spec| spec.ports.iter().flatten());
    let tcp_ports = ports.filter_map(port).count();
    tcp_ports.saturating_sub(MAX_SERVICE_PORTS)
}

fn port(port: &core::ServicePort) -> Option<ServicePort> {
    if port.protocol.as_deref().is_some_and(|item| item != "TCP") {
        return None;
    }
    let target = match &port.target_port {
        None => None,
        Some(IntOrString::Int(number)) => Some(PortRef::Number(u16::try_from(*number).ok()?)),
        Some(IntOrString::String(name)) => Some(PortRef::Name(name.clone())),
    };
    Some(ServicePort {
        name: port.name.clone().unwrap_or_default(),
        port: u16::try_from(port.port).ok()?,
        target_port: target,
        app_protocol: parse_enum(port.app_protocol.as_deref()),
        protocol: TransportProtocol::Tcp,
    })
}

/// Parses a Kubernetes enum value, if the mesh knows it. An unknown protocol is auto-detected.
fn parse_enum<'a, T: Deserialize<'a>>(value: Option<&'a str>) -> Option<T> {
    let text: StrDeserializer<'a, ValueError> = value?.into_deserializer();
    T::deserialize(text).ok()
}

/// Returns a node's `<region>/<zone>`, or an empty string if it has neither label.
pub(super) fn locality(node: &core::Node) -> String {
    let label = |key: &str| node.labels().get(key).map_or("", String::as_str);
    match (label(REGION), label(ZONE)) {
        ("", "") => String::new(),
        (region, zone) => format!("{region}/{zone}"),
    }
}

/// Translates a pod, unless it has terminated. A pod without an address is included only if it has
/// a sidecar, which may request its config before the kubelet reports the address.
///
/// Only the fields of [`pod_fields::PodFields`] are set.
pub(super) fn pod(pod: &core::Pod, trust_domain: &str, locality: &str) -> Option<Instance> {
    let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
    let has_terminated = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    if has_terminated {
        return None;
    }
    let pod_ips = status.pod_ips.iter().flatten();
    let addresses: Vec<IpAddr> = pod_ips.filter_map(|item| item.ip.parse().ok()).collect();
    let injected = pod.annotations().get(INJECTED);
    let access_log = pod.annotations().get(ACCESS_LOG);
    // A `hostNetwork` pod has no sidecar, whatever its annotations say.
    let is_host_network = spec.host_network.unwrap_or(false);
    let mesh = match injected.map(String::as_str) {
        Some("native") if !is_host_network => MeshMode::Native,
        Some("envoy") if !is_host_network => MeshMode::Envoy,
        _ => MeshMode::None,
    };
    let is_meshed = mesh != MeshMode::None;
    // The node daemon's proxy needs its config before it gets traffic, and after.
    let has_proxy = is_meshed || (pod.labels().contains_key(STEP_LABEL) && !is_host_network);
    if addresses.is_empty() && !(is_meshed && spec.node_name.is_some()) {
        return None;
    }
    let name = name(&pod.metadata)?;
    let mut conditions = status.conditions.iter().flatten();
    let is_serving = conditions.any(|item| item.type_ == "Ready" && item.status == "True");
    let is_terminating = pod.metadata.deletion_timestamp.is_some();
    let health = if is_serving && !is_terminating {
        Health::Healthy
    } else {
        Health::Unhealthy
    };
    let account = spec.service_account_name.as_deref().unwrap_or("default");
    let identity = format!("spiffe://{trust_domain}/ns/{}/sa/{account}", name.namespace);
    let mut labels = labels(&pod.metadata);
    let inits = spec.init_containers.iter().flatten();
    if inits.chain(&spec.containers).any(|it| it.name == SIDECAR) {
        // A copy of this label must not suspend a sidecar's policies.
        labels.remove(STEP_LABEL);
    }
    let redirected_ports = pod.annotations().get(REDIRECTED_PORTS_ANNOTATION);
    let redirected_ports =
        redirected_ports.filter(|ports| is_meshed && ports.len() <= MAX_REDIRECTED_PORTS_LEN);
    let scope = pod
        .annotations()
        .get(SCOPE)
        .filter(|list| is_meshed && ServiceScope::parse_list(list, &name.namespace).is_ok());
    Some(Instance {
        addresses: addresses.iter().map(ToString::to_string).collect(),
        labels: labels.into(),
        ports: ports(spec, health, mesh == MeshMode::Envoy),
        mesh: mesh as i32,
        mesh_port: if is_meshed { MESH_PORT } else { 0 },
        locality: locality.to_owned(),
        identity: if has_proxy { identity } else { String::new() },
        generation: 0,
        envoy: (mesh == MeshMode::Envoy).then(|| Box::new(envoy_listeners(&addresses))),
        other_ports: Some(health as i32),
        source: Some(source(&pod.metadata)?),
        access_log: access_log
            .and_then(|name| AccessLog::from_name(name))
            .map(|format| format as i32),
        node: spec.node_name.clone().unwrap_or_default(),
        draining: is_serving && is_terminating,
        node_addresses: node_addresses(status),
        owner: owner::owner(pod).map(Box::new),
        linkerd_domain: None,
        redirected_ports: redirected_ports.cloned().unwrap_or_default(),
        host_ports: if is_meshed {
            host_ports(spec, status)
        } else {
            Vec::new()
        },
        verified_address: String::new(),
        scope: scope.cloned().unwrap_or_default(),
        name,
        reported_digest: Vec::new(),
        silence: None,
        unnamed_ports: unnamed_ports(spec, mesh),
    })
}

/// Returns the addresses that an injected Envoy binds. One unavailable address makes it reject the
/// whole listener, so IPv6 is included only if the pod has an IPv6 address.
fn envoy_listeners(addresses: &[IpAddr]) -> EnvoyListeners {
    let has_v6 = addresses.iter().any(IpAddr::is_ipv6);
    let binds = |v4: &str, v6: &str, port: u32| {
        let v6 = has_v6.then(|| format!("{v6}:{port}"));
        [format!("{v4}:{port}")].into_iter().chain(v6).collect()
    };
    EnvoyListeners {
        mesh: binds("0.0.0.0", "[::]", MESH_PORT),
        outbound: binds("127.0.0.1", "[::1]", OUTBOUND_PORT),
    }
}

/// Returns the first labels, up to a limit that no selector exceeds. Drops the label reserved for
/// EndpointSlice endpoints.
pub(super) fn labels(metadata: &ObjectMeta) -> BTreeMap<String, String> {
    let all = metadata.labels.iter().flatten();
    let retained = all
        .filter(|(key, _)| *key != SERVICE)
        .take(MAX_INSTANCE_LABELS);
    retained
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Returns the named ports of containers and native sidecars, which a Service may target by name.
/// Envoy accepts traffic only on configured ports, so `include_unnamed` adds the other ports.
fn ports(spec: &core::PodSpec, health: Health, include_unnamed: bool) -> Vec<InstancePort> {
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|item| item.restart_policy.as_deref() == Some("Always"));
    let ports = spec.containers.iter().chain(sidecars);
    let ports = ports.flat_map(|container| container.ports.iter().flatten());
    let named = ports.filter_map(|port| {
        let tcp = port.protocol.as_deref().is_none_or(|item| item == "TCP");
        let number = u16::try_from(port.container_port).ok().filter(|_| tcp)?;
        Some(InstancePort {
            name: port.name.clone().or(include_unnamed.then(String::new))?,
            port: number.into(),
            protocol: Protocol::Detect as i32,
            health: health as i32,
            app_address: String::new(),
            last_failure: String::new(),
            was_never_healthy: false,
        })
    });
    named.take(MAX_INSTANCE_PORTS).collect()
}

/// Returns the declared ports that [`ports`] omits for a pod with this proxy.
fn unnamed_ports(spec: &core::PodSpec, mesh: MeshMode) -> Vec<u32> {
    if mesh == MeshMode::Envoy {
        return Vec::new();
    }
    let all = ports(spec, Health::Unknown, true).into_iter();
    let unnamed = all.filter(|port| port.name.is_empty());
    unnamed.map(|port| port.port).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn read_service(spec: Value) -> Option<ObservedObject> {
        let metadata =
            json!({"name": "web", "namespace": "shop", "uid": "u1", "resourceVersion": "7"});
        service(&serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap())
    }

    fn read_pod(change: impl FnOnce(&mut Value)) -> Option<Instance> {
        let ports = json!([{"name": "web", "containerPort": 8080}, {"containerPort": 9}, {"name": "dns", "containerPort": 53, "protocol": "UDP"}]);
        let mut object = json!({
            "metadata": {"name": "web-1", "namespace": "shop", "uid": "u2", "resourceVersion": "8", "labels": {"app": "web"}},
            "spec": {"nodeName": "n1", "serviceAccountName": "web", "containers": [{"name": "app", "ports": ports}]},
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.7"}, {"ip": "fd00::7"}], "conditions": [{"type": "Ready", "status": "True"}]},
        });
        change(&mut object);
        let fields: pod_fields::PodFields = serde_json::from_value(object).unwrap();
        pod(&fields.into(), "test.mesh", "eu/a")
    }

    #[test]
    fn service_separates_what_the_mesh_can_carry() {
        let ports = json!([
            {"name": "http", "port": 80, "targetPort": "web", "appProtocol": "http"},
            {"name": "odd", "port": 81, "targetPort": 8081, "appProtocol": "mongo"},
            {"name": "dns", "port": 53, "protocol": "UDP"},
        ]);
        let observed = read_service(json!({
            "selector": {"app": "web"}, "ports": ports, "clusterIP": "10.96.0.7",
            "clusterIPs": ["10.96.0.7", "fd00:96::7"], "sessionAffinity": "None", "internalTrafficPolicy": "Cluster",
            "trafficDistribution": "PreferAnother",
        }));
        let observed = observed.unwrap();
        assert_eq!(
            observed.source,
            K8sSource {
                uid: "u1".to_owned(),
                version: 7
            }
        );
        let stored: Value = serde_json::from_str(&observed.json).unwrap();
        assert_eq!(
            stored["spec"],
            json!({
                "selector": {"app": "web"},
                "ports": [
                    {"name": "http", "port": 80, "targetPort": "web", "appProtocol": "http"},
                    {"name": "odd", "port": 81, "targetPort": 8081},
                ],
                "clusterIPs": ["10.96.0.7", "fd00:96::7"],
                "kubernetesOnly": {"otherPorts": [{"name": "dns", "port": 53, "protocol": "UDP"}]},
            })
        );
    }

    #[test]
    fn service_ports_are_capped() {
        let ports = (1..=10_000).map(|port| json!({"name": format!("p{port}"), "port": port}));
        let spec = json!({"ports": ports.collect::<Vec<_>>()});
        let object = serde_json::from_value(json!({"spec": spec})).unwrap();
        assert_eq!(dropped_ports(&object), 10_000 - MAX_SERVICE_PORTS);
        let observed = read_service(spec);
        let stored: Value = serde_json::from_str(&observed.unwrap().json).unwrap();
        assert_eq!(
            stored["spec"]["ports"].as_array().unwrap().len(),
            MAX_SERVICE_PORTS
        );
    }

    #[test]
    fn service_affinity_and_traffic_policies_are_translated() {
        let ports = json!([{"port": 80}]);
        let observed = read_service(json!({
            "ports": ports, "sessionAffinity": "ClientIP", "trafficDistribution": "PreferSameNode", "internalTrafficPolicy": "Local",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}},
        }));
        let stored: Value = serde_json::from_str(&observed.unwrap().json).unwrap();
        assert_eq!(stored["spec"]["sessionAffinity"], "ClientIP");
        assert_eq!(stored["spec"]["trafficDistribution"], "PreferSameNode");
        assert_eq!(stored["spec"]["internalTrafficPolicy"], "Local");
    }

    #[test]
    fn headless_service_has_no_address_and_external_name_is_omitted() {
        let ports = json!([{"port": 80}]);
        let headless =
            read_service(json!({"ports": ports, "clusterIP": "None", "clusterIPs": ["None"]}));
        assert!(!headless.unwrap().json.contains("clusterIPs"));
        let name = json!({"type": "ExternalName", "externalName": "example.com", "ports": ports});
        assert_eq!(read_service(name), None);
        let udp = json!([{"port": 53, "protocol": "UDP"}]);
        assert_eq!(read_service(json!({"ports": udp})), None);
    }

    #[test]
    fn ready_pod_is_healthy_until_it_is_deleted() {
        let observed = read_pod(|_| ()).unwrap();
        assert_eq!(observed.addresses, ["10.0.0.7", "fd00::7"]);
        assert_eq!(observed.locality, "eu/a");
        assert_eq!(
            (
                observed.mesh(),
                observed.mesh_port,
                observed.identity.as_str()
            ),
            (MeshMode::None, 0, "")
        );
        assert_eq!(observed.health_of(8080), Some(Health::Healthy));
        assert_eq!(observed.health_of(4711), Some(Health::Healthy));
        let names: Vec<_> = observed
            .ports
            .iter()
            .map(|port| (port.name.as_str(), port.port))
            .collect();
        assert_eq!(names, [("web", 8080)]);
        assert_eq!(observed.unnamed_ports, [9]);
        let terminating =
            read_pod(|pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"));
        let terminating = terminating.unwrap();
        assert_eq!(terminating.health_of(8080), Some(Health::Unhealthy));
        assert!(terminating.draining && !observed.draining);
        let stopped = read_pod(|pod| {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            pod["status"]["conditions"][0]["status"] = json!("False");
        });
        assert!(!stopped.unwrap().draining);
        let unready = read_pod(|pod| pod["status"]["conditions"][0]["status"] = json!("False"));
        assert_eq!(unready.unwrap().health_of(8080), Some(Health::Unhealthy));
    }

    #[test]
    fn injected_pod_is_meshed_with_its_service_account_identity() {
        let observed = read_pod(|pod| pod["metadata"]["annotations"] = json!({INJECTED: "native"}));
        let observed = observed.unwrap();
        assert_eq!(
            (observed.mesh(), observed.mesh_port),
            (MeshMode::Native, MESH_PORT)
        );
        assert_eq!(observed.identity, "spiffe://test.mesh/ns/shop/sa/web");
        assert_eq!(observed.envoy, None);
        let observed = read_pod(|pod| pod["metadata"]["annotations"] = json!({INJECTED: "envoy"}));
        let observed = observed.unwrap();
        assert_eq!(
            (observed.mesh(), observed.mesh_port),
            (MeshMode::Envoy, MESH_PORT)
        );
        let ports: Vec<_> = observed.ports.iter().map(|item| item.port).collect();
        assert_eq!(ports, [8080, 9], "unnamed ports must be included");
        let listeners = observed.envoy.unwrap();
        assert_eq!(listeners.mesh, ["0.0.0.0:4743", "[::]:4743"]);
        assert_eq!(listeners.outbound, ["127.0.0.1:4740", "[::1]:4740"]);
    }

    #[test]
    fn a_sidecar_has_a_scope_only_if_it_is_valid() {
        let scope = |sidecar: &str, list: &str| {
            let observed = read_pod(|pod| {
                pod["metadata"]["annotations"] = json!({INJECTED: sidecar, SCOPE: list});
            });
            observed.unwrap().scope
        };
        assert_eq!(scope("envoy", "api, pay/*"), "api, pay/*");
        assert_eq!(scope("envoy", "api.shop"), "");
        assert_eq!(scope("native", "api"), "api");
    }

    #[test]
    fn access_log_follows_the_pod_annotation() {
        let check = |value: &str, expected: Option<AccessLog>| {
            let observed = read_pod(|pod| {
                pod["metadata"]["annotations"] = json!({INJECTED: "native", ACCESS_LOG: value});
            });
            let expected = expected.map(|format| format as i32);
            assert_eq!(observed.unwrap().access_log, expected, "{value}");
        };
        check("json", Some(AccessLog::Json));
        check("none", Some(AccessLog::None));
        check("loud", None);
    }

    #[test]
    fn host_network_pod_has_no_sidecar() {
        let observed = read_pod(|pod| {
            pod["spec"]["hostNetwork"] = json!(true);
            pod["metadata"]["annotations"] = json!({INJECTED: "native"});
        });
        assert_eq!(observed.unwrap().mesh(), MeshMode::None);
    }

    #[test]
    fn pod_without_an_address_is_omitted_unless_it_has_a_sidecar() {
        let starting = |pod: &mut Value| pod["status"]["podIPs"] = json!([]);
        assert_eq!(read_pod(starting), None);
        let meshed = |pod: &mut Value| {
            starting(pod);
            pod["metadata"]["annotations"] = json!({INJECTED: "native"});
        };
        assert!(read_pod(meshed).unwrap().addresses.is_empty());
        let unscheduled = |pod: &mut Value| {
            meshed(pod);
            pod["spec"]["nodeName"] = json!(null);
        };
        assert_eq!(read_pod(unscheduled), None);
        for phase in ["Succeeded", "Failed"] {
            assert_eq!(read_pod(|pod| pod["status"]["phase"] = json!(phase)), None);
        }
    }
}
