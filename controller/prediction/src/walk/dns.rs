//! Resolves a host as the DNS of the mesh and of Kubernetes do.

use std::net::IpAddr;

use super::Sender;
use crate::probe::Probe;
use controller_model::peering::import_name;
use controller_model::{Kind, Mesh, Name};

/// What a host names.
pub(super) enum Destination {
    /// A Service, which need not exist.
    Service(Name),
    Address(IpAddr),
    /// One workload of a Service, with its address if it is known.
    Member(Name, Option<IpAddr>),
    Outside,
}

impl Destination {
    pub(super) fn is_outside(&self) -> bool {
        matches!(self, Self::Outside)
    }
}

pub(super) fn destination(sender: &Sender, probe: &Probe) -> Destination {
    let (mesh, own) = (&*sender.mesh, sender.client.namespace.as_str());
    let service = |name: &str, namespace: &str| Destination::Service(Name::new(namespace, name));
    let member = |host: &str, name: &str, namespace: &str| {
        let service = Name::new(namespace, name);
        let address = member_address(mesh, host, &service);
        Destination::Member(service, address)
    };
    let is_namespace = |name: &str| {
        mesh.is_k8s_namespace(name) || mesh.first_in_namespace(Kind::Service, name).is_some()
    };
    let has_member = |host: &str, name: &str, namespace: &str| {
        member_address(mesh, host, &Name::new(namespace, name)).is_some()
    };
    let is_headless = |name: &str, namespace: &str| {
        let spec = mesh.service(&Name::new(namespace, name));
        spec.is_some_and(|spec| mesh.is_headless(namespace, spec))
    };
    if let Some(name) = &probe.service {
        return Destination::Service(name.clone());
    }
    if let Ok(address) = probe.host.parse() {
        return Destination::Address(address);
    }
    match Vec::from_iter(probe.host.split('.'))[..] {
        _ if probe.is_external => Destination::Outside,
        [name] => service(name, own),
        [name, namespace, "svc", "clusterset", "local"] => {
            Destination::Service(import_name(&Name::new(namespace, name)))
        }
        [name, namespace, "mesh"]
        | [name, namespace, "svc"]
        | [name, namespace, "svc", "cluster", "local"] => service(name, namespace),
        [host, "instance", name, namespace, "mesh"] => member(host, name, namespace),
        // A pod's search path has its own namespace first.
        [host, name]
            if is_headless(name, own) && (has_member(host, name, own) || !is_namespace(name)) =>
        {
            member(host, name, own)
        }
        [name, namespace] | [name, namespace, "svc", ..] if is_namespace(namespace) => {
            service(name, namespace)
        }
        [host, namespace, "pod", ..] if mesh.is_k8s_namespace(namespace) => {
            dashed_address(host).map_or(Destination::Outside, Destination::Address)
        }
        [host, name, namespace, "svc", ..] if is_namespace(namespace) => {
            member(host, name, namespace)
        }
        [host, name, namespace]
            if is_headless(name, namespace) || has_member(host, name, namespace) =>
        {
            member(host, name, namespace)
        }
        _ => Destination::Outside,
    }
}

/// Returns the address of a Service's workload, whose DNS label is its name or its address.
fn member_address(mesh: &Mesh, label: &str, service: &Name) -> Option<IpAddr> {
    let named = Name::new(service.namespace.as_str(), label);
    let (workload, address) = match mesh.instance(&named) {
        Some(instance) => (&named, instance.ip_addresses().next()?),
        None => {
            let address = dashed_address(label)?;
            (&mesh.pod_at(&address)?.instance.name, address)
        }
    };
    let is_member = mesh.services_of(workload).contains(service);
    is_member.then_some(address)
}

/// Parses an address that Kubernetes has written as a DNS label, such as `10-0-0-1`.
fn dashed_address(label: &str) -> Option<IpAddr> {
    let mut spellings = [".", ":"].into_iter();
    spellings.find_map(|separator| label.replace('-', separator).parse().ok())
}
