//! The servers behind a Service port, each with the policies that it enforces there.

pub mod copies;
pub mod equivalence;
mod blanket;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use controller_model::kinds::workload::WorkloadPort;
use controller_model::kinds::{Metadata, Object, PortRef, WorkloadSpec};
use controller_model::policies::hops::ServicePortName;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{AnyObject, Mesh, MeshMode, Name, in_namespace};

use crate::gateways::serves;
use blanket::BlanketPolicies;

/// The name of a Service's imagined workload. It is not a valid name, so no real one has it.
const FUTURE_WORKLOAD: &str = "(future)";

/// One port of a workload.
#[derive(Clone, Debug)]
pub struct Server<'a> {
    /// `None` for the future workload of a Service without endpoints.
    pub workload: Option<Name>,
    pub port: u16,
    pub has_sidecar: bool,
    policies: AppliedPolicies<'a>,
    blanket: Rc<BlanketPolicies<'a>>,
}

/// The specific policies that apply, each with whether it does so by extension. A port may have
/// thousands.
#[derive(Clone, Debug)]
struct AppliedPolicies<'a>(Vec<(ServerPolicy<'a>, bool)>);

impl<'a> FromIterator<(ServerPolicy<'a>, bool)> for AppliedPolicies<'a> {
    fn from_iter<I: IntoIterator<Item = (ServerPolicy<'a>, bool)>>(policies: I) -> Self {
        let mut sorted = Vec::from_iter(policies);
        sorted.sort_by_key(|(policy, _)| (policy.kind(), policy.name));
        Self(sorted)
    }
}

impl AppliedPolicies<'_> {
    /// Returns `None` if the policy does not apply.
    fn is_extended(&self, policy: &ServerPolicy<'_>) -> Option<bool> {
        let index = self
            .0
            .binary_search_by_key(&(policy.kind(), policy.name), |(own, _)| {
                (own.kind(), own.name)
            });
        index.ok().map(|index| self.0[index].1)
    }
}

impl<'a> Server<'a> {
    /// Evaluates one port of a workload that has a sidecar.
    pub fn new(mesh: &'a Mesh, workload: &Name, port: u16) -> Self {
        let mut covering = mesh.specific_policies_of(workload).covering(port);
        let yields_to_blanket = |policy: &ServerPolicy<'_>| {
            policy.is_fallback()
                && mesh
                    .blanket_policies(&workload.namespace)
                    .any(|blanket| blanket.replaces(policy))
        };
        covering.retain(|policy| !policy.is_audit() && !yields_to_blanket(policy));
        let applied = mesh.rank_policies(covering).applied.into_iter();
        let policies = applied.map(|policy| (policy, !mesh.selects_port(&policy, workload, port)));
        Self {
            workload: Some(workload.clone()),
            port,
            has_sidecar: true,
            policies: policies.collect(),
            blanket: Rc::new(BlanketPolicies::new(mesh, &workload.namespace)),
        }
    }

    /// Returns the server as it would be if no policy were extended to it.
    #[must_use]
    pub fn without_extensions(&self) -> Self {
        let applied = self.policies.0.iter().copied();
        Self {
            workload: self.workload.clone(),
            port: self.port,
            has_sidecar: self.has_sidecar,
            policies: applied.filter(|(_, is_extended)| !is_extended).collect(),
            blanket: Rc::clone(&self.blanket),
        }
    }

    /// Returns the policies that apply, by kind and then by name.
    pub fn policies(&self) -> impl Iterator<Item = &ServerPolicy<'a>> {
        let mut specific = self.specific_policies().peekable();
        let mut blanket = self.blanket.list().iter().peekable();
        std::iter::from_fn(move || match (specific.peek(), blanket.peek()) {
            (Some(one), Some(other)) if (other.kind(), other.name) < (one.kind(), one.name) => {
                blanket.next()
            }
            (Some(_), _) => specific.next(),
            (None, _) => blanket.next(),
        })
    }

    /// Like [`Self::policies`], without the blanket policies.
    pub fn specific_policies(&self) -> impl Iterator<Item = &ServerPolicy<'a>> {
        self.policies.0.iter().map(|(policy, _)| policy)
    }

    /// Returns the namespace whose policies apply.
    pub fn namespace(&self) -> &str {
        &self.blanket.namespace
    }

    pub fn enforces(&self, policy: &ServerPolicy<'_>) -> bool {
        self.policies.is_extended(policy).is_some() || self.blanket.contains(policy)
    }

    /// Returns whether a policy applies through its own target or selector.
    pub fn is_selected_by(&self, policy: &ServerPolicy<'_>) -> bool {
        self.policies.is_extended(policy) == Some(false) || self.blanket.contains(policy)
    }

    /// Returns whether it is a Gateway's proxy, whose listeners have only the Gateway's policies.
    pub fn is_gateway(&self, mesh: &Mesh) -> bool {
        self.workload.as_ref().is_some_and(|workload| {
            in_namespace(mesh.gateways(), &workload.namespace)
                .any(|(gateway, _)| serves(mesh, workload, gateway))
        })
    }

    /// Returns whether both are the same port of the same existing workload.
    pub fn is(&self, other: &Server<'_>) -> bool {
        self.workload.is_some() && self.workload == other.workload && self.port == other.port
    }
}

/// What decides the policies of a server, whichever Service leads to it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ServerKey {
    /// A workload and its port.
    Existing(Name, u16),
    /// The JSON of a [`future_workload`].
    Future(String),
}

/// The servers of the Service ports that have been looked up.
#[derive(Debug)]
pub struct ServerCache<'a> {
    mesh: &'a Mesh,
    servers: RefCell<BTreeMap<ServicePortName, Rc<[Server<'a>]>>>,
    /// Evaluating a server visits all its Services, and thousands may share it.
    evaluated: RefCell<BTreeMap<ServerKey, Server<'a>>>,
    /// By namespace.
    blankets: RefCell<BTreeMap<String, Rc<BlanketPolicies<'a>>>>,
}

impl<'a> ServerCache<'a> {
    pub const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            servers: RefCell::new(BTreeMap::new()),
            evaluated: RefCell::new(BTreeMap::new()),
            blankets: RefCell::new(BTreeMap::new()),
        }
    }

    /// Returns one server for each group of replicas behind a port.
    pub fn get(&self, port: &ServicePortName) -> Rc<[Server<'a>]> {
        let mut servers = self.servers.borrow_mut();
        if let Some(known) = servers.get(port) {
            return Rc::clone(known);
        }
        let found = self.find(port).into_iter();
        let found: Rc<[Server<'a>]> = found.map(|server| self.share_blanket(server)).collect();
        servers.insert(port.clone(), Rc::clone(&found));
        found
    }

    /// Makes a server use the same copy of the blanket policies as the others of its namespace.
    fn share_blanket(&self, server: Server<'a>) -> Server<'a> {
        let mut blankets = self.blankets.borrow_mut();
        let shared = blankets.entry(server.namespace().to_owned());
        let shared = shared.or_insert_with(|| Rc::clone(&server.blanket));
        Server {
            blanket: Rc::clone(shared),
            ..server
        }
    }

    fn find(&self, port: &ServicePortName) -> Vec<Server<'a>> {
        let mesh = self.mesh;
        let (service, number) = port;
        let mut servers = Vec::new();
        let mut groups = BTreeSet::new();
        for endpoint in mesh.endpoints(service, *number) {
            let workload = mesh.endpoint_workload(&endpoint.name);
            let has_sidecar = endpoint.mesh != MeshMode::None;
            let labels = mesh.merged_labels(workload);
            let ports = mesh.declared_ports(workload);
            if groups.insert((labels, ports, endpoint.port, has_sidecar)) {
                let key = ServerKey::Existing(workload.clone(), endpoint.port);
                servers.push(Server {
                    has_sidecar,
                    ..self.evaluate(key, || Server::new(mesh, workload, endpoint.port))
                });
            }
        }
        if servers.is_empty()
            && let Some((object, target)) = future_workload(mesh, port)
        {
            servers.push(if object.metadata().labels.is_empty() {
                listed_server(mesh, port, target)
            } else {
                let key = ServerKey::Future(object.to_json());
                self.evaluate(key, || future_server(mesh, object, target))
            });
        }
        servers
    }

    fn evaluate(&self, key: ServerKey, create: impl FnOnce() -> Server<'a>) -> Server<'a> {
        let mut evaluated = self.evaluated.borrow_mut();
        evaluated.entry(key).or_insert_with(create).clone()
    }
}

/// Imagines a `Workload` that has only the labels of a Service's selector, and returns it with its
/// target port.
pub fn future_workload(
    mesh: &Mesh,
    (service, number): &ServicePortName,
) -> Option<(AnyObject, u16)> {
    let spec = mesh.services().get(service).map(|it| &it.object.spec)?;
    let (name, port) = match spec.port(*number)?.target() {
        PortRef::Number(port) => (String::new(), port),
        PortRef::Name(name) => (name, *number),
    };
    let object = Object {
        metadata: Metadata {
            namespace: service.namespace.clone(),
            name: FUTURE_WORKLOAD.to_owned(),
            labels: spec.selector.clone(),
            ..Metadata::default()
        },
        spec: WorkloadSpec {
            ports: vec![WorkloadPort {
                name,
                port,
                app_protocol: None,
            }],
            ..WorkloadSpec::default()
        },
    };
    Some((AnyObject::Workload(Arc::new(object)), port))
}

/// Evaluates a [`future_workload`].
fn future_server(mesh: &Mesh, object: AnyObject, port: u16) -> Server<'_> {
    let workload = object.key().name;
    let imagined = mesh.with_object(object);
    let applied = Server::new(&imagined, &workload, port)
        .policies
        .0
        .into_iter();
    let stored = applied.filter_map(|(policy, is_extended)| {
        Some((mesh.server_policy(&policy.key())?, is_extended))
    });
    Server {
        workload: None,
        port,
        has_sidecar: true,
        policies: stored.collect(),
        blanket: Rc::new(BlanketPolicies::new(mesh, &workload.namespace)),
    }
}

/// Imagines the endpoint of a Service without a selector, which may exist only to be routed.
fn listed_server<'a>(mesh: &'a Mesh, service: &ServicePortName, port: u16) -> Server<'a> {
    let policies = mesh.specific_policies_at(&service.0);
    let applied = policies
        .iter()
        .filter(|it| !it.is_audit())
        .filter_map(|policy| {
            let is_selected = match policy.target() {
                Some(target) => mesh
                    .enforcing_services(policy.name, target)
                    .contains(service),
                None => policy.selection().is_some_and(|it| {
                    it.selector.is_none() && it.has_port(&PortRef::Number(port)) == Some(true)
                }),
            };
            (is_selected || mesh.extended_services(policy).contains(service))
                .then_some((*policy, !is_selected))
        });
    Server {
        workload: None,
        port,
        has_sidecar: true,
        policies: applied.collect(),
        blanket: Rc::new(BlanketPolicies::new(mesh, &service.0.namespace)),
    }
}

#[cfg(test)]
mod tests;
