//! The default policies of the cluster, of namespaces and of workloads. They cover only the ports
//! without a Server, as Maille's fallback policies do.

use std::collections::BTreeSet;

use controller_model::Kind;
use serde::Deserialize;
use serde_json::{Value, json};
use xds_api::other_meshes::linkerd::{
    DEFAULT_INBOUND_POLICY, OPEN_POLICIES, REQUIRE_IDENTITY_PORTS,
};

use super::call_set::to_rules;
use super::clients;
use super::context::PolicyContext;
use super::selector::{LabelTest, SourceSelector, TestOperator, is_injected_label};
use crate::output::GENERATED_LABEL;
use crate::source::SourceId;
use crate::workload::{Membership, SourceWorkload, label_pairs, port_range};

const KEYS: [&str; 2] = [DEFAULT_INBOUND_POLICY, REQUIRE_IDENTITY_PORTS];
/// The limit on ports that require an identity. A sidecar gets a list of rules for each.
const MAX_PORTS: usize = 256;
/// The endings of the labels that differ between revisions or runs of a workload.
const VOLATILE_LABELS: [&str; 4] = [
    "pod-template-hash",
    "controller-revision-hash",
    "pod-template-generation",
    "controller-uid",
];

#[derive(Clone, Copy, Debug, PartialEq)]
struct InboundDefault<'a> {
    policy: &'a str,
    identity_ports: &'a str,
}

impl<'a> InboundDefault<'a> {
    fn overridden(self, annotation: impl Fn(&str) -> Option<&'a str>) -> Self {
        Self {
            policy: annotation(DEFAULT_INBOUND_POLICY).unwrap_or(self.policy),
            identity_ports: annotation(REQUIRE_IDENTITY_PORTS).unwrap_or(self.identity_ports),
        }
    }

    /// Linkerd requires no identity under `audit`.
    fn ports(self) -> &'a str {
        if self.policy == "audit" {
            ""
        } else {
            self.identity_ports
        }
    }

    fn is_open(self) -> bool {
        OPEN_POLICIES.contains(&self.policy) && self.ports().is_empty()
    }

    fn rules(self, context: &PolicyContext<'_>) -> Result<Vec<Value>, String> {
        let admitted = clients::of_named_policy(context, self.policy)?;
        let mut ports = BTreeSet::new();
        for entry in self.ports().split(',').filter(|it| !it.trim().is_empty()) {
            ports.extend(port_range(entry).ok_or_else(|| {
                format!("`{entry}` is not a port; correct {REQUIRE_IDENTITY_PORTS}")
            })?);
        }
        let authenticated = clients::in_both(&admitted, &clients::authenticated());
        let mut rules = to_rules(&admitted);
        if !ports.is_empty() && authenticated != admitted {
            if ports.len() > MAX_PORTS {
                return Err(format!(
                    "more than {MAX_PORTS} ports require an identity; list fewer"
                ));
            }
            for rule in &mut rules {
                rule["to"] = json!([{"notPorts": ports}]);
            }
            rules.extend(to_rules(&authenticated));
        }
        Ok(rules)
    }

    /// Returns the fallback policy. `overrides_denial` says that a wider default denies something.
    fn to_spec(
        self,
        context: &mut PolicyContext<'_>,
        source: &SourceId,
        overrides_denial: bool,
    ) -> Value {
        if self.policy == "audit" {
            if !overrides_denial {
                return json!({"fallback": true, "audit": true, "rules": []});
            }
            let message = "calls are allowed but not counted as audited, because audit mode \
                cannot override a default that denies";
            context
                .migration
                .differ(source, DEFAULT_INBOUND_POLICY, message);
        }
        let rules = self.rules(context).unwrap_or_else(|error| {
            refuse(context, source, &error);
            Vec::new()
        });
        json!({"fallback": true, "rules": rules})
    }
}

fn refuse(context: &mut PolicyContext<'_>, source: &SourceId, error: &str) {
    context.migration.refuse(
        source,
        DEFAULT_INBOUND_POLICY,
        format!("all ports without a Server are denied: {error}"),
    );
}

pub(super) fn translate(context: &mut PolicyContext<'_>) {
    let input = context.input;
    let config = &input.settings.id;
    let cluster = InboundDefault {
        policy: &input.settings.default_policy,
        identity_ports: "",
    };
    if !cluster.is_open() {
        close_mesh(context, cluster);
    }
    for namespace in context.namespaces() {
        let object = input.namespace(namespace);
        let default = cluster.overridden(|key| object?.annotation(key));
        let annotated = object.filter(|it| KEYS.iter().any(|key| it.annotation(key).is_some()));
        let source = annotated.map_or(config, |it| &it.id);
        let denies = !cluster.is_open() || !default.is_open();
        if denies || default.policy == "audit" {
            let spec = default.to_spec(context, source, !cluster.is_open());
            context.emit_policy(
                source,
                Kind::AuthorizationPolicy,
                namespace,
                "linkerd-default",
                spec,
            );
        } else if annotated.is_some() {
            context.migration.list(source);
        }
        translate_workloads(context, namespace, default, denies);
    }
}

/// Extends a cluster's default that denies something to the namespaces that the output lacks.
fn close_mesh(context: &mut PolicyContext<'_>, cluster: InboundDefault<'_>) {
    let config = &context.input.settings.id;
    if let Err(error) = cluster.rules(context) {
        refuse(context, config, &error);
    }
    let current = &context.mesh_settings["defaultAuthorization"];
    // One namespace's output must not close the others, which may still be in audit mode.
    let message = if context.input.only_namespace.is_some() {
        "the default covers only this namespace; after the last one, close new namespaces with \
         `defaultAuthorization: Deny` in the MeshSettings"
    } else {
        context.mesh_settings["defaultAuthorization"] = context.denying_mode(current);
        context.mesh_settings_sources.insert(config);
        "`defaultAuthorization: Deny` closes every namespace of the mesh that has no enforced \
         Allow policy; apply all namespaces' policies together"
    };
    context
        .migration
        .differ(config, "defaultInboundPolicy", message);
}

fn translate_workloads<'a>(
    context: &mut PolicyContext<'a>,
    namespace: &str,
    inherited: InboundDefault<'a>,
    overrides_denial: bool,
) {
    let workloads = context.workloads_in(namespace);
    let default_of = |it: &SourceWorkload<'a>| inherited.overridden(|key| it.own_annotation(key));
    for workload in workloads {
        let (id, default) = (&workload.object.id, default_of(workload));
        if KEYS
            .iter()
            .any(|key| workload.own_annotation(key).is_some())
        {
            context.migration.list(id);
        }
        if workload.namespace.is_none()
            && workload.membership() == Membership::Linkerd
            && workload.own_annotation(DEFAULT_INBOUND_POLICY).is_none()
        {
            let message = "its Namespace is not in the input, so the cluster's default is assumed; \
                pass the Namespace too";
            context
                .migration
                .differ(id, DEFAULT_INBOUND_POLICY, message);
        }
        if default == inherited {
            continue;
        }
        let mut spec = default.to_spec(context, id, overrides_denial);
        let mut selector = stable_selector(workload);
        let mut is_distinct = selector != SourceSelector::default();
        if !is_distinct {
            // Only a fallback with a selector overrides the namespace's. No pod has this label.
            selector.match_expressions.push(LabelTest::new(
                GENERATED_LABEL,
                TestOperator::DoesNotExist,
                None,
            ));
        }
        for other in context.selected_workloads(namespace, &selector) {
            // The conditions that were added may exclude it already.
            if default_of(other) != default && selector.matches(other.labels()) {
                let test = distinguish(workload, other);
                is_distinct &= test.is_some();
                selector.match_expressions.extend(test);
            }
        }
        if is_distinct {
            let message = "the policy follows the pods' labels, and no longer this annotation";
            context
                .migration
                .differ(id, DEFAULT_INBOUND_POLICY, message);
        } else {
            refuse(
                context,
                id,
                "no label tells its pods from others, which are denied too; add one",
            );
            spec = json!({"fallback": true, "rules": []});
        }
        spec["selector"] = json!(selector);
        let mut name = format!("linkerd-default-{}-{}", id.kind.to_lowercase(), id.name);
        // The pod templates of one object are adjacent.
        let first = workloads.partition_point(|it| it.object.id < *id);
        if workloads
            .get(first + 1)
            .is_some_and(|it| it.object.id == *id)
        {
            name += &workload.pointer;
        }
        if !context.emit_authorization(id, &name, spec) {
            context.deny_all(id, &format!("{name}-refused"), &selector.to_spec());
        }
    }
}

fn stable_labels<'a>(workload: &SourceWorkload<'a>) -> Vec<(&'a str, &'a str)> {
    let is_volatile = |key: &str| VOLATILE_LABELS.iter().any(|it| key.ends_with(it));
    label_pairs(workload.labels())
        .filter(|(key, _)| !is_injected_label(key) && !is_volatile(key))
        .collect()
}

/// Prefers the workload's own selector, because a release can change its pods' other labels.
fn stable_selector(workload: &SourceWorkload<'_>) -> SourceSelector {
    let labels = stable_labels(workload);
    let mut selector =
        SourceSelector::deserialize(&workload.object.spec()["selector"]).unwrap_or_default();
    selector
        .match_labels
        .retain(|key, _| labels.iter().any(|it| it.0 == key));
    if selector != SourceSelector::default() && selector.matches(workload.labels()) {
        return selector;
    }
    let labels = labels
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    SourceSelector {
        match_labels: labels.collect(),
        match_expressions: Vec::new(),
    }
}

/// Returns a condition that the pods of `workload` meet, and those of `other` do not.
fn distinguish(workload: &SourceWorkload<'_>, other: &SourceWorkload<'_>) -> Option<LabelTest> {
    let only_in = |first: &SourceWorkload<'_>, second: &SourceWorkload<'_>, operator| {
        let (selector, mut labels) = (stable_selector(first), stable_labels(first));
        labels.sort_by_key(|(key, _)| !selector.match_labels.contains_key(*key));
        let (key, value) = labels
            .into_iter()
            .find(|(key, value)| second.labels()[key] != *value)?;
        Some(LabelTest::new(key, operator, Some(value)))
    };
    only_in(other, workload, TestOperator::NotIn)
        .or_else(|| only_in(workload, other, TestOperator::In))
}
