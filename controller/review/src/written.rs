//! The findings about the submitted objects themselves.

use crate::change::Change;
use crate::finding::{Code, Finding};
use crate::{opaque, plaintext};
use controller_capabilities::servers::{Server, ServerCache, equivalence};
use controller_capabilities::{
    Audience, new_exports, newly_closed_exports, resumed_roots, weakened_settings,
};
use controller_model::kinds::authorization_policy::MATCHES_EVERY_CLIENT;
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use controller_model::kinds::workload::PLAINTEXT_FALLBACK_LABEL;
use controller_model::policies::protective::is_protective;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{AnyObject, Mesh};

/// A field path and a text.
type Problem = (String, String);

pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let audience = Audience::new(change.after);
    let servers = ServerCache::new(change.after);
    let mut findings = Vec::new();
    for object in change.written {
        let mut opened = weakened_settings(change.before, object);
        opened.extend(new_exports(change.before, object));
        opened.extend(resumed_roots(change.meshes(), object));
        opened.extend(emptied_sources(change.before, object));
        opened.extend(ended_enforcement(change, object));
        opened.extend(unredirected_egress(change, object));
        let mut closed = newly_closed_exports(change.meshes(), object);
        closed.extend(unused_addresses(change.after, object));
        closed.extend(opaque::warning(change.after, &servers, object));
        closed.extend(plaintext::warning(change.meshes(), object));
        let key = object.key();
        for (code, problems) in [
            (Code::Ineffective, audience.faults(object, true)),
            (Code::MissingInput, audience.missing_inputs(object, true)),
            (
                Code::Foreign,
                Vec::from_iter(audience.foreign_parent(object)),
            ),
            (Code::Unsupported, audience.differences(object)),
            (Code::Opened, opened),
            (Code::Closed, closed),
        ] {
            findings.extend(
                problems
                    .into_iter()
                    .map(|problem| Finding::at_field(code, &key, problem)),
            );
        }
    }
    findings
}

/// Finds a `Workload` whose addresses get no traffic, while its sidecar is not running.
fn unused_addresses(after: &Mesh, object: &AnyObject) -> Option<Problem> {
    let AnyObject::Workload(workload) = object else {
        return None;
    };
    let name = object.key().name;
    let is_unused = !workload.spec.addresses.is_empty()
        && after.instance(&name).is_none()
        && after.plaintext_addresses(&name).is_empty();
    is_unused.then(|| {
        let text = format!(
            "its sidecar is not running, so clients do not call these addresses; start the sidecar, \
             or allow plaintext with the label `{PLAINTEXT_FALLBACK_LABEL}: \"true\"`"
        );
        ("spec.addresses".to_owned(), text)
    })
}

/// Finds a new egress gateway that applies to hosts. Only their proxies know whether they see the
/// traffic, and `maille check` asks them.
fn unredirected_egress(change: &Change<'_>, object: &AnyObject) -> Option<Problem> {
    let AnyObject::ExternalService(service) = object else {
        return None;
    };
    service.spec.gateway.as_ref()?;
    let name = object.key().name;
    let old = change.before.external_services().get(&name);
    if old.is_some_and(|entry| entry.object.spec.gateway.is_some()) {
        return None;
    }
    let is_shared = name.namespace == SETTINGS_NAMESPACE;
    let mut all = change.after.instances().values().map(|it| &it.instance);
    all.find(|it| it.source.is_none() && (is_shared || it.name.namespace == name.namespace))?;
    let text = "a host's traffic bypasses the gateway unless its init.conf has `--outbound-networks 0.0.0.0/0,::/0`; `maille check` names the hosts that lack it";
    Some(("spec.gateway".to_owned(), text.to_owned()))
}

/// Finds a rule that has lost its last client. kubectl drops a `from:` without entries, so only the
/// earlier version shows that.
fn emptied_sources(before: &Mesh, object: &AnyObject) -> Option<Problem> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let old = &before
        .authorization_policies()
        .get(&object.key().name)?
        .object
        .spec;
    let new = &policy.spec;
    if old.action != new.action {
        return None;
    }
    let index = old
        .rules
        .iter()
        .zip(&new.rules)
        .position(|(former, rule)| {
            let is_edited = !old.rules.contains(rule) && !new.rules.contains(former);
            is_edited && rule.from.is_empty() && rule.to == former.to
        })?;
    Some((
        format!("spec.rules[{index}].from"),
        MATCHES_EVERY_CLIENT.to_owned(),
    ))
}

/// Finds an enforced policy that enters audit mode, which is often meant to try a stricter version.
fn ended_enforcement(change: &Change<'_>, object: &AnyObject) -> Option<Problem> {
    let key = object.key();
    let policy = ServerPolicy::new(&key.name, object).filter(ServerPolicy::is_audit)?;
    if !is_protective(change.before, &key)
        || (change.after.gateways_targeted_by(&key).is_empty() && stays_closed(change, &policy))
    {
        return None;
    }
    let target = match policy.target() {
        Some(target) => target.to_string(),
        None => "its workloads".to_owned(),
    };
    let text = format!(
        "the policy is no longer enforced, so the requests to {target} that it rejected now pass; to try a stricter version, audit it as a second policy"
    );
    Some(("spec.audit".to_owned(), text))
}

/// Returns whether the ports of a former `Allow` policy admit no more clients without it.
fn stays_closed(change: &Change<'_>, policy: &ServerPolicy<'_>) -> bool {
    let Some(former) = change
        .before
        .server_policy(&policy.key())
        .filter(ServerPolicy::is_allow)
    else {
        return false;
    };
    let mut outcomes = Vec::new();
    for workload in change.before.workloads_under(&former) {
        for (_, port) in change.before.port_mappings(&workload) {
            let [old, new] = change
                .meshes()
                .map(|mesh| Server::new(mesh, &workload, port));
            outcomes.extend(
                old.enforces(&former)
                    .then(|| equivalence::stays_closed(change.after, &old, &new)),
            );
        }
    }
    let is_closed =
        !outcomes.contains(&false) && (change.after.denies_by_default() || !outcomes.is_empty());
    is_closed || former.allows_everything()
}
