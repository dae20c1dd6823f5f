//! Egress gateways: the external services that a Gateway serves, and the namespaces that it admits.

use std::collections::BTreeSet;

use super::{ListenerProtocol, ResolvedGateway, ResolvedListener, resolve};
use crate::kinds::external_service::EGRESS_PROTOCOL;
use crate::kinds::gateway::listener::FromNamespaces;
use crate::kinds::mesh_settings::SETTINGS_NAMESPACE;
use crate::kinds::namespace::NAME_LABEL;
use crate::policies::egress::ExternalTarget;
use crate::{Mesh, Name};

/// The namespaces whose workloads may use a port of an external service at its gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmittedNamespaces {
    Only(BTreeSet<String>),
    AllExcept(BTreeSet<String>),
}

impl AdmittedNamespaces {
    /// Returns whether a namespace is admitted.
    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::Only(listed) => listed.contains(namespace),
            Self::AllExcept(listed) => !listed.contains(namespace),
        }
    }

    /// Returns whether no namespace is admitted.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Only(listed) if listed.is_empty())
    }
}

impl ResolvedGateway {
    /// Returns the listener for external services, if one is served.
    pub fn egress_listener(&self) -> Option<&ResolvedListener> {
        self.served().find(|listener| listener.is_egress())
    }
}

impl ResolvedListener {
    /// Returns whether the listener is for external services, and so opens no port.
    pub fn is_egress(&self) -> bool {
        self.protocol == Some(ListenerProtocol::Egress)
    }

    /// Returns the namespaces that the listener admits, among those to which an `ExternalService`
    /// applies.
    pub fn admitted_namespaces(&self, mesh: &Mesh, external: &Name) -> AdmittedNamespaces {
        let (allowed, own) = (&self.allowed_namespaces, &self.owner.name.namespace);
        let admits =
            |namespace: &str| mesh.allows_namespace(allowed, FromNamespaces::Same, own, namespace);
        if external.namespace != SETTINGS_NAMESPACE {
            let namespace = admits(&external.namespace).then(|| external.namespace.clone());
            return AdmittedNamespaces::Only(namespace.into_iter().collect());
        }

        // On hosts, a namespace needs no object. All those that have none, and that the selector
        // does not name, get the same answer as the empty name.
        let mut known = BTreeSet::from([own.clone()]);
        known.extend(mesh.namespaces().keys().map(|name| name.name.clone()));
        if let Some(selector) = &allowed.selector {
            known.extend(selector.match_labels.get(NAME_LABEL).cloned());
            for requirement in &selector.match_expressions {
                if requirement.key == NAME_LABEL {
                    known.extend(requirement.values.iter().cloned());
                }
            }
        }
        if admits("") {
            known.retain(|namespace| !admits(namespace));
            AdmittedNamespaces::AllExcept(known)
        } else {
            known.retain(|namespace| admits(namespace));
            AdmittedNamespaces::Only(known)
        }
    }
}

impl Mesh {
    /// Returns the ports of the external services that name a Gateway.
    pub fn egress_targets(&self, gateway: &Name) -> Vec<ExternalTarget<'_>> {
        let mut targets = Vec::new();
        for (name, entry) in self.external_services() {
            let spec = &entry.object.spec;
            if spec.gateway(name).as_ref() == Some(gateway) {
                let ports = spec.ports.iter();
                targets.extend(ports.map(|port| ExternalTarget { name, spec, port }));
            }
        }
        targets
    }

    /// Returns the namespaces that may use an `ExternalService` through a Gateway, or why that is
    /// no egress gateway.
    pub fn egress_admission(
        &self,
        gateway: &Name,
        external: &Name,
    ) -> Result<AdmittedNamespaces, String> {
        let Some(resolved) = resolve(self, gateway) else {
            return Err(format!(
                "there is no Gateway {gateway} of Maille's class; create it"
            ));
        };
        match resolved.egress_listener() {
            Some(listener) => Ok(listener.admitted_namespaces(self, external)),
            None => Err(format!(
                "Gateway {gateway} serves no listener with the protocol `{EGRESS_PROTOCOL}`; add one"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::TestLog;

    /// `expected` has the admitted ones among `exit`, `gold`, `iron` and `new`, which has no
    /// object.
    fn check(allowed: &str, owner: &str, expected: &str) {
        let mut log = TestLog::new();
        let mut objects = format!(
            "{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: out, namespace: exit}}, \
             spec: {{gatewayClassName: maille, listeners: [{{name: egress, port: 4743, \
             protocol: maille.dev/egress, allowedRoutes: {{namespaces: {{{allowed}}}}}}}]}}}}"
        );
        for tier in ["gold", "iron"] {
            objects += &format!(
                "\n---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {tier}, labels: {{tier: {tier}}}}}}}"
            );
        }
        log.put(&objects).into_result().unwrap();
        let (gateway, external) = (Name::new("exit", "out"), Name::new(owner, "pay"));
        let admitted = log
            .state
            .mesh()
            .egress_admission(&gateway, &external)
            .unwrap();
        let mut found = vec!["exit", "gold", "iron", "new"];
        found.retain(|namespace| admitted.contains(namespace));
        assert_eq!(found.join(" "), expected, "{allowed} for {owner}");
    }

    #[test]
    fn a_gateway_admits_the_allowed_namespaces_to_which_a_service_applies() {
        let selector = |key: &str, operator: &str, value: &str| {
            format!(
                "from: Selector, selector: {{matchExpressions: [{{key: {key}, operator: {operator}, values: [{value}]}}]}}"
            )
        };
        let shared = SETTINGS_NAMESPACE;
        check("", shared, "exit");
        check("", "gold", "");
        check("from: All", shared, "exit gold iron new");
        check("from: All", "gold", "gold");
        check(&selector("tier", "In", "gold"), shared, "gold");
        check(&selector("tier", "In", "gold"), "iron", "");
        check(&selector("tier", "NotIn", "gold"), shared, "exit iron new");
        check(&selector(NAME_LABEL, "In", "new"), shared, "new");
        check(
            &selector(NAME_LABEL, "NotIn", "new"),
            shared,
            "exit gold iron",
        );
    }
}
