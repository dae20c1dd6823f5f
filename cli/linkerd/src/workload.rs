//! The pods of one pod template.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use cli_core::util::candidate_index::CandidateIndex;
use cli_core::util::json::ValueExt;
use serde_json::Value;
use xds_api::other_meshes::linkerd::INJECT;

use super::source::SourceObject;

pub(crate) const MAILLE_INJECT: &str = "maille.dev/inject";

/// The mesh whose proxy a pod gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    Linkerd,
    Maille,
    Unmeshed,
    /// The pod does not specify it, and the input lacks its Namespace.
    Unknown,
}

/// A pod template, or a Pod whose controller is not in the input.
#[derive(Clone, Debug)]
pub struct SourceWorkload<'a> {
    pub object: &'a SourceObject,
    /// Has the pod's `metadata` and `spec`.
    pub(crate) pod: &'a Value,
    /// The JSON pointer to `pod` in the object.
    pub(crate) pointer: String,
    pub(crate) namespace: Option<&'a SourceObject>,
}

impl<'a> SourceWorkload<'a> {
    pub(crate) fn labels(&self) -> &'a Value {
        &self.pod["metadata"]["labels"]
    }

    pub(crate) fn service_account(&self) -> &'a str {
        let names = ["serviceAccountName", "serviceAccount"].map(|it| self.pod["spec"][it].text());
        let name = names.into_iter().find(|it| !it.is_empty());
        name.unwrap_or("default")
    }

    pub(crate) fn own_annotation(&self, key: &str) -> Option<&'a str> {
        self.pod["metadata"]["annotations"][key].as_str()
    }

    /// Returns an annotation of the pod, or else of its Namespace.
    pub(crate) fn annotation(&self, key: &str) -> Option<&'a str> {
        let own = self.own_annotation(key);
        own.or_else(|| self.namespace?.annotation(key))
    }

    /// Includes init containers.
    pub(crate) fn containers(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        let spec = &self.pod["spec"];
        let containers = spec["containers"].items();
        containers.chain(spec["initContainers"].items())
    }

    /// Resolves a port number, or the name of a container port.
    pub(crate) fn port(&self, port: &Value) -> Option<u16> {
        port_number(port).or_else(|| {
            let name = port.as_str()?;
            let mut ports = self.containers().flat_map(|it| it["ports"].items());
            port_number(&ports.find(|it| it["name"] == name)?["containerPort"])
        })
    }

    /// Resolves the target of a Service's port.
    pub(crate) fn target_port(&self, port: &Value) -> Option<u16> {
        self.port(port.get("targetPort").unwrap_or(&port["port"]))
    }

    pub(crate) fn is_behind(&self, service: &SourceObject) -> bool {
        let selector = service.spec()["selector"].as_object();
        service.namespace() == self.object.namespace()
            && selector.is_some_and(|selector| {
                !selector.is_empty() && selector.iter().all(|(key, it)| self.labels()[key] == *it)
            })
    }

    pub(crate) fn membership(&self) -> Membership {
        let has_container = |name: &str| self.containers().any(|it| it["name"] == name);
        let namespace = self.namespace.map(|it| &it.manifest);
        let owners = [self.pod].into_iter().chain(namespace);
        let mut maps =
            owners.flat_map(|it| ["annotations", "labels"].map(|map| &it["metadata"][map]));
        let maille = maps.find_map(|it| it[MAILLE_INJECT].as_str());
        match self.annotation(INJECT) {
            _ if has_container("linkerd-proxy") => Membership::Linkerd,
            _ if has_container("maille-proxy") => Membership::Maille,
            _ if self.pod["spec"]["hostNetwork"] == true => Membership::Unmeshed,
            Some("enabled" | "ingress") => Membership::Linkerd,
            _ if maille.is_some_and(|it| it != "disabled") => Membership::Maille,
            None if self.namespace.is_none() => Membership::Unknown,
            _ => Membership::Unmeshed,
        }
    }
}

/// Workloads by their labels. Lookups keep their order.
#[derive(Debug)]
pub(crate) struct WorkloadIndex<'a>(CandidateIndex<&'a SourceWorkload<'a>>);

impl<'a> WorkloadIndex<'a> {
    pub(crate) fn new(workloads: &'a [SourceWorkload<'a>]) -> Self {
        let mut index = CandidateIndex::default();
        for workload in workloads {
            let labels = label_pairs(workload.labels());
            index.insert(workload.object.namespace(), labels, workload);
        }
        Self(index)
    }

    /// Returns at least the workloads of a namespace that have some labels.
    pub(crate) fn candidates<'l>(
        &self,
        namespace: &str,
        labels: impl IntoIterator<Item = (&'l str, &'l str)>,
    ) -> Vec<&'a SourceWorkload<'a>> {
        let found = self.0.selected_by(namespace, labels);
        found.into_iter().copied().collect()
    }

    /// Returns the workloads that a Service selects.
    pub(crate) fn behind(&self, service: &SourceObject) -> Vec<&'a SourceWorkload<'a>> {
        let Some(selector) = service_selector(service) else {
            return Vec::new();
        };
        let mut found = self.candidates(service.namespace(), label_pairs(selector));
        found.retain(|workload| workload.is_behind(service));
        found
    }
}

/// Returns a Service's selector, unless it is absent or empty, and so selects nothing.
pub(crate) fn service_selector(service: &SourceObject) -> Option<&Value> {
    let selector = &service.spec()["selector"];
    (!selector.as_object()?.is_empty()).then_some(selector)
}

/// Returns the keys and values of a map of labels.
pub(crate) fn label_pairs(labels: &Value) -> impl Iterator<Item = (&str, &str)> {
    let entries = labels.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
}

/// Resolves a Server's port in a pod. Several containers can use one name for different numbers.
pub fn tcp_ports(pod: &Value, port: &Value) -> BTreeSet<u16> {
    let containers = ["containers", "initContainers"].map(|it| pod["spec"][it].items());
    let declared = containers
        .into_iter()
        .flatten()
        .flat_map(|it| it["ports"].items());
    declared
        .filter(|it| port.is_string() && it["name"] == *port)
        .filter(|it| matches!(it["protocol"].text(), "" | "TCP"))
        .map(|it| &it["containerPort"])
        .chain([port])
        .filter_map(port_number)
        .collect()
}

/// Reads a port number, which may be quoted.
pub(crate) fn port_number(port: &Value) -> Option<u16> {
    let number = port.as_u64().or_else(|| port.as_str()?.parse().ok())?;
    u16::try_from(number).ok().filter(|it| *it != 0)
}

/// Parses an entry of a port annotation, such as `80` or `8000-8100`.
pub(crate) fn port_range(entry: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    let range = first.trim().parse().ok()?..=last.trim().parse().ok()?;
    Some(range).filter(|it: &RangeInclusive<u16>| !it.is_empty() && *it.start() != 0)
}
