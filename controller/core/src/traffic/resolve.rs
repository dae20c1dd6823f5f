//! Names the ends of a flow. A proxy knows its peer's address and identity, and the mesh knows
//! which pod of which Deployment that is.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;

use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{self as api, Direction, Flow, Party};
use xds_api::spiffe::SpiffeId;

use controller_model::{Instance, Mesh, MeshMode, Name, in_namespace};

/// The error of a request to a Service that has been deleted, whose name must remain.
const NO_DESTINATION: &str = "no_destination";
/// The number of peers that one stream remembers.
const MAX_KNOWN_PEERS: usize = 256;

/// Completes the flows of one proxy.
#[derive(Debug, Default)]
pub struct FlowResolver {
    /// Earlier results. A pod's last requests are often reported after it was deleted.
    known: HashMap<Party, Party>,
}

impl FlowResolver {
    /// Replaces the peer of a flow that `local` reported by what the mesh knows about it. The local
    /// end stays empty.
    pub fn resolve(&mut self, mesh: &Mesh, local: &Name, direction: Direction, flow: &mut Flow) {
        if direction == Direction::Inbound {
            let reported = with_current_identity(mesh, flow.client.take());
            let found = find_client(mesh, &reported).map(|name| workload_party(mesh, name));
            let client = self
                .remember(&reported, found)
                .or_else(|| account_party(mesh, &reported));
            flow.client = Some(complete(client, reported));
            flow.server = None;
            flow.service = service_at(mesh, local, flow.port).unwrap_or_default();
        } else {
            let reported = with_current_identity(mesh, flow.server.take());
            let name = Name::new(&*reported.namespace, &*reported.name);
            let exists = mesh.instance(&name).is_some() || mesh.workload(&name).is_some();
            let found = exists.then(|| workload_party(mesh, &name));
            // A pod that is addressed directly has its own name in place of a Service's.
            for label in [&mut flow.service, &mut flow.backend] {
                let exists = service_name(label).is_some_and(|name| mesh.service(&name).is_some());
                if !exists && flow.error != NO_DESTINATION {
                    label.clear();
                }
            }
            let service = service_name(&flow.backend).or_else(|| service_name(&flow.service));
            let server = self.remember(&reported, found);
            let server = server.or_else(|| host_party(&reported));
            let server = server.or_else(|| remote_party(&reported));
            let server = server.or_else(|| service.as_ref().map(service_party));
            flow.server = Some(complete(server, reported));
            flow.client = None;
        }
    }

    /// Returns `found`, or else what was last found for the same peer.
    fn remember(&mut self, reported: &Party, found: Option<Party>) -> Option<Party> {
        let Some(found) = found else {
            return self.known.get(reported).cloned();
        };
        if self.known.len() >= MAX_KNOWN_PEERS && !self.known.contains_key(reported) {
            self.known.clear();
        }
        self.known.insert(reported.clone(), found.clone());
        Some(found)
    }
}

/// A proxy reports the name of the trust domain that it saw in a certificate or in its config.
fn with_current_identity(mesh: &Mesh, reported: Option<Party>) -> Party {
    let mut party = reported.unwrap_or_default();
    if let Cow::Owned(current) = mesh.current_identity(&party.identity) {
        party.identity = current;
    }
    party
}

/// Describes a pod or a host's workload, without its identity.
pub fn workload_party(mesh: &Mesh, name: &Name) -> Party {
    let instance = mesh.instance(name);
    let owner = instance.and_then(|instance| instance.owner.clone());
    let owner = owner.unwrap_or_default();
    let sidecar = match instance.map_or(MeshMode::None, Instance::mesh) {
        MeshMode::None => api::Mesh::None,
        MeshMode::Native => api::Mesh::Native,
        MeshMode::Envoy => api::Mesh::Envoy,
        MeshMode::Grpc => api::Mesh::Grpc,
    };
    Party {
        kind: Kind::Workload.into(),
        namespace: name.namespace.clone(),
        name: name.name.clone(),
        owner_kind: owner.kind,
        owner_name: owner.name,
        mesh: sidecar.into(),
        ..Party::default()
    }
}

/// Describes a Service, for traffic whose endpoint is unknown.
pub fn service_party(service: &Name) -> Party {
    Party {
        kind: Kind::Service.into(),
        namespace: service.namespace.clone(),
        name: service.name.clone(),
        ..Party::default()
    }
}

/// Describes a server outside the mesh by the host that the client asked for.
fn host_party(reported: &Party) -> Option<Party> {
    (reported.kind() == Kind::Host).then(|| Party {
        kind: Kind::Host.into(),
        name: reported.name.clone(),
        ..Party::default()
    })
}

/// Returns whether a party is in a peered mesh. Its name then ends with `@<trust domain>`.
pub(super) fn is_foreign(party: &Party) -> bool {
    party.name.contains('@') && !party.namespace.is_empty()
}

/// Describes an endpoint in a peered mesh.
fn remote_party(reported: &Party) -> Option<Party> {
    is_foreign(reported).then(|| Party {
        kind: Kind::Workload.into(),
        namespace: reported.namespace.clone(),
        name: reported.name.clone(),
        ..Party::default()
    })
}

/// Describes a client by its service account, followed by `@<trust domain>` in a peered mesh.
fn account_party(mesh: &Mesh, reported: &Party) -> Option<Party> {
    let identity: SpiffeId = reported.identity.parse().ok()?;
    let (account, domain) = (identity.service_account()?, identity.trust_domain());
    Some(Party {
        kind: Kind::ServiceAccount.into(),
        namespace: identity.namespace()?.to_owned(),
        name: if domain == mesh.trust_domain() {
            account.to_owned()
        } else {
            format!("{account}@{domain}")
        },
        ..Party::default()
    })
}

/// Adds the identity that the proxy verified. A peer that the mesh does not know is its address.
fn complete(known: Option<Party>, reported: Party) -> Party {
    match known {
        Some(known) => Party {
            identity: reported.identity,
            ..known
        },
        None if reported.address.is_empty() => Party::default(),
        None => Party {
            kind: Kind::Address.into(),
            address: reported.address,
            ..Party::default()
        },
    }
}

/// Finds a client by its address. A verified identity must match, and also finds a workload whose
/// address is translated, if it is the only one with that identity.
fn find_client<'a>(mesh: &'a Mesh, reported: &Party) -> Option<&'a Name> {
    let address: Option<IpAddr> = reported.address.parse().ok();
    let pod = address.and_then(|address| mesh.pod_at(&address));
    let pod = pod.map(|entry| &entry.instance);
    let stored = mesh.stored_identity(&reported.identity);
    let has_identity = |instance: &&Instance| instance.identity == stored;
    if let Some(pod) = pod.filter(|pod| reported.identity.is_empty() || has_identity(pod)) {
        return Some(&pod.name);
    }
    let identity: SpiffeId = reported.identity.parse().ok()?;
    let mut hosts = hosts_in(mesh, identity.namespace()?);
    hosts.retain(has_identity);
    let has_address = |host: &&&Instance| host.ip_addresses().any(|it| Some(it) == address);
    let at_address: Vec<&Instance> = hosts.iter().filter(has_address).copied().collect();
    match (&hosts[..], &at_address[..]) {
        ([host], _) | (_, [host]) => Some(&host.name),
        _ => None,
    }
}

/// Returns the instances of a namespace that are not pods.
fn hosts_in<'a>(mesh: &'a Mesh, namespace: &str) -> Vec<&'a Instance> {
    // A host among pods needs a `Workload`, so the flows of a deleted pod need not scan them all.
    let mut instances: Vec<&Instance> = if mesh.is_k8s_namespace(namespace) {
        let workloads = in_namespace(mesh.workloads(), namespace);
        workloads
            .filter_map(|(name, _)| mesh.instance(name))
            .collect()
    } else {
        let instances = in_namespace(mesh.instances(), namespace);
        instances.map(|(_, entry)| &entry.instance).collect()
    };
    instances.retain(|instance| !instance.is_pod());
    instances
}

/// Returns the first `<namespace>/<service>:<port>` that leads to a port of a workload.
fn service_at(mesh: &Mesh, workload: &Name, port: u32) -> Option<String> {
    let labels = mesh.merged_labels(workload);
    let mut services = mesh
        .services_selecting(&workload.namespace, &labels)
        .into_iter();
    services.find_map(|name| {
        let mut ports = mesh.service(name)?.ports.iter();
        let found = ports.find(|it| mesh.target_port(workload, it).map(u32::from) == Some(port))?;
        Some(format!("{name}:{}", found.port))
    })
}

/// Parses `<namespace>/<service>:<port>`.
fn service_name(label: &str) -> Option<Name> {
    let (namespace, rest) = label.split_once('/')?;
    Some(Name::new(namespace, rest.rsplit_once(':')?.0))
}
