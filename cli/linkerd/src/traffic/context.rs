//! The state that the translations of profiles, routes and Services share, and the checks of their
//! output against the user's other objects.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::util::json::ValueExt;
use controller_model::Kind;
use controller_model::kinds::fields::retry_methods::RETRY_METHODS_LABEL;
use serde_json::{Value, json};

use super::annotations::{Translated, retry_all_methods, untranslatable};
use super::opaque::{OpaquePorts, tcp_port};
use crate::input::{LinkerdInput, ROUTE_CRD};
use crate::output::{Migration, is_generated, manifest};
use crate::source::{GATEWAY_GROUP, MAILLE_GROUP, SourceId, SourceObject};

/// The port of a Service that the input lacks.
const ASSUMED_PORT: u16 = 80;

/// A Service's namespace and name.
pub(super) type ServiceName<'a> = (&'a str, &'a str);

pub(super) struct TrafficContext<'a> {
    pub(super) input: &'a LinkerdInput,
    pub(super) migration: &'a mut Migration,
    opaque_ports: OpaquePorts,
    /// The ServiceProfile or TrafficSplit in effect, by its Service and its own namespace.
    pub(super) profiles: BTreeMap<(ServiceName<'a>, &'a str), &'a SourceId>,
    /// The routes of each Service.
    pub(super) routes: BTreeMap<ServiceName<'a>, Vec<&'a SourceObject>>,
    /// The first TrafficPolicy that the user has written for each Service.
    written_policies: BTreeMap<ServiceName<'a>, &'a SourceId>,
    /// The fields of a rule in the cluster's HTTPRoute CRD, if the input has that.
    rule_fields: Option<BTreeSet<&'a str>>,
}

impl<'a> TrafficContext<'a> {
    pub(super) fn new(
        input: &'a LinkerdInput,
        opaque_ports: OpaquePorts,
        migration: &'a mut Migration,
    ) -> Self {
        let crds = input.of_kind("apiextensions.k8s.io", "CustomResourceDefinition");
        let crds = crds.filter(|it| it.name() == ROUTE_CRD);
        let mut versions = crds.flat_map(|it| it.spec()["versions"].items());
        let pointer = "/schema/openAPIV3Schema/properties/spec/properties/rules/items/properties";
        let fields = versions.find_map(|it| it.pointer(pointer)?.as_object());
        let mut written_policies = BTreeMap::new();
        for policy in input.of_kind(MAILLE_GROUP, "TrafficPolicy") {
            if let Some(name) = policy.spec()["targetRef"]["name"].as_str()
                && !is_generated(policy)
            {
                let service = (policy.namespace(), name);
                written_policies.entry(service).or_insert(&policy.id);
            }
        }
        Self {
            input,
            migration,
            opaque_ports,
            profiles: BTreeMap::new(),
            routes: BTreeMap::new(),
            written_policies,
            rule_fields: fields.map(|it| it.keys().map(String::as_str).collect()),
        }
    }

    /// Lists an object in the report, and refuses it if its translation failed.
    pub(super) fn record<T>(&mut self, source: &SourceId, result: Translated<T>) -> Option<T> {
        self.migration.list(source);
        result
            .map_err(|it| self.migration.refuse(source, &it.subject, it.message))
            .ok()
    }

    /// Returns the profile that makes Linkerd's clients in a namespace ignore a Service's routes
    /// and annotations.
    pub(super) fn profile_of(
        &self,
        service: ServiceName<'a>,
        client: &'a str,
    ) -> Option<&'a SourceId> {
        [client, service.0]
            .into_iter()
            .find_map(|it| self.profiles.get(&(service, it)).copied())
    }

    pub(super) fn is_opaque(&self, (namespace, name): ServiceName<'_>, port: u16) -> bool {
        let service = self.input.service(namespace, name);
        service.is_some_and(|it| self.opaque_ports.contains(&(it.id.clone(), port)))
    }

    /// Returns the ports of a Service on which Linkerd routes, and reports it if there are none.
    pub(super) fn ports(
        &mut self,
        source: &SourceId,
        (namespace, name): ServiceName<'_>,
    ) -> Vec<u16> {
        let subject = format!("Service {namespace}/{name}");
        let problem = match self.input.service(namespace, name).map(SourceObject::spec) {
            None if self.input.is_complete => "does not exist",
            None => {
                let message = format!(
                    "is not in the input, so the output assumes port {ASSUMED_PORT}; add it"
                );
                self.migration.differ(source, &subject, message);
                return vec![ASSUMED_PORT];
            }
            Some(spec) if spec["clusterIP"] == "None" || spec["type"] == "ExternalName" => {
                "has no cluster IP"
            }
            Some(spec) if spec["ports"].items().all(|it| tcp_port(it).is_none()) => {
                "has no TCP port"
            }
            Some(spec) => return spec["ports"].items().filter_map(tcp_port).collect(),
        };
        let message = format!("{problem}, so it gets no route");
        self.migration.differ(source, &subject, message);
        Vec::new()
    }

    /// Reports how Maille treats the backends of one rule differently.
    pub(super) fn check_backends(
        &mut self,
        source: &SourceId,
        kind: Kind,
        parent: ServiceName<'_>,
        backends: &Value,
    ) -> Translated {
        if backends.items().filter(|it| it["weight"] != 0).count() > 1 {
            let message = "a backend without endpoints fails its share, where Linkerd uses the \
                           others; set its weight to 0 before you scale it to zero";
            self.migration.differ(source, "weights", message);
        }
        for backend in backends.items() {
            let namespace = backend["namespace"].as_str().unwrap_or(&source.namespace);
            let name = backend["name"].text();
            let subject = format!("backend {namespace}/{name}");
            let exists =
                self.input
                    .service(namespace, name)
                    .map_or(!self.input.is_complete, |service| {
                        service.spec()["ports"]
                            .items()
                            .any(|it| it["port"] == backend["port"])
                    });
            if !exists && matches!(backend["kind"].text(), "" | "Service") {
                let message = format!("has no port {}, so its share fails", backend["port"]);
                self.migration.differ(source, &subject, message);
            }
            let is_from = |it: &Value| it["kind"] == kind.name() && it["namespace"] == parent.0;
            let is_to =
                |it: &Value| it["kind"] == "Service" && it.get("name").is_none_or(|it| it == name);
            let grants = self
                .input
                .in_namespace(GATEWAY_GROUP, "ReferenceGrant", namespace);
            let permits =
                |it: &Value| it["from"].items().any(is_from) && it["to"].items().any(is_to);
            let needs_grant = source.namespace == parent.0 && namespace != parent.0;
            if needs_grant && !grants.map(SourceObject::spec).any(permits) {
                let message = format!(
                    "needs a ReferenceGrant for each {kind} of `{}`; create one",
                    parent.0
                );
                return Err(untranslatable(&subject, message));
            }
        }
        Ok(())
    }

    /// Reports a controller that keeps changing an object, such as Flagger.
    pub(super) fn report_owner(&mut self, object: &SourceObject) {
        for owner in object.manifest["metadata"]["ownerReferences"].items() {
            let subject = format!("{} {}", owner["kind"].text(), owner["name"].text());
            let message = "manages the object; configure the change there, or it is lost";
            self.migration.differ(&object.id, &subject, message);
        }
    }

    /// Removes the fields of an HTTPRoute's rule that the API server would reject.
    pub(super) fn fit_to_crd(&mut self, source: &SourceId, rule: &mut Value) {
        let Some(rule) = rule.as_object_mut() else {
            return;
        };
        let Some(fields) = &self.rule_fields else {
            if rule.contains_key("retry") {
                self.migration
                    .note(source, "retry", "needs Gateway API's experimental CRDs");
            }
            return;
        };
        for field in ["name", "retry", "timeouts"] {
            if !fields.contains(field) && rule.remove(field).is_some() {
                let message = "is omitted, because the cluster's HTTPRoute CRD lacks it; install \
                               Gateway API's experimental CRDs, and translate again";
                self.migration
                    .differ(source, &format!("a rule's `{field}`"), message);
            }
        }
    }

    /// Emits all objects or none, because a part of a route table would respond with 404.
    pub(super) fn emit(&mut self, source: &SourceId, objects: Vec<Value>) -> Translated {
        for object in &objects {
            let id = SourceObject::new(object.clone(), "").id;
            let existing = self.input.get(&id.group, &id.kind, &id.namespace, &id.name);
            if id != *source && existing.is_some_and(|it| !is_generated(it)) {
                let message = format!("its translation would replace {id}; rename that");
                return Err(untranslatable("metadata.name", message));
            }
            self.migration
                .validate(object)
                .map_err(|it| untranslatable("spec", it))?;
        }
        for object in objects {
            self.migration.emit(source, object);
        }
        Ok(())
    }

    /// Emits the TrafficPolicy of a Service, unless the user has written one.
    pub(super) fn emit_policy(
        &mut self,
        source: &SourceId,
        (namespace, name): ServiceName<'_>,
        mut spec: Value,
    ) -> Translated {
        let has_retries = spec["retries"]["attempts"].as_u64() > Some(0);
        if let Some(own) = self.written_policies.get(&(namespace, name)) {
            let mut message = format!("already targets the Service; add {spec} to it");
            if has_retries {
                message += &format!(", and the label `{RETRY_METHODS_LABEL}: all`");
            }
            self.migration.differ(source, &own.to_string(), message);
            return Ok(());
        }
        spec["targetRef"] = json!({"name": name});
        let mut policy = manifest(Kind::TrafficPolicy, namespace, name, spec);
        if has_retries {
            retry_all_methods(&mut policy);
        }
        self.emit(source, vec![policy])
    }
}

/// Builds a reference to a Service's port, for a route in `namespace`.
pub(super) fn service_ref(service: ServiceName<'_>, port: Option<u16>, namespace: &str) -> Value {
    let mut reference = json!({"name": service.1});
    if let Some(port) = port {
        reference["port"] = json!(port);
    }
    if service.0 != namespace {
        reference["namespace"] = json!(service.0);
    }
    reference
}

/// Builds a parent that only Maille accepts. Without `group`, the API server fills in Gateway
/// API's, and Linkerd ignores the route. Its clients would otherwise get both the original and the
/// translation.
pub(super) fn maille_parent(service: ServiceName<'_>, port: Option<u16>, namespace: &str) -> Value {
    let mut parent = service_ref(service, port, namespace);
    parent["kind"] = json!("Service");
    parent
}
