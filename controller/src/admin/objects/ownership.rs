//! Decides which objects of a write are meant only for the Gateways of other controllers. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::documents::WritePlan;
use controller_model::gateway::CONTROLLER_NAME;
use controller_model::manifest::GatewayLink;
use controller_model::mesh::cluster_name;
use controller_model::{Kind, Mesh, ObjectKey};

/// Returns the objects, valid or not, that none of Maille's Gateways would use after the write.
/// Valid Secrets, ConfigMaps and Namespaces are never included.
pub(in crate::admin) fn foreign_objects(plan: &WritePlan, mesh: &Mesh) -> BTreeSet<ObjectKey> {
    let mut links = BTreeMap::new();
    for parsed in &plan.objects {
        if !parsed.key.kind().is_general_purpose() {
            links.extend(parsed.gateway_link().map(|link| (parsed.key.clone(), link)));
        }
    }
    for invalid in &plan.invalid {
        links.insert(invalid.key.clone(), invalid.link.clone());
    }
    let mut owners = Ownership {
        mesh,
        links,
        has_gateway: false,
    };
    owners.has_gateway = owners.finds_own_gateway();
    let is_used = |key: &ObjectKey| match key.kind() {
        Kind::Secret | Kind::ConfigMap => owners.uses_certificate(plan, key),
        _ => owners.is_ours(key),
    };
    let keys = owners.links.keys();
    keys.filter(|key| !is_used(key)).cloned().collect()
}

/// The stored objects, overlaid with those of a write.
struct Ownership<'a> {
    mesh: &'a Mesh,
    links: BTreeMap<ObjectKey, GatewayLink>,
    /// Whether any Gateway is Maille's.
    has_gateway: bool,
}

impl Ownership<'_> {
    fn finds_own_gateway(&self) -> bool {
        let stored = self.mesh.gateways().keys();
        let stored = stored.map(|name| ObjectKey::new(Kind::Gateway, name.clone()));
        let mut all = stored.chain(self.links.keys().cloned());
        all.any(|key| key.kind() == Kind::Gateway && self.is_ours(&key))
    }

    fn is_ours(&self, key: &ObjectKey) -> bool {
        match self.links.get(key) {
            Some(GatewayLink::Controller(name)) => name.as_str() == CONTROLLER_NAME,
            Some(GatewayLink::Class(class)) => self.is_our_class(class),
            Some(GatewayLink::Parents(parents)) => parents.iter().any(|parent| {
                let mut parent = parent.clone();
                if parent.name.namespace.is_empty() {
                    parent.name.namespace.clone_from(&key.name.namespace);
                }
                self.is_ours(&parent)
            }),
            Some(GatewayLink::Any) => self.has_gateway,
            None => self.is_stored_as_ours(key),
        }
    }

    fn is_stored_as_ours(&self, key: &ObjectKey) -> bool {
        match key.kind() {
            Kind::GatewayClass => self.mesh.is_our_class(&key.name.name),
            Kind::Gateway => {
                let entry = self.mesh.gateways().get(&key.name);
                entry.is_some_and(|it| self.is_our_class(&it.object.spec.gateway_class_name))
            }
            Kind::ListenerSet => {
                let gateway = self.mesh.gateway_of(key);
                gateway.is_some_and(|name| self.is_ours(&ObjectKey::new(Kind::Gateway, name)))
            }
            // A BackendTLSPolicy without a link targets an ExternalService.
            _ => true,
        }
    }

    fn is_our_class(&self, class: &str) -> bool {
        self.is_ours(&ObjectKey::new(Kind::GatewayClass, cluster_name(class)))
    }

    /// Returns whether an object of Maille's may refer to a Secret or a ConfigMap. In the write,
    /// any mention of its name counts.
    fn uses_certificate(&self, plan: &WritePlan, key: &ObjectKey) -> bool {
        let mention = format!(r#""name":"{}""#, key.name.name);
        let referrers = [Kind::Gateway, Kind::ListenerSet, Kind::BackendTlsPolicy];
        self.mesh.wanted_certificates().contains(key)
            || plan.write.puts.iter().any(|put| {
                referrers.contains(&put.key.kind())
                    && self.is_ours(&put.key)
                    && put.json.contains(&mention)
            })
    }
}
