//! Handovers: policies that servers enforce before a change reaches the clients, and after it.
//!
//! Proxies receive a change independently. When it moves a policy's traffic to other workloads or
//! ports, a client could send to a server that lacks the policy yet, or that has already dropped
//! it. So the change is written within a handover, which assigns the policy to both sides.
//!
//! For example, the selector of the Service `api` switches from blue to green:
//!
//! 1. Green gets the policies of `api`. If it does not ACK them, it is withheld from clients.
//! 2. The switch is written. Blue keeps the policies, and so serves lagging clients as before.
//! 3. Once no client routes to blue, it admits nothing new by them, but finishes what is open.
//!
//! `plan` finds the assignments, and `enforcement` applies them to a workload.
//! `consensus::handover` commits them around the change, and `fleet::handovers` advances their
//! [`Stage`]. Reviews ignore them, because they are temporary.

mod enforcement;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use xds_api::maille::v1::Proxy;

use super::server_policy::ServerPolicy;
use crate::apply::replay::OldRule;
use crate::kinds::fields::metadata::selects;
use crate::kinds::{PortRef, ServicePort};
use crate::references::conditions::Condition;
use crate::{AnyObject, Kind, Mesh, Name, ObjectKey, ServiceEndpoint, in_namespace};
pub use plan::HandoverPlan;

/// What the assignments of a handover do. A handover only moves to later stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Stage {
    /// The only stage of a handover that 0.4.0 has stored. Like `Restricting`, without draining.
    Single = 0,
    /// Both sides enforce the policies, and admit the clients of the `Allow` policies.
    Granting = 1,
    /// A client has lagged for too long. An `Allow` policy no longer opens a closed port.
    Restricting = 2,
    /// No policy applies by the handover. What a former server has admitted may finish.
    Draining = 3,
}

/// The assignments that one change needs in one namespace. As a command, it replaces the handover
/// of this name, or removes it if it assigns and withholds nothing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Handover {
    /// The namespace, and a random ID.
    #[prost(message, required, tag = "1")]
    pub name: Name,
    #[prost(message, repeated, tag = "2")]
    pub assignments: Vec<Assignment>,
    /// The ports whose sidecars have not ACKed their new policies. They are no endpoints.
    #[prost(message, repeated, tag = "3")]
    pub withheld: Vec<WorkloadPort>,
    /// Unix seconds.
    #[prost(int64, tag = "4")]
    pub started_at: i64,
    /// Whether the change itself has been committed.
    #[prost(bool, tag = "5")]
    pub is_written: bool,
    /// The mesh index that the withheld servers must ACK.
    #[prost(uint64, tag = "6")]
    pub assigned_index: u64,
    #[prost(enumeration = "Stage", tag = "7")]
    pub stage: i32,
    /// The Services through which a lagging client may reach the former servers.
    #[prost(message, repeated, tag = "8")]
    pub services: Vec<Name>,
    /// Why the handover is overdue, with the remedy. Empty if it is not.
    #[prost(string, tag = "9")]
    pub delay: String,
}

/// A port of some workloads, on which a policy applies whatever its target.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Assignment {
    #[prost(message, required, tag = "1")]
    pub policy: ObjectKey,
    /// A Service's selector. It also covers a host that is down at the time of the change.
    #[prost(btree_map = "string, string", tag = "2")]
    pub selector: BTreeMap<String, String>,
    /// The name of one workload, if there is no selector.
    #[prost(string, tag = "3")]
    pub workload: String,
    #[prost(uint32, tag = "4")]
    pub port: u32,
    /// The workload's name for the port, if `port` is 0.
    #[prost(string, tag = "5")]
    pub port_name: String,
    /// Whether the change leads traffic here, rather than away.
    #[prost(bool, tag = "6")]
    pub is_gained: bool,
    /// Whether only `routedBackends` leads here, so that a workload's own policy takes precedence.
    #[prost(bool, tag = "7")]
    pub is_extension: bool,
}

/// A port of a workload in the handover's namespace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct WorkloadPort {
    #[prost(string, tag = "1")]
    pub workload: String,
    #[prost(uint32, tag = "2")]
    pub port: u32,
}

impl Handover {
    fn assigns(&self, policy: &ObjectKey) -> bool {
        self.assignments
            .iter()
            .any(|assignment| assignment.policy == *policy)
    }

    /// Stops withholding the workloads whose streams have all ACKed the assignments.
    pub fn confirm(&mut self, proxies: &[Proxy]) {
        let prefix = format!("{}/", self.name.namespace);
        let mut has_acked = BTreeMap::new();
        for proxy in proxies {
            if let Some(workload) = proxy.node.strip_prefix(&prefix) {
                *has_acked.entry(workload).or_insert(true) &= proxy.has_acked(self.assigned_index);
            }
        }
        self.withheld
            .retain(|it| has_acked.get(it.workload.as_str()) != Some(&true));
    }

    /// Returns the command that removes this handover.
    pub fn removal(&self) -> Self {
        Self {
            name: self.name.clone(),
            ..Self::default()
        }
    }

    /// Returns the workload of each withheld port.
    pub fn withheld_workloads(&self) -> impl Iterator<Item = Name> {
        let ports = self.withheld.iter();
        ports.map(|port| Name::new(self.name.namespace.as_str(), port.workload.as_str()))
    }
}

impl Assignment {
    /// Returns the workloads that the assignment may apply to.
    pub fn workloads(&self, mesh: &Mesh) -> Vec<Name> {
        let namespace = self.policy.name.namespace.as_str();
        if self.selector.is_empty() {
            vec![Name::new(namespace, self.workload.as_str())]
        } else {
            mesh.select(namespace, &self.selector)
        }
    }

    /// Returns the assigned port of a workload in the policy's namespace, if it has one.
    fn port_of(
        &self,
        mesh: &Mesh,
        workload: &Name,
        labels: &BTreeMap<String, String>,
    ) -> Option<u16> {
        if self.workload != workload.name && !selects(&self.selector, labels) {
            return None;
        }
        if self.port_name.is_empty() {
            return u16::try_from(self.port).ok();
        }
        let by_name = ServicePort {
            target_port: Some(PortRef::Name(self.port_name.clone())),
            ..ServicePort::default()
        };
        mesh.target_port(workload, &by_name)
    }
}

impl Mesh {
    /// Returns the handovers in progress.
    pub const fn handovers(&self) -> &OrdMap<Name, Arc<Handover>> {
        &self.handovers
    }

    /// Stores or removes a handover. Returns whether that changed anything.
    ///
    /// The proposer and the leader update a handover concurrently, so an update may be stale.
    pub(crate) fn update_handover(&mut self, mut handover: Handover) -> bool {
        let stored = self.handovers.get(&handover.name);
        if !self.follows(OldRule::AssignmentsOutlastPolicies) {
            // An assignment that has ended with its policy must not return.
            let is_update = handover.assigned_index > 0 || handover.is_written;
            let remaining = BTreeSet::from_iter(stored.iter().flat_map(|it| &it.assignments));
            handover
                .assignments
                .retain(|assignment| !is_update || remaining.contains(assignment));
        }
        if let Some(stored) = stored {
            handover.is_written |= stored.is_written;
            handover.stage = handover.stage.max(stored.stage);
        }
        self.put_handover(handover)
    }

    /// Like [`Self::update_handover`], whatever is stored.
    pub(crate) fn put_handover(&mut self, handover: Handover) -> bool {
        // A withheld server may lack the successor of its policy too.
        if handover.assignments.is_empty() && handover.withheld.is_empty() {
            return self.handovers.remove(&handover.name).is_some();
        }
        let handover = Arc::new(handover);
        self.handovers
            .insert(handover.name.clone(), Arc::clone(&handover))
            != Some(handover)
    }

    /// Ends the assignments of a policy that is about to be deleted, or to apply elsewhere. They
    /// name it by its key, so its successor would inherit them.
    pub(crate) fn end_assignments(&mut self, key: &ObjectKey, successor: Option<&AnyObject>) {
        if self.follows(OldRule::AssignmentsOutlastPolicies) {
            return;
        }
        let Some(old) = self.server_policy(key) else {
            return;
        };
        let new = successor.and_then(|object| ServerPolicy::new(&key.name, object));
        let keeps_scope = new.is_some_and(|new| new.has_same_scope(&old));
        let ends_extension =
            self.is_extended(&old) && !new.is_some_and(|new| self.is_extended(&new));
        let ends = |assignment: &Assignment| {
            assignment.policy == *key
                && (!keeps_scope || (ends_extension && assignment.is_extension))
        };
        // A draining server no longer gets this policy, whose edit may forbid some open requests.
        let may_forbid = new.is_some()
            && !old.is_allow()
            && matches!(key.kind(), Kind::AuthorizationPolicy | Kind::JwtPolicy);
        let concerned = self
            .handovers_in(&key.name.namespace)
            .filter(|handover| handover.assigns(key));
        for mut handover in Vec::from_iter(concerned.cloned()) {
            let ends_draining = may_forbid && handover.stage() == Stage::Draining;
            handover
                .assignments
                .retain(|assignment| !ends_draining && !ends(assignment));
            self.put_handover(handover);
        }
    }

    fn handovers_in<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Handover> {
        in_namespace(&self.handovers, namespace).map(|(_, handover)| &**handover)
    }

    /// Returns the workloads to which handovers assign a policy.
    pub fn assigned_workloads(&self, policy: &ObjectKey) -> Vec<Name> {
        let handovers = self.handovers_in(&policy.name.namespace);
        let assignments = handovers.flat_map(|handover| &handover.assignments);
        let own = assignments.filter(|assignment| assignment.policy == *policy);
        own.flat_map(|assignment| assignment.workloads(self))
            .collect()
    }

    /// Returns the mesh index of the last change of a server that a namespace's policies are
    /// leaving.
    pub fn former_servers_changed_at(&self, namespace: &str) -> u64 {
        let active = self
            .handovers_in(namespace)
            .filter(|handover| handover.stage() != Stage::Draining);
        let lost = active
            .flat_map(|handover| &handover.assignments)
            .filter(|assignment| !assignment.is_gained);
        let changes = lost
            .flat_map(|assignment| assignment.workloads(self))
            .filter_map(|name| {
                let registered = self.instances().get(&name).map(|entry| entry.changed_at);
                registered.max(self.workloads().get(&name).map(|entry| entry.changed_at))
            });
        changes.max().unwrap_or_default()
    }

    /// Returns the condition `HandedOver: False` if a handover of a policy is overdue.
    pub fn handover_condition(&self, policy: &ObjectKey) -> Option<Condition> {
        let overdue = self
            .handovers_in(&policy.name.namespace)
            .find(|handover| !handover.delay.is_empty() && handover.assigns(policy))?;
        Some(Condition::failed(
            "HandedOver",
            "Delayed",
            overdue.delay.clone(),
        ))
    }

    /// Returns the causes of the overdue handovers that concern a Service.
    pub fn handover_delays(&self, service: &Name) -> BTreeSet<&str> {
        let overdue = self
            .handovers_in(&service.namespace)
            .filter(|it| !it.delay.is_empty());
        let concerned = overdue.filter(|handover| handover.services.contains(service));
        concerned.map(|handover| handover.delay.as_str()).collect()
    }

    /// Returns the ports of a workload that get no traffic until its sidecar has ACKed its
    /// policies.
    pub fn withheld_ports(&self, workload: &Name) -> BTreeSet<u32> {
        let handovers = in_namespace(&self.handovers, &workload.namespace);
        let withheld = handovers.flat_map(|(_, it)| &it.withheld);
        let own = withheld.filter(|it| it.workload == workload.name);
        own.map(|it| it.port).collect()
    }

    /// Removes the endpoints that are withheld.
    pub(crate) fn remove_withheld(&self, endpoints: &mut Vec<ServiceEndpoint>) {
        if !self.handovers.is_empty() {
            endpoints.retain(|it| {
                let withheld = self.withheld_ports(self.endpoint_workload(&it.name));
                !withheld.contains(&it.port.into())
            });
        }
    }
}
