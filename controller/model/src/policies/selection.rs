//! Resolves a policy's `selector` and `ports`. Each workload must be in the policy's namespace.

use std::collections::{BTreeMap, BTreeSet};

use crate::kinds::{Action, LabelSelector, PortRef, WorkloadSelection};
use crate::{Mesh, Name, in_namespace, specs};

impl Mesh {
    /// Returns the sorted workloads whose labels match, whether or not they have the ports.
    pub fn matching_workloads(
        &self,
        namespace: &str,
        selection: WorkloadSelection<'_>,
    ) -> Vec<Name> {
        let mut found = match selection.selector.and_then(LabelSelector::required_labels) {
            Some(sets) => union(sets.iter().map(|labels| self.select(namespace, labels))),
            None => {
                let declared = in_namespace(self.workloads(), namespace).map(|(name, _)| name);
                let registered = in_namespace(self.instances(), namespace)
                    .filter(|(_, entry)| entry.instance.slice_service().is_none())
                    .map(|(name, _)| name);
                let names: BTreeSet<&Name> = declared.chain(registered).collect();
                names.into_iter().cloned().collect()
            }
        };
        found.retain(|workload| self.has_labels(selection, workload));
        found
    }

    /// Returns the sorted Services whose selector alone would give a workload matching labels.
    pub(super) fn matching_services(
        &self,
        namespace: &str,
        selector: Option<&LabelSelector>,
    ) -> Vec<Name> {
        let sets = selector.and_then(LabelSelector::required_labels);
        let sets = sets.unwrap_or_else(|| vec![BTreeMap::new()]);
        let mut found = union(
            sets.iter()
                .map(|labels| self.services_within(namespace, labels)),
        );
        if let Some(selector) = selector {
            found.retain(|name| {
                self.service(name)
                    .is_some_and(|it| selector.matches(&it.selector))
            });
        }
        found
    }

    /// Returns the sorted workloads that a selection is meant for. A number without a selector
    /// covers the whole namespace, but only the workloads that serve the port count here.
    pub fn covered_workloads(
        &self,
        namespace: &str,
        selection: WorkloadSelection<'_>,
    ) -> Vec<Name> {
        let mut found = self.matching_workloads(namespace, selection);
        if !selection.ports.is_empty() {
            found.retain(|workload| {
                let mut ports = self.listed_ports(selection, workload).into_iter();
                ports.any(|port| selection.selector.is_some() || self.serves_port(workload, port))
            });
        }
        found
    }

    /// Returns whether a selection covers any port of a workload.
    pub fn covers_workload(&self, selection: WorkloadSelection<'_>, workload: &Name) -> bool {
        self.covers_port(selection, workload, None)
            || !self.listed_ports(selection, workload).is_empty()
    }

    /// Returns whether a selection covers a port. `None` means the ports that no policy lists.
    pub fn covers_port(
        &self,
        selection: WorkloadSelection<'_>,
        workload: &Name,
        port: Option<u16>,
    ) -> bool {
        if selection.ports.is_empty() {
            return self.has_labels(selection, workload);
        }
        port.is_some_and(|port| self.listed_ports(selection, workload).contains(&port))
    }

    /// Returns the numbers of a selection's `ports` in a workload, if its labels match.
    pub fn listed_ports(&self, selection: WorkloadSelection<'_>, workload: &Name) -> BTreeSet<u16> {
        let mut numbers = BTreeSet::<u16>::new();
        if selection.ports.is_empty() || !self.has_labels(selection, workload) {
            return numbers;
        }
        let declared = self.declared_ports(workload);
        for port in selection.ports {
            match port {
                PortRef::Number(number) => numbers.extend([*number]),
                PortRef::Name(name) => {
                    let named = declared.iter().filter(|it| it.0 == name.as_str());
                    numbers.extend(named.map(|it| it.1));
                }
            }
        }
        numbers
    }

    /// Returns the names and numbers of a workload's ports. A name may be empty. It has several
    /// numbers if two containers use it, or if a sidecar and its `Workload` disagree.
    pub fn declared_ports(&self, workload: &Name) -> BTreeSet<(&str, u16)> {
        let registered = self.instance(workload).into_iter().flat_map(|it| &it.ports);
        let registered =
            registered.filter_map(|it| Some((it.name.as_str(), u16::try_from(it.port).ok()?)));
        let configured = self.workload(workload).into_iter().flat_map(|it| &it.ports);
        let configured = configured.map(|it| (it.name.as_str(), it.port));
        registered.chain(configured).collect()
    }

    /// Returns whether a workload declares a port, or one of its Services leads there.
    pub fn serves_port(&self, workload: &Name, port: u16) -> bool {
        self.declared_ports(workload).iter().any(|it| it.1 == port)
            || self.port_mappings(workload).iter().any(|it| it.1 == port)
    }

    /// Returns the ports of a workload's Services, each with the workload's port behind it.
    pub fn port_mappings(&self, workload: &Name) -> Vec<(u16, u16)> {
        let services = self.services_selecting(&workload.namespace, &self.merged_labels(workload));
        let specs = services.into_iter().filter_map(|it| self.service(it));
        let ports = specs.flat_map(|it| &it.ports);
        let selected = ports.filter_map(|it| Some((it.port, self.target_port(workload, it)?)));
        let listed = self.slice_ports(workload).into_iter();
        selected
            .chain(listed.map(|it| (it.port.port, it.target)))
            .collect()
    }

    /// Returns the first policy that requires mTLS on a port. `None` means the ports that no policy
    /// lists.
    pub fn mtls_policy(&self, workload: &Name, port: Option<u16>) -> Option<&Name> {
        let mut keys =
            self.specific_policies_matching(&workload.namespace, &self.indexed_labels(workload));
        keys.sort();
        let found = specs(self.authorization_policies(), keys).find(|(_, spec)| {
            spec.action == Action::RequireMtls && self.covers_port(spec.selection(), workload, port)
        });
        found.map(|(name, _)| name)
    }

    fn has_labels(&self, selection: WorkloadSelection<'_>, workload: &Name) -> bool {
        let selector = selection.selector;
        selector.is_none_or(|it| it.matches(&self.indexed_labels(workload)))
    }
}

/// Merges sorted lists of names.
fn union(lists: impl Iterator<Item = Vec<Name>>) -> Vec<Name> {
    let mut names = Vec::from_iter(lists.flatten());
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::testing::{TestLog, instance, service};
    use crate::{Command, Instance};

    #[test]
    fn expressions_find_only_the_workloads_and_services_that_match() {
        let mut log = TestLog::new();
        for app in ["a", "b", "c"] {
            log.put(&service(app)).into_result().unwrap();
            log.run(Command::Register(Instance {
                labels: [("app".to_owned(), app.to_owned())].into(),
                ..instance(app, 1)
            }));
        }
        let mesh = log.state.mesh();
        for (operator, values, expected) in [
            ("In", &["c", "a", "c", "x"][..], &["a", "c"][..]),
            ("NotIn", &["a"], &["b", "c"]),
            ("DoesNotExist", &[], &[]),
        ] {
            let requirement =
                serde_json::json!({"key": "app", "operator": operator, "values": values});
            let selector = LabelSelector {
                match_labels: BTreeMap::new(),
                match_expressions: vec![serde_json::from_value(requirement).unwrap()],
            };
            let selection = WorkloadSelection {
                selector: Some(&selector),
                ports: &[],
            };
            let expected = Vec::from_iter(expected.iter().map(|name| Name::new("default", *name)));
            assert_eq!(mesh.matching_workloads("default", selection), expected);
            assert_eq!(mesh.matching_services("default", Some(&selector)), expected);
        }
    }
}
