//! Lookups in the tables of the gateway kinds, and the rules for references across namespaces.

use crate::Name;
use crate::{
    Kind, Mesh, ObjectKey, in_namespace,
    kinds::{
        gateway::listener::{AllowedNamespaces, FromNamespaces, Listener},
        mesh_settings::SETTINGS_NAMESPACE,
        route::{BackendRef, BackendRejection, ServiceKind},
    },
};

impl Mesh {
    /// Returns the listeners of a Gateway or a ListenerSet, as they are written.
    pub fn written_listeners(&self, owner: &ObjectKey) -> &[Listener] {
        let name = &owner.name;
        let found = match owner.kind() {
            Kind::Gateway => (self.gateways().get(name)).map(|it| &it.object.spec.listeners),
            Kind::ListenerSet => {
                (self.listener_sets().get(name)).map(|it| &it.object.spec.listeners)
            }
            _ => None,
        };
        found.map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns why a route may not use a backend on Gateways, or `None` if it may.
    pub fn gateway_backend_refusal(
        &self,
        route: &ObjectKey,
        backend: &BackendRef,
    ) -> Option<BackendRejection> {
        if backend.refused == Some(BackendRejection::InvalidKind) {
            return backend.refused;
        }
        let service = backend.service(&route.name);
        let is_permitted = match backend.kind {
            ServiceKind::Service => self.may_refer(route, &ObjectKey::new(Kind::Service, service)),
            ServiceKind::ServiceImport => {
                let name = Name::new(service.namespace, backend.name.as_str());
                self.may_refer(route, &ObjectKey::new(Kind::ServiceImport, name))
            }
            ServiceKind::ExternalService => {
                service.namespace == route.name.namespace || service.namespace == SETTINGS_NAMESPACE
            }
        };
        (!is_permitted).then_some(BackendRejection::RefNotPermitted)
    }

    /// Returns whether `target` is in the referrer's namespace, or a ReferenceGrant permits it.
    pub fn may_refer(&self, referrer: &ObjectKey, target: &ObjectKey) -> bool {
        let (kind, namespace) = (referrer.kind(), &referrer.name.namespace);
        *namespace == target.name.namespace
            || in_namespace(self.reference_grants(), &target.name.namespace)
                .any(|(_, grant)| grant.object.spec.permits(kind, namespace, target))
    }

    /// Returns whether an object in the namespace `own` allows attachments from `namespace`.
    pub(super) fn allows_namespace(
        &self,
        allowed: &AllowedNamespaces,
        default: FromNamespaces,
        own: &str,
        namespace: &str,
    ) -> bool {
        match allowed.from.unwrap_or(default) {
            FromNamespaces::All => true,
            FromNamespaces::Same => own == namespace,
            FromNamespaces::None => false,
            FromNamespaces::Selector => allowed.selector.as_ref().is_some_and(|selector| {
                selector.matches(|key| self.namespace_label(namespace, key))
            }),
        }
    }
}
