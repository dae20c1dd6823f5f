//! Finds the backends whose own clients are affected when a policy is extended to them.
//!
//! A server cannot tell which Service a client has called, so it applies an extended policy to all
//! requests. That is the purpose for a canary or a mirror. But if a route of `api` sends `/search`
//! to the Service `search`, the policies of `api` also decide about the direct calls to `search`.

use std::collections::BTreeSet;

use crate::change::Change;
use crate::finding::{Code, Finding};
use crate::versions::Originals;
use controller_capabilities::servers::{Server, ServerCache, equivalence};
use controller_model::policies::defaults::POLICY_DEFAULTS_LEVEL;
use controller_model::policies::hops::{Hop, ServicePortName};
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{Kind, Mesh, ObjectKey};

/// The text of the check `finalization` for each of the [`extension_changes`].
pub const EXTENSION_CHANGE: &str = "the other Services to which routes send its traffic start to \
    enforce it, also for their own clients; to keep them without it, set `routedBackends: \
    Exempt`; to extend it now, set `routedBackends: Enforce`";

/// What an extended policy does to the requests of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// It may reject some that were admitted.
    Rejects,
    /// It admits its clients to a port that was closed to them.
    Admits,
}

/// Returns the policies that finalizing the upgrade extends to a backend, with an effect there.
pub fn extension_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let finalized = mesh.at_level(POLICY_DEFAULTS_LEVEL);
    let comparison = Comparison::new([mesh, &finalized]);
    let services = mesh.services().keys();
    let namespaces = BTreeSet::from_iter(services.map(|name| name.namespace.as_str()));

    let mut found = BTreeSet::new();
    for namespace in namespaces.into_iter().filter(|name| is_visible(name)) {
        for policy in finalized.server_policies(namespace) {
            // A backend without workloads counts, because tools start a canary unattended.
            let is_affected = |port| comparison.effect(&policy, port).is_some();
            if policy.routed_backends().is_none()
                && finalized.extended_services(&policy).iter().any(is_affected)
            {
                found.insert(policy.key());
            }
        }
    }
    found
}

pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let [before, after] = change.meshes();
    let comparison = Comparison::new(change.meshes());
    let mut findings = Vec::new();
    for policy in after.server_policies_among(&change.affected.policies) {
        if !change.edits_namespace(&policy.name.namespace) {
            continue;
        }
        let former = before.server_policy(&policy.key());
        let former = former.map(|old| before.extended_services(&old));
        for port in &after.extended_services(&policy) - &former.unwrap_or_default() {
            if let Some(effect) = comparison.effect(&policy, &port)
                && let Some(hop) = comparison.hop_to_independent(&policy, &port)
            {
                findings.push(describe(change, &policy.key(), &hop, effect));
            }
        }
    }
    findings
}

fn describe(change: &Change<'_>, policy: &ObjectKey, hop: &Hop, effect: Effect) -> Finding {
    let (code, consequence) = match effect {
        Effect::Rejects => (Code::Closed, "now enforces it for its own clients too"),
        Effect::Admits => (
            Code::Opened,
            "now admits the policy's clients, also if they call it directly",
        ),
    };
    let (service, port) = &hop.backend;
    let text = format!(
        "{} extends {policy} to port {port} of Service {service}, which {consequence}; unless \
         that is intended, set `routedBackends: Exempt` in the policy",
        hop.via
    );
    if let Some(rule) = hop.rule
        && change.written_keys.contains(&hop.via)
    {
        Finding::at_field(code, &hop.via, (format!("spec.rules[{rule}]"), text))
    } else if change.written_keys.contains(policy) {
        Finding::at_field(code, policy, ("spec".to_owned(), text))
    } else {
        Finding::new(code, policy, text)
    }
}

/// The servers of two versions of a mesh.
struct Comparison<'a> {
    before: &'a Mesh,
    after: &'a Mesh,
    earlier: ServerCache<'a>,
    later: ServerCache<'a>,
}

impl<'a> Comparison<'a> {
    const fn new([before, after]: [&'a Mesh; 2]) -> Self {
        Self {
            before,
            after,
            earlier: ServerCache::new(before),
            later: ServerCache::new(after),
        }
    }

    /// Returns the effect of a policy on the servers of a port that gain it by extension.
    fn effect(&self, policy: &ServerPolicy<'_>, port: &ServicePortName) -> Option<Effect> {
        let earlier = self.earlier.get(port);
        self.later.get(port).iter().find_map(|new| {
            let is_same = |old: &&Server<'_>| old.workload == new.workload && old.port == new.port;
            let unlisted;
            let old = if let Some(old) = earlier.iter().find(is_same) {
                old
            } else {
                // The change also creates the Service, or points it at these servers.
                unlisted = match &new.workload {
                    Some(workload) => Server::new(self.before, workload, new.port),
                    None => new.without_extensions(),
                };
                &unlisted
            };
            let is_extended = new.enforces(policy) && !new.is_selected_by(policy);
            if !new.has_sidecar || !is_extended || old.enforces(policy) {
                return None;
            }
            self.effect_on(policy, old, new)
        })
    }

    fn effect_on(
        &self,
        policy: &ServerPolicy<'_>,
        old: &Server<'_>,
        new: &Server<'_>,
    ) -> Option<Effect> {
        if !policy.is_allow() {
            // An equal rate limit has buckets of its own, which other replicas may share.
            let had_copy = policy.kind() != Kind::RateLimitPolicy
                && equivalence::is_protected(self.before, policy, std::slice::from_ref(new), old);
            return (!had_copy).then_some(Effect::Rejects);
        }
        if !equivalence::admits_all_of(self.after, new, old) {
            Some(Effect::Rejects)
        } else if !equivalence::admits_all_of(self.before, old, new) {
            Some(Effect::Admits)
        } else {
            None
        }
    }

    /// Returns a hop that extends a policy to a port which may have clients of its own.
    fn hop_to_independent(&self, policy: &ServerPolicy<'_>, port: &ServicePortName) -> Option<Hop> {
        let hops = hops_to(self.after, port).into_iter();
        let mut extending = hops.filter(|hop| self.after.can_extend(policy, hop));
        if self.has_other_traffic(policy, port) {
            return extending.next();
        }
        let originals = Originals {
            mesh: self.after,
            servers: &self.later,
            policy,
        };
        extending.find(|hop| !originals.has_version(hop))
    }

    /// Returns whether some object leads traffic to a port that the policy is not meant for.
    fn has_other_traffic(&self, policy: &ServerPolicy<'_>, port: &ServicePortName) -> bool {
        let has_other_route = |mesh: &Mesh| {
            let hops = hops_to(mesh, port);
            hops.iter().any(|hop| !mesh.can_extend(policy, hop))
        };
        let referrers = self.after.referrers(&port.0);
        let is_upstream = referrers.iter().any(|key| key.kind() == Kind::Workload);
        // A route that precedes its backend's Service extends nothing yet.
        let existed = self.before.services().contains_key(&port.0);
        is_upstream || has_other_route(self.after) || (existed && has_other_route(self.before))
    }
}

fn hops_to(mesh: &Mesh, port: &ServicePortName) -> Vec<Hop> {
    let mut hops = mesh.hops_to(&port.0);
    hops.retain(|hop| hop.backend == *port);
    hops
}

#[cfg(test)]
mod tests;
