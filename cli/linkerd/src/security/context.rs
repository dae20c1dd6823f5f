//! The state that the translations of all security kinds share, and their output.

use std::collections::{BTreeMap, BTreeSet};

use controller_model::Kind;
use ipnet::IpNet;
use serde_json::{Value, json};
use xds_api::other_meshes::linkerd::{DEFAULT_INBOUND_POLICY, INJECT, REQUIRE_IDENTITY_PORTS};

use super::diversions;
use super::schema::SourceCidr;
use super::selector::SourceSelector;
use crate::input::{LinkerdInput, has_component_label};
use crate::output::{Migration, TRANSLATION_HASH, manifest, object_name, stable_hash};
use crate::source::{MAILLE_GROUP, POLICY_GROUP, SourceId, SourceObject};
use crate::workload::{Membership, SourceWorkload, WorkloadIndex};

pub(super) struct PolicyContext<'a> {
    pub(super) input: &'a LinkerdInput,
    /// In the order of their objects.
    workloads: &'a [SourceWorkload<'a>],
    by_label: WorkloadIndex<'a>,
    /// The namespaces in which a route may extend a policy to another backend.
    with_routed_backends: BTreeSet<String>,
    /// The name of each emitted RateLimitPolicy, by its namespace and its scope as JSON.
    pub(super) rate_limits: BTreeMap<(String, String), String>,
    pub(super) migration: &'a mut Migration,
    audit: bool,
    /// The input's MeshSettings.
    existing: Option<&'a SourceObject>,
    /// Its `spec`, with the changes so far.
    pub(super) mesh_settings: Value,
    /// The objects that need those changes.
    pub(super) mesh_settings_sources: BTreeSet<&'a SourceId>,
}

impl<'a> PolicyContext<'a> {
    pub(super) fn new(
        input: &'a LinkerdInput,
        workloads: &'a [SourceWorkload<'a>],
        audit: bool,
        migration: &'a mut Migration,
    ) -> Self {
        let existing = input
            .of_kind(MAILLE_GROUP, "MeshSettings")
            .find(|it| it.name() == "default");
        let spec = existing.map(SourceObject::spec).filter(|it| it.is_object());
        Self {
            input,
            workloads,
            by_label: WorkloadIndex::new(workloads),
            with_routed_backends: diversions::namespaces(input, migration),
            rate_limits: BTreeMap::new(),
            migration,
            audit,
            existing,
            mesh_settings: spec.cloned().unwrap_or_else(|| json!({})),
            mesh_settings_sources: BTreeSet::new(),
        }
    }

    pub(super) fn workloads_in(&self, namespace: &str) -> &'a [SourceWorkload<'a>] {
        let all = self.workloads;
        let start = all.partition_point(|it| it.object.namespace() < namespace);
        let end = all.partition_point(|it| it.object.namespace() <= namespace);
        &all[start..end]
    }

    /// Returns the workloads of a namespace that a selector matches.
    pub(super) fn selected_workloads(
        &self,
        namespace: &str,
        selector: &SourceSelector,
    ) -> Vec<&'a SourceWorkload<'a>> {
        let mut found = self
            .by_label
            .candidates(namespace, selector.required_labels());
        found.retain(|workload| selector.matches(workload.labels()));
        found
    }

    /// Returns the namespaces that may have meshed pods.
    pub(super) fn namespaces(&self) -> BTreeSet<&'a str> {
        let keys = [INJECT, DEFAULT_INBOUND_POLICY, REQUIRE_IDENTITY_PORTS];
        let objects = self.input.objects().filter(|it| {
            let is_annotated = || keys.iter().any(|key| it.annotation(key).is_some());
            it.is(POLICY_GROUP, "Server")
                || (it.is("", "Namespace") && (!self.input.is_complete || is_annotated()))
        });
        let meshed = self.workloads.iter().filter(|it| {
            it.membership() != Membership::Unmeshed
                || keys[1..].iter().any(|key| it.own_annotation(key).is_some())
        });
        objects
            .chain(meshed.map(|it| it.object))
            .map(SourceObject::namespace)
            .filter(|namespace| !self.input.has_only_linkerd(namespace))
            .collect()
    }

    pub(super) fn cluster_networks(&self) -> Result<Vec<IpNet>, String> {
        let texts = self.input.settings.cluster_networks.iter().cloned();
        let networks: Result<_, String> = texts.map(|it| Ok(SourceCidr::try_from(it)?.0)).collect();
        networks.map_err(|error| format!("{error}; correct `clusterNetworks` in linkerd-config"))
    }

    /// Reports an object that the migration guide creates to open Linkerd's ports for a while.
    pub(super) fn skip_if_temporary(&mut self, object: &SourceObject) -> bool {
        let is_temporary = object.manifest["metadata"]["labels"]["moving-to"] == "maille";
        if is_temporary {
            self.migration.note(
                &object.id,
                "moving-to",
                "a temporary object is not translated",
            );
        }
        is_temporary
    }

    /// Reports an object that protects only Linkerd's own pods, which never move.
    pub(super) fn skip_if_part_of_linkerd(&mut self, object: &SourceObject) -> bool {
        let is_part = self.input.has_only_linkerd(object.namespace())
            || has_component_label(&object.spec()["podSelector"]["matchLabels"]);
        if is_part {
            let message = "protects only Linkerd's own pods, and needs no policy";
            self.migration.note(&object.id, "spec", message);
        }
        is_part
    }

    /// Reports a reference to an object that the input lacks.
    pub(super) fn report_missing(&mut self, source: &SourceId, subject: &str, missing: &str) {
        let message = if self.input.is_complete {
            format!("{missing} does not exist, so this has no effect in either mesh")
        } else {
            format!("{missing} is not in the input, so this is not translated; pass both together")
        };
        self.migration.differ(source, subject, message);
    }

    /// Emits a policy that has an audit mode. Returns `false` if that refused the source.
    pub(super) fn emit_policy(
        &mut self,
        source: &SourceId,
        kind: Kind,
        namespace: &str,
        name: &str,
        mut spec: Value,
    ) -> bool {
        let hash = format!("fnv-{}", stable_hash(&spec.to_string()));
        // In Linkerd, a canary has only the policies that select its own pods.
        if self.with_routed_backends.contains(namespace) {
            spec["routedBackends"] = json!("Exempt");
        }
        if self.audit {
            spec["audit"] = json!(true);
        }
        let mut policy = manifest(kind, namespace, name, spec);
        if kind == Kind::AuthorizationPolicy {
            policy["metadata"]["annotations"][TRANSLATION_HASH] = json!(hash);
        }
        self.migration.emit(source, policy)
    }

    /// Emits an AuthorizationPolicy in the source's namespace.
    pub(super) fn emit_authorization(
        &mut self,
        source: &SourceId,
        name: &str,
        spec: Value,
    ) -> bool {
        self.emit_policy(
            source,
            Kind::AuthorizationPolicy,
            &source.namespace,
            name,
            spec,
        )
    }

    /// Denies all calls to the `selector` and `ports` of `scope`. An invalid one is omitted.
    pub(super) fn deny_all(&mut self, source: &SourceId, name: &str, scope: &Value) {
        for fields in [&["selector", "ports"][..], &["selector"], &["ports"], &[]] {
            let mut spec = json!({"action": "Deny", "rules": [{}]});
            for field in fields.iter().filter(|it| scope.get(it).is_some()) {
                spec[field] = scope[field].clone();
            }
            if self.emit_authorization(source, name, spec) {
                let message = format!("replace or delete the Deny policy `{}`", object_name(name));
                self.migration.note(source, "to lift the denial", message);
                return;
            }
        }
    }

    /// Returns the mode that replaces `current` in the MeshSettings. Audit mode loosens nothing.
    pub(super) fn denying_mode(&self, current: &Value) -> Value {
        json!(if self.audit && current != "Deny" {
            "Audit"
        } else {
            "Deny"
        })
    }

    pub(super) fn emit_mesh_settings(self) {
        let mut settings = manifest(Kind::MeshSettings, "", "default", self.mesh_settings);
        // The object holds other settings too, so it lacks the label by which users prune.
        settings["metadata"] = json!({"name": "default"});
        if let Some(labels) = self
            .existing
            .and_then(|it| it.manifest["metadata"].get("labels"))
        {
            settings["metadata"]["labels"] = labels.clone();
        }
        for source in self.mesh_settings_sources {
            self.migration.emit(source, settings.clone());
            let message = if self.existing.is_none() && !self.input.is_complete {
                "the output replaces your MeshSettings; if you have one, add it to the input"
            } else {
                "the output has a copy of your MeshSettings; translate again if that changes \
                 before you apply it"
            };
            self.migration.differ(source, "MeshSettings", message);
        }
    }
}
