//! Compares who may call each port of a Service, whichever workloads are behind it.
//!
//! If a policy selects `app: blue`, and the Service switches to `app: green`, no workload loses a
//! policy. But the Service opens to all clients, or closes under `defaultAuthorization: Deny`.

use crate::change::Change;
use crate::finding::{Code, Finding};
use crate::target_port::undeclared_target_port;
use controller_capabilities::servers::{Server, ServerCache, equivalence};
use controller_model::kinds::Action;
use controller_model::mesh::settings_name;
use controller_model::policies::hops::ServicePortName;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{Kind, ObjectKey};

/// The limit on the closed ports that one review names.
const MAX_CLOSED: usize = 10;

/// The servers of one Service port, before and after.
struct PortChange<'a, 'm> {
    change: &'a Change<'m>,
    port: &'a ServicePortName,
    old: &'a [Server<'m>],
    new: &'a [Server<'m>],
}

pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let settings = ObjectKey::new(Kind::MeshSettings, settings_name());
    let is_mesh_wide = change.affected.objects.contains(&settings);
    // Most edits of routes leave every port with its servers, and those with their policies.
    if !is_mesh_wide && change.affected.services.is_empty() && change.affected.servers.is_empty() {
        return Vec::new();
    }
    let [earlier, later] = change.meshes().map(ServerCache::new);
    let mut opened = Vec::new();
    let mut closed = Vec::new();
    for service in &change.dependents.services {
        let may_differ = is_mesh_wide
            || (change.edits_namespace(&service.namespace)
                && change.after.has_server_policies(&service.namespace));
        let entry = change.after.services().get(service).filter(|_| may_differ);
        for port in entry.iter().flat_map(|entry| &entry.object.spec.ports) {
            let port = &(service.clone(), port.port);
            let old = &earlier.get(port);
            // Only a port with running workloads was working, or protected.
            if old
                .iter()
                .any(|server| server.workload.is_some() && !server.is_gateway(change.before))
            {
                let compared = PortChange {
                    change,
                    port,
                    old,
                    new: &later.get(port),
                };
                opened.extend(compared.opening());
                closed.extend(compared.closing());
            }
        }
    }
    if closed.len() > MAX_CLOSED {
        let text = format!(
            "{} more ports of Services now deny their clients",
            closed.drain(MAX_CLOSED..).len()
        );
        closed.push(Finding::new(Code::Closed, &settings, text));
    }
    [opened, closed].concat()
}

impl<'m> PortChange<'_, 'm> {
    fn service(&self) -> ObjectKey {
        ObjectKey::new(Kind::Service, self.port.0.clone())
    }

    /// Returns the policies that all former servers enforced and that the port may have lost, as
    /// they are now.
    fn former_policies(&self) -> impl Iterator<Item = ServerPolicy<'m>> {
        let candidates: Vec<&ServerPolicy<'m>> = match self.old.first() {
            // Unless it is retargeted, a blanket policy ends only at another namespace's servers.
            Some(first)
                if self
                    .new
                    .iter()
                    .all(|it| it.namespace() == first.namespace()) =>
            {
                first.specific_policies().collect()
            }
            first => first.into_iter().flat_map(Server::policies).collect(),
        };
        let shared = candidates.into_iter().filter(|policy| {
            self.old
                .iter()
                .all(|server| server.has_sidecar && server.enforces(policy))
        });
        shared.filter_map(|policy| self.change.after.server_policy(&policy.key()))
    }

    /// Finds a policy whose `selector` or `ports` the edited Service has left.
    fn opening(&self) -> Option<Finding> {
        let mesh = self.change.after;
        let service = self.change.affected.objects.get(&self.service())?;
        let spec = mesh.service(&service.name)?;
        let target = spec.port(self.port.1)?.target();
        let left = self.former_policies().find(|policy| {
            let Some(selection) = policy
                .selection()
                .filter(|selection| !selection.is_everything())
            else {
                return false;
            };
            let may_select = selection
                .selector
                .is_none_or(|selector| selector.may_match(&spec.selector))
                && selection.has_port(&target) != Some(false);
            let is_open = |server: &Server<'_>| {
                let is_known = server.workload.is_some() || !may_select;
                is_known && !self.is_protected(policy, server)
            };
            !self.change.retargeted.contains(&policy.key())
                && !policy.allows_everything()
                && self.new.iter().any(is_open)
        })?;
        let text = format!(
            "{} no longer protects port {} of {service}, which now leads outside its `selector` or `ports`; extend those, or use `targetRef`",
            left.key(),
            self.port.1
        );
        Some(Finding::new(Code::Detached, &left.key(), text))
    }

    fn is_protected(&self, policy: &ServerPolicy<'_>, server: &Server<'_>) -> bool {
        let mesh = self.change.after;
        if server.enforces(policy) || equivalence::admits_nothing(mesh, server) {
            return true;
        }
        if policy.requires_mtls() {
            return server.policies().any(ServerPolicy::requires_mtls);
        }
        let only_rejects_more = policy.is_allow()
            && self
                .old
                .iter()
                .all(|old| equivalence::stays_closed(mesh, old, server));
        only_rejects_more || equivalence::is_protected(mesh, policy, self.old, server)
    }

    /// Finds a server that denies the clients which the port had.
    fn closing(&self) -> Option<Finding> {
        let [before, after] = self.change.meshes();
        if self
            .old
            .iter()
            .any(|server| equivalence::admits_nothing(before, server))
        {
            return None;
        }
        let finding = self.new.iter().find_map(|server| {
            let workload = server.workload.as_ref()?;
            if let Some(finding) = self.misdirection(server) {
                return Some(finding);
            }
            let clients = if equivalence::admits_nothing(after, server) {
                let has_exceptions = after.mesh_wide_policies().any(|(_, spec)| {
                    spec.action == Action::Allow && after.is_under_mesh_wide(spec, workload)
                });
                if has_exceptions {
                    "all clients but those of mesh-wide policies".to_owned()
                } else {
                    "all clients".to_owned()
                }
            } else {
                // The policies of other Services are not meant for the clients of this one.
                let lost = self.former_policies().find(|policy| {
                    policy.selection().is_some()
                        && !server.enforces(policy)
                        && !self.change.retargeted.contains(&policy.key())
                        && self.old.iter().all(|old| equivalence::denies_clients(after, policy, old, server))
                })?;
                format!("the clients of {}", lost.key())
            };
            let text = format!(
                "port {} of {} now denies {clients}; add an Allow policy or rule for port {} of workload {workload}, unless that is intended",
                self.port.1,
                self.service(),
                server.port
            );
            Some(Finding::new(Code::Closed, &self.service(), text))
        })?;
        // Last, because this visits every policy of the port.
        (!self.is_closed_on_purpose()).then_some(finding)
    }

    /// Finds a server that denies all clients because the port now has a wrong `targetPort`. A
    /// server that the port already had has worked, whether or not it is declared.
    fn misdirection(&self, server: &Server<'_>) -> Option<Finding> {
        let mesh = self.change.after;
        if !equivalence::admits_nothing(mesh, server) || self.old.iter().any(|old| old.is(server)) {
            return None;
        }
        let undeclared = undeclared_target_port(mesh, &self.port.0, self.port.1)?;
        undeclared.explains_denial(mesh).then(|| {
            let text = format!("all clients are now denied, probably because {undeclared}");
            Finding::new(Code::Closed, &self.service(), text)
        })
    }

    /// Returns whether the change deletes the port's `Allow` policy, or writes one that plainly
    /// admits no client.
    fn is_closed_on_purpose(&self) -> bool {
        let is_deleted = |policy: &ServerPolicy<'_>| {
            policy.is_allow() && self.change.after.stored(&policy.key()).is_none()
        };
        let is_written_to_deny = |policy: &ServerPolicy<'_>| {
            let denies = matches!(policy.spec, ServerSpec::Authorization(spec) if spec.action == Action::Deny);
            (denies || policy.allows_nothing())
                && self.change.affected.objects.contains(&policy.key())
        };
        let mut present = self.new.iter().flat_map(Server::policies);
        let mut former = self.old.iter().flat_map(Server::policies);
        present.any(is_written_to_deny) || former.any(is_deleted)
    }
}
