//! Finds the handovers that a change needs, by comparing where each policy applies before and
//! after.
//!
//! If the Service of a policy switches from `app: blue` to `app: green`, the plan assigns the
//! policy to both selectors. If one pod loses the label instead, no selector describes that pod any
//! more, so the plan assigns the policy to it by name.

use std::collections::{BTreeMap, BTreeSet};

use super::{Assignment, Handover, Stage, WorkloadPort};
use crate::command::{PutObject, StageObjects};
use crate::kinds::{Object, PortRef, WorkloadSpec};
use crate::policies::extension::WorkloadPolicies;
use crate::policies::hops::ServicePortName;
use crate::policies::server_policy::ServerPolicy;
use crate::{Affected, Command, Instance, Kind, Mesh, MeshMode, Name, ObjectKey, Rollout, State};

impl Command {
    /// Returns the written and deleted objects that decide which workloads get a policy's traffic.
    pub(crate) fn traffic_objects(&self) -> impl Iterator<Item = &ObjectKey> {
        let keys: Vec<&ObjectKey> = match self {
            Self::WriteObjects(write) | Self::StageObjects(StageObjects { write, .. }) => {
                let deletes = write.deletes.iter().map(|delete| &delete.key);
                write
                    .puts
                    .iter()
                    .map(|put| &put.key)
                    .chain(deletes)
                    .collect()
            }
            Self::Observe(batch) => {
                let objects = batch.objects.iter().map(|object| &object.key);
                objects.chain(&batch.deleted_objects).collect()
            }
            _ => Vec::new(),
        };
        keys.into_iter().filter(|key| key.kind().directs_traffic())
    }
}

impl Mesh {
    /// Returns whether a command may need a handover. This is cheap, and false for most commands.
    pub fn may_need_handover(&self, command: &Command) -> bool {
        let is_guarded = |name: &Name| self.has_server_policies(&name.namespace);
        if let Command::WriteObjects(write) = command
            && write.deletes.is_empty()
        {
            return write.puts.iter().any(|put| {
                put.key.kind().directs_traffic()
                    && is_guarded(&put.key.name)
                    && self.may_move_traffic(put)
            });
        }

        let mut names = Vec::from_iter(command.traffic_objects().map(|key| &key.name));
        if let Command::Observe(batch) = command {
            let pods = batch.pods.iter().map(|pod| (&pod.name, Some(pod)));
            let deleted = batch.deleted_pods.iter().map(|name| (name, None));
            let moving = pods
                .chain(deleted)
                .filter(|(name, pod)| self.moves_pod(name, *pod));
            names.extend(moving.map(|(name, _)| name));
        }
        names.into_iter().any(is_guarded)
    }

    /// Returns whether a new version of an object may change the policies of an existing server.
    fn may_move_traffic(&self, put: &PutObject) -> bool {
        if self
            .stored(&put.key)
            .is_some_and(|stored| **stored.json == *put.json)
        {
            return false;
        }
        if put.key.kind() != Kind::Workload {
            return true;
        }
        let Some(old) = self.workloads().get(&put.key.name) else {
            // A new workload gets its policies with its first configuration.
            return self.instance(&put.key.name).is_some();
        };
        !Object::<WorkloadSpec>::from_json(&put.json).is_ok_and(|new| {
            new.metadata.labels == old.object.metadata.labels
                && new.spec.ports == old.object.spec.ports
        })
    }

    /// Returns whether a new version of an instance, or its deletion, may change the Services of a
    /// running pod: by its labels, or as an endpoint of an EndpointSlice.
    pub fn moves_pod(&self, name: &Name, new: Option<&Instance>) -> bool {
        let old = self.instance(name);
        new.or(old)
            .is_some_and(|instance| instance.slice_service().is_some())
            || old
                .zip(new)
                .is_some_and(|(old, new)| old.labels != new.labels)
    }
}

/// The handovers that a command needs, and the result for which they were planned.
#[derive(Debug)]
pub struct HandoverPlan {
    /// They have no IDs and times. Each lists the ports that gain a policy as `withheld`.
    pub handovers: Vec<Handover>,
    expected: Mesh,
    /// The namespaces in which the command directs traffic.
    namespaces: BTreeSet<String>,
}

impl HandoverPlan {
    pub fn new(state: &State, command: Command) -> Self {
        let namespaces = command
            .traffic_objects()
            .map(|key| key.name.namespace.clone())
            .collect();
        let (next, _) = state.dry_run("", command);
        let meshes = [state.mesh(), next.mesh()];
        let mut handovers = plan_namespaces(meshes);
        if meshes.iter().any(|mesh| mesh.rollout().is_some()) {
            for staged in
                plan_namespaces(meshes.map(|mesh| mesh.rollout().map_or(mesh, Rollout::mesh)))
            {
                if !handovers.contains(&staged) {
                    handovers.push(staged);
                }
            }
        }
        Self {
            handovers,
            expected: next.mesh().clone(),
            namespaces,
        }
    }

    /// Returns whether the command became the very next entry of the log, and so met no other.
    pub fn is_exact(&self, written_index: u64) -> bool {
        written_index == self.expected.index()
    }

    /// Returns the policies that lead to new servers only by the combination of the command with
    /// concurrent changes. No handover has prepared those servers.
    pub fn unplanned_policies(&self, written: &Mesh) -> BTreeSet<ObjectKey> {
        let stored = self
            .expected
            .handovers()
            .values()
            .chain(written.handovers().values());
        let prepared = BTreeSet::from_iter(stored.flat_map(|handover| &handover.assignments));
        let mut unplanned = BTreeSet::new();
        for missing in plan_namespaces([&self.expected, written]) {
            for assignment in missing.assignments {
                if assignment.is_gained
                    && !prepared.contains(&assignment)
                    && self.namespaces.contains(&missing.name.namespace)
                {
                    unplanned.insert(assignment.policy);
                }
            }
        }
        unplanned
    }
}

fn plan_namespaces([before, after]: [&Mesh; 2]) -> Vec<Handover> {
    let affected = Affected::between(before, after);
    let objects = affected
        .objects
        .iter()
        .filter(|key| key.kind().directs_traffic());
    let names = objects.map(|key| &key.name).chain(&affected.workloads);
    let namespaces = BTreeSet::from_iter(names.map(|name| name.namespace.as_str()));

    let mut policies = BTreeMap::<&str, Vec<&ObjectKey>>::new();
    for key in &affected.policies {
        policies.entry(&key.name.namespace).or_default().push(key);
    }

    let mut handovers = Vec::new();
    for namespace in namespaces {
        let mut planner = Planner {
            before,
            after,
            assignments: BTreeSet::new(),
            withheld: BTreeSet::new(),
            services: BTreeSet::new(),
        };
        for policy in policies.remove(namespace).unwrap_or_default() {
            planner.compare_services(policy);
        }
        let servers = affected.servers.range(Name::new(namespace, "")..);
        for workload in servers.take_while(|name| name.namespace == namespace) {
            planner.compare_workload(workload);
        }
        handovers.extend(planner.finish(namespace));
    }
    handovers
}

/// A policy before and after a change that leaves its target as it is.
struct StablePolicy<'a> {
    old: ServerPolicy<'a>,
    new: ServerPolicy<'a>,
}

impl StablePolicy<'_> {
    /// Returns `false` if the change sets `routedBackends`, and so means to end the policy
    /// somewhere.
    fn is_retained(&self, after: &Mesh) -> bool {
        self.old.routed_backends() == self.new.routed_backends() || after.is_extended(&self.new)
    }
}

/// Plans the handover of one namespace.
struct Planner<'a> {
    before: &'a Mesh,
    after: &'a Mesh,
    assignments: BTreeSet<Assignment>,
    withheld: BTreeSet<WorkloadPort>,
    services: BTreeSet<Name>,
}

impl<'a> Planner<'a> {
    /// Returns `None` for a policy that the change creates, deletes or retargets, which must act at
    /// once, and for one that rejects no meshed client.
    fn stable_policy(&self, key: &ObjectKey) -> Option<StablePolicy<'a>> {
        let old = self.before.server_policy(key)?;
        let new = self.after.server_policy(key)?;
        let is_enforced = !old.is_audit() && !new.is_audit() && !new.requires_mtls();
        (old.has_same_scope(&new) && is_enforced).then_some(StablePolicy { old, new })
    }

    /// Assigns a policy to the selectors and target ports that it has on only one side.
    fn compare_services(&mut self, key: &ObjectKey) {
        let Some(policy) = self.stable_policy(key) else {
            return;
        };
        let old = service_assignments(self.before, &policy.old);
        let new = service_assignments(self.after, &policy.new);
        for (ours, theirs, is_gained) in [(&new, &old, true), (&old, &new, false)] {
            for (service, assignment) in ours {
                let is_shared = theirs.iter().any(|(_, other)| other == assignment);
                if !is_shared && (is_gained || policy.is_retained(self.after)) {
                    self.services.insert(service.clone());
                    self.assignments.insert(Assignment {
                        is_gained,
                        ..assignment.clone()
                    });
                }
            }
        }
    }

    /// Withholds a workload's ports that gain a policy, and assigns it the policies that it has on
    /// only one side.
    fn compare_workload(&mut self, name: &Name) {
        // A new workload gets its policies with its first configuration.
        let (Some(old), Some(new)) = (
            Server::new(self.before, name),
            Server::new(self.after, name),
        ) else {
            return;
        };
        let candidates = old
            .policies
            .candidates
            .iter()
            .chain(&new.policies.candidates);
        for key in BTreeSet::from_iter(candidates.map(ServerPolicy::key)) {
            let Some(policy) = self.stable_policy(&key) else {
                continue;
            };
            for &port in old.ports.union(&new.ports) {
                let had = old.policies.covers(&policy.old, port);
                let has = new.policies.covers(&policy.new, port);
                let is_gained = has && !had && new.ports.contains(&port);
                let is_lost =
                    had && !has && old.ports.contains(&port) && policy.is_retained(self.after);
                if is_gained && new.has_sidecar {
                    self.withheld.insert(WorkloadPort {
                        workload: name.name.clone(),
                        port: port.into(),
                    });
                }
                if is_gained || is_lost {
                    self.assign_by_name(&key, name, port, is_gained);
                }
            }
        }
    }

    /// Assigns a policy to a workload, unless a selector's assignment covers it on both sides.
    fn assign_by_name(&mut self, policy: &ObjectKey, workload: &Name, port: u16, is_gained: bool) {
        let meshes = [self.before, self.after];
        self.services
            .extend(meshes.iter().flat_map(|mesh| mesh.services_of(workload)));
        let is_covered = self.assignments.iter().any(|assignment| {
            let has_port = |mesh: &Mesh| {
                assignment.port_of(mesh, workload, &mesh.indexed_labels(workload)) == Some(port)
            };
            assignment.policy == *policy && meshes.into_iter().all(has_port)
        });
        if !is_covered {
            self.assignments.insert(Assignment {
                policy: policy.clone(),
                workload: workload.name.clone(),
                port: port.into(),
                is_gained,
                ..Assignment::default()
            });
        }
    }

    fn finish(self, namespace: &str) -> Option<Handover> {
        let handover = Handover {
            name: Name::new(namespace, ""),
            assignments: self.assignments.into_iter().collect(),
            withheld: self.withheld.into_iter().collect(),
            stage: Stage::Granting.into(),
            services: self.services.into_iter().collect(),
            ..Handover::default()
        };
        (!handover.assignments.is_empty()).then_some(handover)
    }
}

/// Returns the Services that enforce a policy, each with its selector and target port.
fn service_assignments(mesh: &Mesh, policy: &ServerPolicy<'_>) -> Vec<(Name, Assignment)> {
    let targeted = policy
        .target()
        .map(|target| mesh.enforcing_services(policy.name, target))
        .unwrap_or_default();
    let assignment = |service_port: ServicePortName| {
        let is_extension = !targeted.contains(&service_port);
        let (service, number) = service_port;
        let spec = mesh
            .service(&service)
            .filter(|spec| !spec.selector.is_empty())?;
        let (port, port_name) = match spec.port(number)?.target() {
            PortRef::Number(port) => (u32::from(port), String::new()),
            PortRef::Name(name) => (0, name),
        };
        let assignment = Assignment {
            policy: policy.key(),
            selector: spec.selector.clone(),
            port,
            port_name,
            is_extension,
            ..Assignment::default()
        };
        Some((service, assignment))
    };
    mesh.services_under(policy)
        .into_iter()
        .filter_map(assignment)
        .collect()
}

/// A workload in one version of the mesh.
struct Server<'a> {
    has_sidecar: bool,
    /// The ports to which Services lead.
    ports: BTreeSet<u16>,
    /// Without the blanket policies, which no traffic can leave or reach.
    policies: WorkloadPolicies<'a>,
}

impl<'a> Server<'a> {
    fn new(mesh: &'a Mesh, name: &Name) -> Option<Self> {
        let instance = mesh.instance(name);
        (instance.is_some() || mesh.workload(name).is_some()).then(|| Self {
            has_sidecar: instance.is_some_and(|instance| instance.mesh() != MeshMode::None),
            ports: mesh
                .port_mappings(name)
                .into_iter()
                .map(|(_, target)| target)
                .collect(),
            policies: mesh.specific_policies_of(name),
        })
    }
}

#[cfg(test)]
mod tests;
