//! Fixtures for the objects and pods that Kubernetes reports.

use crate::testing::{instance, puts};
use crate::{Command, Health, Instance, K8sSource, Kind, Name, ObjectKey, Observe, ObservedObject};

pub fn source(uid: &str, version: u64) -> K8sSource {
    K8sSource {
        uid: uid.to_owned(),
        version,
    }
}

/// Returns a synced Service with a cluster IP.
pub fn k8s_service(name: &str, address: &str, source: K8sSource) -> ObservedObject {
    let json = format!(
        r#"{{"apiVersion":"v1","kind":"Service","metadata":{{"name":"{name}","namespace":"shop"}},"spec":{{"selector":{{"app":"web"}},"ports":[{{"port":80,"targetPort":8080}}],"clusterIPs":["{address}"]}}}}"#
    );
    ObservedObject {
        key: key(name),
        json,
        source,
        manager: String::new(),
    }
}

pub(crate) fn key(name: &str) -> ObjectKey {
    ObjectKey::new(Kind::Service, Name::new("shop", name))
}

pub fn pod(name: &str, source: K8sSource) -> Instance {
    Instance {
        name: Name::new("shop", name),
        ports: Vec::new(),
        generation: 0,
        other_ports: Some(Health::Healthy as i32),
        source: Some(source),
        ..instance(name, 0)
    }
}

/// Returns a batch with the namespace `shop`, one Service and one pod.
pub fn shop(term: u64) -> Observe {
    Observe {
        term,
        namespaces: vec!["shop".to_owned()],
        objects: vec![k8s_service("web", "10.96.0.7", source("s1", 5))],
        pods: vec![pod("web-1", source("p1", 6))],
        ..Observe::default()
    }
}

/// Like `shop`, with a headless Service, for which DNS returns the pod's address.
pub fn headless_shop(term: u64) -> Observe {
    let mut batch = shop(term);
    let json = &mut batch.objects[0].json;
    *json = json.replace(r#","clusterIPs":["10.96.0.7"]"#, "");
    batch
}

/// Returns a user's write of `MeshSettings`.
pub fn user_settings(spec: &str) -> Command {
    puts(&format!(
        "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default}}\nspec: {spec}\n"
    ))
}

/// Returns a batch with one more Service than a /24 has virtual IPs for. `web` sorts last.
pub fn too_many_services() -> Observe {
    let mut batch = shop(1);
    for number in 0..254 {
        let (name, address) = (format!("s{number:03}"), format!("10.96.1.{number}"));
        batch
            .objects
            .push(k8s_service(&name, &address, source(&name, 1)));
    }
    batch
}
