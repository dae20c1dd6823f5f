//! Finds the Services, Servers and routes that decide whether a port is opaque.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::util::candidate_index::CandidateIndex;
use cli_core::util::json::ValueExt;
use serde_json::Value;

use crate::input::LinkerdInput;
use crate::security::{PodSelectorIndex, selects_pod};
use crate::source::{POLICY_GROUP, SourceObject};
use crate::workload::{SourceWorkload, label_pairs, service_selector};

/// An object's namespace and name.
type ObjectName<'a> = (&'a str, &'a str);

/// The objects that refer to ports, by their selector or their target.
pub(super) struct PortUsers<'a> {
    pub(super) input: &'a LinkerdInput,
    services: CandidateIndex<&'a SourceObject>,
    servers: PodSelectorIndex<&'a SourceObject>,
    /// The Servers that are the parent of a route.
    routed_servers: BTreeSet<ObjectName<'a>>,
    /// The `port` with which each HTTP or gRPC route names a Service as its parent.
    routed_ports: BTreeMap<ObjectName<'a>, Vec<&'a Value>>,
    /// The names of the ServiceProfiles that have routes.
    profiled_hosts: BTreeSet<&'a str>,
}

impl<'a> PortUsers<'a> {
    pub(super) fn new(input: &'a LinkerdInput) -> Self {
        let mut users = Self {
            input,
            services: CandidateIndex::default(),
            servers: PodSelectorIndex::new(),
            routed_servers: BTreeSet::new(),
            routed_ports: BTreeMap::new(),
            profiled_hosts: BTreeSet::new(),
        };
        for object in input.objects() {
            users.add(object);
        }
        users
    }

    fn add(&mut self, object: &'a SourceObject) {
        let namespace = object.namespace();
        let spec = object.spec();
        if object.is("", "Service")
            && let Some(selector) = service_selector(object)
        {
            self.services
                .insert(namespace, label_pairs(selector), object);
        } else if object.is(POLICY_GROUP, "Server") && spec["podSelector"].is_object() {
            self.servers.insert(namespace, &spec["podSelector"], object);
        } else if object.id.kind == "ServiceProfile" && spec["routes"][0].is_object() {
            self.profiled_hosts.insert(object.name());
        }

        let is_http = matches!(object.id.kind.as_str(), "HTTPRoute" | "GRPCRoute");
        for parent in spec["parentRefs"].items() {
            let Some(name) = parent["name"].as_str() else {
                continue;
            };
            if parent["kind"] == "Server" {
                self.routed_servers.insert((namespace, name));
            } else if parent["kind"] == "Service" && is_http {
                let service = (parent["namespace"].as_str().unwrap_or(namespace), name);
                let ports = self.routed_ports.entry(service).or_default();
                ports.push(&parent["port"]);
            }
        }
    }

    /// Returns the Services that select a workload.
    pub(super) fn services_of(&self, workload: &SourceWorkload<'_>) -> Vec<&'a SourceObject> {
        let labels = label_pairs(workload.labels());
        let candidates = self.services.selecting(workload.object.namespace(), labels);
        let candidates = candidates.into_iter().copied();
        Vec::from_iter(candidates.filter(|service| workload.is_behind(service)))
    }

    /// Returns the Servers for the target of a Service's port.
    pub(super) fn servers_of(
        &self,
        workload: &SourceWorkload<'_>,
        port: &Value,
    ) -> Vec<&'a SourceObject> {
        let Some(target) = workload.target_port(port) else {
            return Vec::new();
        };
        let namespace = workload.object.namespace();
        let candidates = self.servers.candidates(namespace, workload.labels());
        Vec::from_iter(candidates.into_iter().copied().filter(|server| {
            workload.port(&server.spec()["port"]) == Some(target)
                && selects_pod(&server.spec()["podSelector"], namespace, workload.labels())
        }))
    }

    pub(super) fn is_routed_server(&self, server: &'a SourceObject) -> bool {
        self.routed_servers
            .contains(&(server.namespace(), server.name()))
    }

    /// Returns whether clients apply a route or a profile to the requests for a Service's port.
    pub(super) fn is_routed_port(&self, service: &'a SourceObject, port: u16) -> bool {
        let name = service.name();
        let namespace = service.namespace();
        let domain = &self.input.settings.cluster_domain;
        let host = format!("{name}.{namespace}.svc.{domain}");
        let routed = self.routed_ports.get(&(namespace, name));
        let mut routed = routed.into_iter().flatten();
        self.profiled_hosts.contains(host.as_str())
            || routed.any(|number| number.is_null() || **number == port)
    }
}
