//! The resolution of a whole Gateway, and the conditions of the Gateway and its ListenerSets.

use std::{collections::BTreeMap, net::IpAddr};

use super::{
    BackendCertificate, Failure, ResolvedGateway, ResolvedListenerSet, certificates, class,
    condition,
    listeners::{ListenerDraft, ListenerResolver},
};
use crate::{
    Kind, Mesh, Name, ObjectKey,
    kinds::{
        GatewaySpec,
        gateway::{listener::FromNamespaces, tls::ValidationMode},
    },
    references::conditions::Condition,
};

/// Resolves a Gateway. Returns `None` if it does not exist, or if its class is not Maille's.
pub fn resolve(mesh: &Mesh, gateway: &Name) -> Option<ResolvedGateway> {
    let spec = &mesh.gateways().get(gateway)?.object.spec;
    if !mesh.is_our_class(&spec.gateway_class_name) {
        return None;
    }
    let key = ObjectKey::new(Kind::Gateway, gateway.clone());
    let mut listeners = ListenerResolver::new(mesh, &key, &spec.tls);
    let own = listeners.resolve(&key);
    let (parameters, addresses) = (class::parameters(mesh, gateway, spec), addresses(spec));
    let invalid = parameters.as_ref().err().or(addresses.as_ref().err());
    let accepted = accepted(invalid, &own);
    let (backend_certificate, unresolved) = backend_certificate(mesh, &key, spec);
    let unresolved = unresolved.or_else(|| {
        let message = "a listener has an invalid reference; see its conditions";
        let are_resolved = own.iter().all(ListenerDraft::has_resolved_refs);
        (!are_resolved).then(|| Failure::new("ListenersNotResolved", message))
    });
    let mut resolved = ResolvedGateway {
        name: gateway.clone(),
        is_accepted: accepted.is_true,
        conditions: Vec::new(),
        listeners: Vec::new(),
        listener_sets: Vec::new(),
        client_validation: BTreeMap::new(),
        backend_certificate,
        parameters: parameters.unwrap_or_default(),
        addresses: addresses.unwrap_or_default(),
        owners: BTreeMap::new(),
    };
    resolved.add_listeners(key.clone(), own);
    resolved.add_listener_sets(mesh, spec, &mut listeners);
    resolved.client_validation = listeners.into_validations();
    let is_idle = resolved.served().next().is_none();
    let message = "no listener can be served; see the other conditions";
    let unprogrammed = is_idle.then(|| Failure::new("Invalid", message));
    resolved.conditions = vec![
        accepted,
        condition("Programmed", unprogrammed.as_ref()),
        condition("ResolvedRefs", unresolved.as_ref()),
    ];
    resolved.conditions.extend(insecure_validation(spec));
    Some(resolved)
}

impl ResolvedGateway {
    fn add_listeners(&mut self, owner: ObjectKey, drafts: Vec<ListenerDraft>) {
        let (start, is_accepted) = (self.listeners.len(), self.is_accepted);
        let finished = drafts.into_iter().map(|draft| draft.finish(is_accepted));
        self.listeners.extend(finished);
        self.owners.insert(owner, start..self.listeners.len());
    }

    /// Adds the ListenerSets, oldest first and then by name.
    fn add_listener_sets(
        &mut self,
        mesh: &Mesh,
        spec: &GatewaySpec,
        listeners: &mut ListenerResolver<'_>,
    ) {
        let mut sets: Vec<&Name> = mesh.listener_sets_of(&self.name).collect();
        sets.sort_by_cached_key(|name| {
            let entry = mesh.listener_sets().get(*name);
            entry.map(|it| {
                (
                    it.object.metadata.creation_timestamp.as_deref(),
                    it.created_at,
                )
            })
        });
        for name in sets {
            let failure = if allows_listener_set(mesh, &self.name, spec, name) {
                let owner = ObjectKey::new(Kind::ListenerSet, name.clone());
                let drafts = listeners.resolve(&owner);
                let failure = self.listener_set_failure(&drafts);
                self.add_listeners(owner, drafts);
                failure
            } else {
                let message = format!(
                    "Gateway {} allows no ListenerSets from the namespace `{}`; set its `allowedListeners`",
                    self.name, name.namespace
                );
                Some(Failure::new("NotAllowed", message))
            };
            let conditions = ["Accepted", "Programmed"].map(|it| condition(it, failure.as_ref()));
            self.listener_sets.push(ResolvedListenerSet {
                name: name.clone(),
                is_accepted: failure.is_none(),
                conditions: conditions.into(),
            });
        }
    }

    fn listener_set_failure(&self, drafts: &[ListenerDraft]) -> Option<Failure> {
        if !self.is_accepted {
            let message = format!("Gateway {} is not accepted; see its conditions", self.name);
            return Some(Failure::new("ParentNotAccepted", message));
        }
        let message = "no listener is valid; see their conditions";
        let has_valid = drafts.iter().any(ListenerDraft::is_valid);
        (!has_valid).then(|| Failure::new("ListenersNotValid", message))
    }
}

pub fn allows_listener_set(mesh: &Mesh, gateway: &Name, spec: &GatewaySpec, set: &Name) -> bool {
    let (allowed, default) = (&spec.allowed_listeners.namespaces, FromNamespaces::None);
    mesh.allows_namespace(allowed, default, &gateway.namespace, &set.namespace)
}

/// A Gateway with some invalid listeners is accepted, and its reason says so.
fn accepted(invalid: Option<&Failure>, listeners: &[ListenerDraft]) -> Condition {
    let count = listeners.iter().filter(|draft| !draft.is_valid()).count();
    if invalid.is_some() || count == 0 {
        return condition("Accepted", invalid);
    }
    let total = listeners.len();
    Condition {
        kind: "Accepted",
        is_true: listeners.iter().any(ListenerDraft::is_accepted),
        reason: "ListenersNotValid",
        message: format!("{count} of {total} listeners cannot be served; see their conditions"),
    }
}

fn addresses(spec: &GatewaySpec) -> Result<Vec<IpAddr>, Failure> {
    let mut addresses = Vec::new();
    for address in &spec.addresses {
        let (kind, value) = (address.address_type.as_deref(), &address.value);
        if let Some(kind) = kind.filter(|kind| *kind != "IPAddress") {
            let message = format!("the address type `{kind}` is not supported; use `IPAddress`");
            return Err(Failure::new("UnsupportedAddress", message));
        }
        if !value.is_empty() {
            let message = format!("`{value}` is not an IP address such as 192.0.2.1");
            let parsed = value.parse::<IpAddr>();
            addresses.push(parsed.map_err(|_| Failure::new("UnsupportedAddress", message))?);
        }
    }
    Ok(addresses)
}

fn backend_certificate(
    mesh: &Mesh,
    gateway: &ObjectKey,
    spec: &GatewaySpec,
) -> (BackendCertificate, Option<Failure>) {
    let Some(reference) = &spec.tls.backend.client_certificate_ref else {
        return (BackendCertificate::None, None);
    };
    match certificates::certificate(mesh, gateway, reference, "InvalidClientCertificateRef") {
        Ok(certificate) => (BackendCertificate::Valid(certificate), None),
        Err(failure) => (BackendCertificate::Invalid, Some(failure)),
    }
}

fn insecure_validation(spec: &GatewaySpec) -> Option<Condition> {
    let mut validations = spec.tls.validations();
    let is_insecure = validations.any(|it| it.mode == ValidationMode::AllowInsecureFallback);
    is_insecure.then(|| Condition {
        kind: "InsecureFrontendValidationMode",
        is_true: true,
        reason: "ConfigurationChanged",
        message: "clients without a valid certificate are accepted".to_owned(),
    })
}
