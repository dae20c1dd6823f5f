//! Rejects a Gateway, a ListenerSet or a GatewayClass that would not be served as written.

use std::collections::{BTreeMap, BTreeSet};

use super::{ReferenceChecker, conditions::Condition};
use crate::{
    Kind, Mesh, Name, ObjectKey,
    gateway::{ResolvedGateway, class_conditions, resolve},
};

impl ReferenceChecker<'_> {
    pub(super) fn check_gateway(&mut self, key: &ObjectKey) {
        let Some(gateway) = self.gateways.gateway(&key.name) else {
            return;
        };
        for condition in &gateway.conditions {
            let path = match (condition.kind, condition.reason) {
                (_, "InvalidParameters") => "spec.infrastructure.parametersRef",
                (_, "UnsupportedAddress") => "spec.addresses",
                // These only summarize the listeners' conditions.
                (_, "ListenersNotValid" | "ListenersNotResolved") => continue,
                ("ResolvedRefs", _) => "spec.tls.backend.clientCertificateRef",
                _ => continue,
            };
            self.check_condition(key, path, condition);
        }
        self.check_listeners(key, &gateway);
    }

    pub(super) fn check_listener_set(&mut self, key: &ObjectKey) {
        let (mesh, path) = (self.mesh, "spec.parentRef");
        let Some(parent) = mesh.gateway_of(key) else {
            return;
        };
        if !mesh.gateways().contains_key(&parent) {
            let message =
                format!("Gateway {parent} does not exist; apply it first, or in the same apply");
            return self.add(key, path, message);
        }
        let Some(gateway) = self.gateways.gateway(&parent) else {
            return;
        };
        let mut sets = gateway.listener_sets.iter();
        if let Some(set) = sets.find(|set| set.name == key.name) {
            let conditions = set.conditions.iter();
            for condition in conditions.filter(|it| it.reason != "ListenersNotValid") {
                self.check_condition(key, path, condition);
            }
        }
        self.check_listeners(key, &gateway);
    }

    pub(super) fn check_gateway_class(&mut self, key: &ObjectKey) {
        for condition in class_conditions(self.mesh, &key.name.name).unwrap_or_default() {
            self.check_condition(key, "spec.parametersRef", &condition);
        }
    }

    fn check_listeners(&mut self, owner: &ObjectKey, gateway: &ResolvedGateway) {
        for (index, listener) in gateway.listeners_of(owner).iter().enumerate() {
            for condition in &listener.conditions {
                self.check_condition(owner, &format!("spec.listeners[{index}]"), condition);
            }
        }
    }

    /// Reports the listeners of other ListenerSets that a changed one would displace.
    pub(super) fn check_displaced_listeners(&mut self, changed: &[ObjectKey], before: &Mesh) {
        let mesh = self.mesh;
        let sets = changed.iter().filter(|key| key.kind() == Kind::ListenerSet);
        let culprits: BTreeMap<Name, &ObjectKey> = sets
            .filter_map(|key| Some((mesh.gateway_of(key)?, key)))
            .collect();
        for (name, key) in culprits {
            let (Some(old), Some(new)) = (resolve(before, &name), self.gateways.gateway(&name))
            else {
                continue;
            };
            let served: BTreeSet<&str> = old.served().map(|it| it.id.as_str()).collect();
            for listener in new.listeners.iter().filter(|it| !it.is_served) {
                let mut conditions = listener.conditions.iter();
                if let Some(conflict) = conditions.find(|it| it.kind == "Conflicted" && it.is_true)
                    && served.contains(listener.id.as_str())
                    && !changed.contains(&listener.owner)
                {
                    let message = format!(
                        "{}: this would displace the listener `{}` of {}; change the hostname or the port",
                        conflict.reason, listener.name, listener.owner
                    );
                    self.add(key, "spec.listeners", message);
                }
            }
        }
    }

    /// Reports a false `Accepted` or `ResolvedRefs`. The other conditions follow from them.
    fn check_condition(&mut self, key: &ObjectKey, path: &str, condition: &Condition) {
        if !condition.is_true && matches!(condition.kind, "Accepted" | "ResolvedRefs") {
            let message = format!("{}: {}", condition.reason, condition.message);
            self.add(key, path, message);
        }
    }
}
