//! The `Workload`s whose sidecar has stopped. Clients do not call their addresses, because a
//! plaintext call would meet no policy, and verify no server.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::apply::replay::OldRule;
use crate::kinds::workload::PLAINTEXT_FALLBACK_LABEL;
use crate::{Kind, Mesh, Name, ObjectKey};

impl Mesh {
    /// Records that a host's sidecar is no longer registered. The record lasts until a sidecar
    /// registers the name again, or the `Workload` is deleted.
    pub(crate) fn record_stopped_host(&mut self, name: &Name) {
        if !self.follows(OldRule::StoppedHostsAreForgotten) && self.workload(name).is_some() {
            self.stopped_hosts.insert(name.clone());
        }
    }

    /// Returns the addresses at which clients call a `Workload` that is not registered.
    pub fn plaintext_addresses(&self, name: &Name) -> &[IpAddr] {
        let is_closed = match self.plaintext_fallback(name) {
            Some(true) => false,
            Some(false) if !self.follows(OldRule::StoppedHostsAreForgotten) => true,
            Some(false) | None => self.stopped_hosts.contains(name),
        };
        if is_closed {
            return &[];
        }
        self.workload(name).map_or(&[], |spec| &spec.addresses)
    }

    /// Returns the `Workload`s that lose their plaintext fallback when the upgrade is finalized:
    /// those that have a sidecar, addresses and a Service, but no label that decides it.
    pub fn plaintext_fallback_changes(
        &self,
        is_visible: &dyn Fn(&str) -> bool,
    ) -> BTreeSet<ObjectKey> {
        let mut found = BTreeSet::new();
        for (name, entry) in self.workloads() {
            if !entry.object.spec.addresses.is_empty()
                && self.instance(name).is_some_and(|it| it.source.is_none())
                && self.plaintext_fallback(name).is_none()
                && is_visible(&name.namespace)
                && self.is_selected_while_stopped(name)
            {
                found.insert(ObjectKey::new(Kind::Workload, name.clone()));
            }
        }
        found
    }

    /// Returns whether a Service selects a `Workload` without the labels that its sidecar reports.
    fn is_selected_while_stopped(&self, name: &Name) -> bool {
        self.workloads().get(name).is_some_and(|entry| {
            let labels = &entry.object.metadata.labels;
            !self.services_selecting(&name.namespace, labels).is_empty()
        })
    }

    /// Returns the value of a `Workload`'s label, if it is `true` or `false`.
    fn plaintext_fallback(&self, name: &Name) -> Option<bool> {
        let labels = &self.workloads().get(name)?.object.metadata.labels;
        labels.get(PLAINTEXT_FALLBACK_LABEL)?.parse().ok()
    }
}
