//! The report on each Ingress: its findings, and the conditions of its committed objects. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::plan::{Plan, PlannedIngress};
use super::report::{IngressReport, Verdict};
use controller_ingress::{Finding, PROTECTION_GAP, Severity};
use controller_model::gateway::Resolver;
use controller_model::references::conditions::{Condition, route_conditions_with};
use controller_model::{Kind, Mesh, ObjectKey};

pub(super) fn reports(plan: &Plan, mesh: &Mesh) -> Vec<IngressReport> {
    let mut gateways = Resolver::new(mesh);
    let report = |planned: &PlannedIngress| {
        let severity = planned.findings.first().map(|finding| finding.severity);
        let is_gap = |finding: &&Finding| finding.subject == PROTECTION_GAP;
        let findings = planned.findings.iter().filter(|it| !is_gap(it));
        let mut messages: Vec<String> = findings.map(ToString::to_string).collect();
        let problems = problems(planned, &mut gateways);
        let verdict = match severity {
            Some(Severity::Refusal) => Verdict::Refused,
            _ if !problems.is_empty() => {
                messages = problems.into_iter().chain(messages).collect();
                Verdict::Degraded
            }
            Some(Severity::Difference) => Verdict::Differs,
            Some(Severity::Note) | None => Verdict::Served,
        };
        // `maille check` finds a gap at the start of the event, whose end may be cut off.
        let gaps = planned.findings.iter().filter(is_gap);
        let messages: Vec<String> = gaps.map(ToString::to_string).chain(messages).collect();
        IngressReport {
            ingress: Arc::clone(&planned.ingress),
            gateway: planned.gateway.clone().filter(|_| !planned.is_shared),
            verdict,
            message: messages.join(". "),
        }
    };
    plan.ingresses.iter().map(report).collect()
}

/// Returns why the objects of an Ingress cannot work, such as a missing Secret.
fn problems(planned: &PlannedIngress, gateways: &mut Resolver<'_>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let has_failed = |it: &&Condition| !it.is_true && it.kind != "Conflicted";
    for (key, _) in &planned.objects {
        match key.kind() {
            Kind::ListenerSet => {
                let Some(gateway) = gateways.gateway_of(key) else {
                    continue;
                };
                let sets = gateway
                    .listener_sets
                    .iter()
                    .filter(|set| set.name == key.name);
                let listeners = gateway.listeners_of(key).iter();
                let conditions = listeners.flat_map(|listener| &listener.conditions);
                let mut conditions = conditions.chain(sets.flat_map(|set| &set.conditions));
                found.extend(conditions.find(has_failed).map(|it| it.message.clone()));
            }
            Kind::HttpRoute => {
                // One parent is enough: the Gateway may have no listener for the host.
                let parents = route_conditions_with(gateways, key);
                let is_accepted = |it: &Condition| it.kind == "Accepted" && it.is_true;
                if !parents.iter().flatten().any(is_accepted) {
                    let failure = parents.iter().flatten().find(has_failed);
                    found.extend(failure.map(|it| it.message.clone()));
                }
            }
            Kind::BasicAuthPolicy => found.extend(missing_users(gateways.mesh(), key)),
            _ => {}
        }
    }
    found
}

fn missing_users(mesh: &Mesh, policy: &ObjectKey) -> Option<String> {
    let spec = &mesh.basic_auth_policies().get(&policy.name)?.object.spec;
    let skipped = || {
        let name = spec.secret(&policy.name);
        let reason = mesh
            .secrets()
            .get(&name)?
            .object
            .spec
            .skipped_users
            .as_ref()?;
        Some(format!("Secret {name}: {reason}"))
    };
    mesh.users_id(&policy.name, spec).err().or_else(skipped)
}
