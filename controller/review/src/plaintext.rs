//! Finds the ports on which a `Deny` rule for identities or namespaces starts to deny plaintext
//! clients, which the rule does not name.

use std::collections::BTreeSet;

use controller_capabilities::servers::equivalence::{self, PortRule};
use controller_capabilities::servers::{Server, future_workload};
use controller_model::kinds::authorization_policy::Source;
use controller_model::kinds::{Action, AuthorizationPolicySpec, MtlsMode};
use controller_model::policies::defaults::POLICY_DEFAULTS_LEVEL;
use controller_model::policies::hops::ServicePortName;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{AnyObject, Kind, Mesh, Name, ObjectKey};
use controller_xds::{configured_mtls, mtls_at};

/// The text of the check `finalization` for each of the [`plaintext_changes`].
pub const PLAINTEXT_CHANGE: &str = "its rules for identities or namespaces start to deny \
    plaintext clients too; to keep admitting those, list the trust domains of this mesh and its \
    peers in each such source's `trustDomains`; to deny them now, add the source \
    `notIdentities: [\"*\"]`";

/// Returns the policies that start to deny plaintext clients when the upgrade is finalized.
pub fn plaintext_changes(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> BTreeSet<ObjectKey> {
    let finalized = mesh.at_level(POLICY_DEFAULTS_LEVEL);
    let mut found = BTreeSet::new();
    for name in mesh.authorization_policies().keys() {
        let key = ObjectKey::new(Kind::AuthorizationPolicy, name.clone());
        if is_visible(&name.namespace) && closed_port([mesh, &finalized], &key).is_some() {
            found.insert(key);
        }
    }
    found
}

/// Returns the field path and a warning if a written policy starts to deny plaintext clients.
pub(crate) fn warning(meshes: [&Mesh; 2], object: &AnyObject) -> Option<(String, String)> {
    let key = object.key();
    let (owner, port) = closed_port(meshes, &key).or_else(|| closed_mesh_wide(meshes, &key))?;
    let text = format!(
        "a denied client could hide its identity, so plaintext clients are denied too, as on port \
         {port} of {owner}; exempt any unmeshed clients with `notNetworks`, but list only their \
         addresses, because the denied client is admitted from those too, even over mTLS"
    );
    Some(("spec.rules".to_owned(), text))
}

/// Returns a workload or a Service, and its port on which a policy denies plaintext that passed.
fn closed_port([before, after]: [&Mesh; 2], key: &ObjectKey) -> Option<(String, u16)> {
    let policy = after.server_policy(key)?;
    let ServerSpec::Authorization(spec) = policy.spec else {
        return None;
    };
    let mut sources = spec.rules.iter().flat_map(|rule| &rule.from);
    if !sources.any(|source| after.plaintext_source(spec, source).is_some()) {
        return None;
    }

    let mut replica_sets = BTreeSet::new();
    for workload in after.workloads_under(&policy) {
        let ports = plaintext_ports(after, &workload);
        if !replica_sets.insert((after.merged_labels(&workload), ports.clone())) {
            continue;
        }
        for port in ports {
            if closes([before, after], &policy, &workload, port) {
                return Some((workload.to_string(), port));
            }
        }
    }

    let mut services = BTreeSet::from_iter(after.services_guarded_by(&policy));
    services.extend(
        after
            .extended_services(&policy)
            .into_iter()
            .map(|(name, _)| name),
    );
    for service in services {
        for port in after.service(&service).into_iter().flat_map(|it| &it.ports) {
            if closes_idle([before, after], &policy, &(service.clone(), port.port)) {
                return Some((format!("Service {service}"), port.port));
            }
        }
    }
    None
}

/// Like [`closed_port`], for the first version of a mesh-wide policy that denies plaintext.
fn closed_mesh_wide([before, after]: [&Mesh; 2], key: &ObjectKey) -> Option<(String, u16)> {
    let denies_plaintext = |spec: &&AuthorizationPolicySpec| {
        let mut sources = spec.rules.iter().flat_map(|rule| &rule.from);
        !spec.audit && sources.any(|source| after.plaintext_source(spec, source).is_some())
    };
    let spec = after.mesh_wide_policy(key).filter(denies_plaintext)?;
    if before
        .mesh_wide_policy(key)
        .filter(denies_plaintext)
        .is_some()
    {
        return None;
    }
    for workload in after.workloads_under_mesh_wide(spec) {
        let listed = after.listed_ports(spec.selection(), &workload);
        for port in plaintext_ports(after, &workload) {
            let is_covered = spec.ports.is_empty() || listed.contains(&port);
            if is_covered && allows_plaintext(after, &Server::new(after, &workload, port)) {
                return Some((workload.to_string(), port));
            }
        }
    }
    None
}

/// Returns whether a Service port has no running workloads, and [`closes`] holds for future ones.
fn closes_idle(meshes: [&Mesh; 2], policy: &ServerPolicy<'_>, service: &ServicePortName) -> bool {
    let [_, mesh] = meshes;
    let mut endpoints = mesh.endpoints(&service.0, service.1).into_iter();
    if endpoints.any(|it| mesh.instance(mesh.endpoint_workload(&it.name)).is_some()) {
        return false;
    }
    let Some((object, port)) = future_workload(mesh, service) else {
        return false;
    };
    // A Service without a selector gets no workloads.
    if object.metadata().labels.is_empty() {
        return false;
    }
    let workload = object.key().name;
    let [before, after] = meshes.map(|mesh| mesh.with_object(object.clone()));
    configured_mtls(&after, &workload, port) == MtlsMode::Permissive
        && closes([&before, &after], policy, &workload, port)
}

/// Returns whether a policy starts to deny plaintext clients on a permissive port.
fn closes(meshes: [&Mesh; 2], policy: &ServerPolicy<'_>, workload: &Name, port: u16) -> bool {
    let [before, after] = meshes;
    let old = Server::new(before, workload, port);
    let new = Server::new(after, workload, port);
    if !new.enforces(policy) || !allows_plaintext(after, &new) {
        return false;
    }
    let mut known = [explicit_denials(&old), explicit_denials(&new)].concat();
    for former in old.policies() {
        known.extend(implicit_denials(before, former, port));
    }
    !equivalence::is_subset(&implicit_denials(after, policy, port), &known)
}

/// Returns the known ports on which a workload's proxy accepts plaintext.
fn plaintext_ports(mesh: &Mesh, workload: &Name) -> BTreeSet<u16> {
    let Some(instance) = mesh.instance(workload) else {
        return BTreeSet::new();
    };
    let declared = instance.ports.iter();
    let mut ports = BTreeSet::from_iter(declared.filter_map(|it| u16::try_from(it.port).ok()));
    ports.extend(mesh.port_mappings(workload).iter().map(|(_, port)| *port));
    ports.retain(|port| mtls_at(mesh, workload, *port) == Some(MtlsMode::Permissive));
    ports
}

/// Returns whether a server's `Allow` policies admit any plaintext client.
fn allows_plaintext(mesh: &Mesh, server: &Server<'_>) -> bool {
    let rules = equivalence::rules(server.policies(), Action::Allow, server.port);
    let is_anonymous = |source: &Source| {
        !names_clients(source)
            && source.not_identities.is_empty()
            && source.not_namespaces.is_empty()
    };
    !equivalence::is_closed(mesh, server) || rules.iter().any(|(source, _)| is_anonymous(source))
}

/// Returns the `Deny` rules of a server that match plaintext as they are written.
fn explicit_denials(server: &Server<'_>) -> Vec<PortRule> {
    let mut rules = equivalence::rules(server.policies(), Action::Deny, server.port);
    rules.retain(|(source, _)| !names_clients(source));
    rules.into_iter().map(without_exceptions).collect()
}

/// Returns the rules that a policy adds for the plaintext clients of a port.
fn implicit_denials(mesh: &Mesh, policy: &ServerPolicy<'_>, port: u16) -> Vec<PortRule> {
    let ServerSpec::Authorization(spec) = policy.spec else {
        return Vec::new();
    };
    let rules = equivalence::rules([policy], Action::Deny, port).into_iter();
    let added = rules.filter_map(|(from, to)| Some((mesh.plaintext_source(spec, &from)?, to)));
    added.map(without_exceptions).collect()
}

fn names_clients(source: &Source) -> bool {
    !source.identities.is_empty()
        || !source.namespaces.is_empty()
        || !source.trust_domains.is_empty()
}

/// Removes the conditions of a `Deny` rule that every plaintext client meets.
fn without_exceptions((mut source, operation): PortRule) -> PortRule {
    source.not_identities.clear();
    source.not_namespaces.clear();
    (source, operation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Code;
    use crate::detachment::tests::{mesh_at_level, object, web};
    use crate::tests::{SHOP, WEB, allow, check, deny_by_default};

    const BATCH: &str = "{namespaces: [batch]}";

    fn deny(sources: &str) -> String {
        let rules = format!("rules: [{{from: [{sources}], to: [{{methods: [PUT]}}]}}]");
        let spec = format!("{WEB}, action: Deny, {rules}");
        object(Kind::AuthorizationPolicy, "deny", &spec)
    }

    #[test]
    fn a_policy_is_named_only_if_it_denies_plaintext_that_passed() {
        let strict = object(Kind::AuthorizationPolicy, "strict", "action: RequireMTLS");
        for (others, sources, is_named) in [
            (String::new(), BATCH, true),
            (
                String::new(),
                "{identities: ['spiffe://test.mesh/ns/a/sa/b']}",
                true,
            ),
            (allow(&[WEB, "rules: [{}]"]), BATCH, true),
            (allow(&[WEB, SHOP]), BATCH, false),
            (deny_by_default(), BATCH, false),
            (strict, BATCH, false),
            (String::new(), "{notNamespaces: [shop]}", false),
            (
                String::new(),
                "{namespaces: [batch], trustDomains: [test.mesh]}",
                false,
            ),
            (
                String::new(),
                "{namespaces: [batch]}, {notIdentities: ['*']}",
                false,
            ),
        ] {
            let policy = deny(sources);
            let earlier = mesh_at_level(POLICY_DEFAULTS_LEVEL - 1, &[&others, &policy]);
            let found = plaintext_changes(&earlier, &|_| true);
            assert_eq!(found.len(), usize::from(is_named), "{others}{policy}");
            let warning = [(Code::Closed, "plaintext clients are denied too")];
            check(&[&others], &policy, &warning[..usize::from(is_named)]);
        }
    }

    #[test]
    fn a_service_whose_servers_are_not_running_counts() {
        let strict = object(Kind::AuthorizationPolicy, "strict", "action: RequireMTLS");
        for (others, count) in [(String::new(), 1), (strict, 0), (deny_by_default(), 0)] {
            let objects = web("stopped") + &others;
            let earlier = mesh_at_level(POLICY_DEFAULTS_LEVEL - 1, &[&objects, &deny(BATCH)]);
            assert_eq!(
                plaintext_changes(&earlier, &|_| true).len(),
                count,
                "{others}"
            );
            let before = mesh_at_level(POLICY_DEFAULTS_LEVEL, &[&objects]);
            let after = mesh_at_level(POLICY_DEFAULTS_LEVEL, &[&objects, &deny(BATCH)]);
            let key = ObjectKey::new(Kind::AuthorizationPolicy, Name::new("shop", "deny"));
            assert_eq!(closed_port([&before, &after], &key).is_some(), count == 1);
        }
    }

    #[test]
    fn the_warning_is_not_repeated_for_the_same_requests() {
        let exempting = deny("{namespaces: [batch, jobs], notNetworks: [10.1.0.0/16]}");
        check(&[&deny(BATCH)], &exempting, &[]);
    }
}
