//! The resolution of listeners: their protocols, route kinds, certificates and conditions.

use std::collections::BTreeMap;

use super::acme::AcmeGateway;
use super::{
    ClientValidation, Failure, ListenerProtocol, ResolvedListener, certificates, condition,
    conflicts::PortClaims,
};
use crate::apply::replay::OldRule;
use crate::kinds::external_service::EGRESS_PROTOCOL;
use crate::kinds::peering::PEERING_PROTOCOL;
use crate::upgrade::EGRESS_GATEWAY_LEVEL;
use crate::{
    Kind, Mesh, ObjectKey,
    kinds::{
        StringFormat,
        gateway::{
            GATEWAY_GROUP,
            listener::{
                CLIENT_CA_OPTION, CLIENT_OPTIONAL_OPTION, Listener, MIN_TLS_VERSION_OPTION, TlsMode,
            },
            tls::{GatewayTls, ValidationMode},
        },
    },
    references::conditions::Condition,
};
use xds_api::ports;

/// The mesh, admin and metrics ports of a gateway's pod. A host can move them.
const POD_PORTS: [u16; 3] = [ports::MESH, ports::PROXY_ADMIN, ports::PROXY_METRICS];

/// Resolves the listeners of one Gateway, owner by owner in order of precedence.
pub(super) struct ListenerResolver<'a> {
    mesh: &'a Mesh,
    gateway: &'a ObjectKey,
    tls: &'a GatewayTls,
    acme: Option<AcmeGateway<'a>>,
    claims: PortClaims,
    /// The validation of each HTTPS port that has one, with its first invalid reference.
    validations: BTreeMap<u16, (ClientValidation, Option<Failure>)>,
}

/// A listener whose conditions are not yet written.
pub(super) struct ListenerDraft {
    listener: ResolvedListener,
    rejected: Option<Failure>,
    unresolved: Option<Failure>,
    conflict: Option<Failure>,
    lacks_certificate: bool,
}

impl<'a> ListenerResolver<'a> {
    pub(super) fn new(mesh: &'a Mesh, gateway: &'a ObjectKey, tls: &'a GatewayTls) -> Self {
        Self {
            mesh,
            gateway,
            tls,
            acme: AcmeGateway::new(mesh, &gateway.name),
            claims: PortClaims::default(),
            validations: BTreeMap::new(),
        }
    }

    /// Resolves the listeners of the next owner.
    pub(super) fn resolve(&mut self, owner: &ObjectKey) -> Vec<ListenerDraft> {
        let mesh = self.mesh;
        let written = mesh.written_listeners(owner).iter();
        let mut drafts: Vec<_> = written.map(|spec| self.draft(owner, spec)).collect();
        let listeners: Vec<_> = drafts.iter().map(|draft| &draft.listener).collect();
        let conflicts = self.claims.claim(&listeners);
        if owner == self.gateway && !mesh.follows(OldRule::HostnamesAreNotReserved) {
            self.claims.reserve(&listeners);
        }
        for (draft, conflict) in drafts.iter_mut().zip(conflicts) {
            draft.conflict = conflict;
        }
        drafts
    }

    pub(super) fn into_validations(self) -> BTreeMap<u16, ClientValidation> {
        let ports = self.validations.into_iter();
        ports.map(|(port, (found, _))| (port, found)).collect()
    }

    fn draft(&mut self, owner: &ObjectKey, spec: &Listener) -> ListenerDraft {
        let (protocol, rejected) = match protocol(self.mesh, spec) {
            Ok(protocol) => (Some(protocol), None),
            Err(failure) => (None, Some(failure)),
        };
        let (supported_kinds, invalid_kind) = route_kinds(spec, protocol);
        let id = match owner.kind() {
            Kind::Gateway => spec.name.clone(),
            _ => format!("{}@{}.{}", spec.name, owner.name.name, owner.name.namespace),
        };
        let mut draft = ListenerDraft {
            listener: ResolvedListener {
                id,
                owner: owner.clone(),
                name: spec.name.clone(),
                port: spec.port,
                protocol,
                hostname: spec.hostname.clone(),
                requires_tls13: spec.requires_tls13(),
                client_validation: None,
                supported_kinds,
                conditions: Vec::new(),
                is_served: false,
                owns_hostname: false,
                selects_host: matches!(spec.protocol.as_str(), "HTTP" | "HTTPS" | "TLS")
                    && !spec.hostname.is_empty()
                    && StringFormat::HostPattern.check(&spec.hostname).is_ok(),
                names_client_ca: spec.client_ca().is_some(),
                certificates: Vec::new(),
                acme: None,
                allowed_namespaces: spec.allowed_routes.namespaces.clone(),
            },
            rejected,
            unresolved: None,
            conflict: None,
            lacks_certificate: false,
        };
        let is_pod = self.mesh.is_k8s_namespace(&self.gateway.name.namespace);
        if protocol == Some(ListenerProtocol::Egress) {
            // The owner of a ListenerSet could otherwise admit any namespace.
            if owner != self.gateway {
                let message = "only the Gateway itself can have an egress listener; move it there";
                draft.rejected = Some(Failure::new("UnsupportedProtocol", message));
            }
        } else if is_pod && POD_PORTS.contains(&spec.port) {
            let message = format!("the proxy itself uses port {}; choose another", spec.port);
            draft.rejected = Some(Failure::new("PortUnavailable", message));
        }
        if let Some(ListenerProtocol::Https | ListenerProtocol::TlsTerminate) = protocol {
            self.add_certificates(spec, &mut draft);
        }
        if protocol == Some(ListenerProtocol::Https) {
            self.check_client_validation(&mut draft);
            self.add_own_validation(spec, &mut draft);
        }
        draft.note_unresolved(invalid_kind);
        draft
    }

    fn add_certificates(&self, spec: &Listener, draft: &mut ListenerDraft) {
        match self.acme.as_ref().and_then(|acme| acme.listener(spec)) {
            Some(Ok(acme)) => {
                let issued = acme.entry.as_ref().and_then(|it| it.certificate.clone());
                draft.listener.certificates.extend(issued);
                draft.listener.acme = Some(acme);
                return;
            }
            Some(Err(failure)) => draft.note_unresolved(Some(failure)),
            None => {}
        }
        let invalid = "InvalidCertificateRef";
        for reference in spec.tls.iter().flat_map(|tls| &tls.certificate_refs) {
            match certificates::certificate(self.mesh, &draft.listener.owner, reference, invalid) {
                Ok(certificate) => draft.listener.certificates.push(certificate),
                Err(failure) => draft.note_unresolved(Some(failure)),
            }
        }
        if draft.listener.certificates.is_empty() {
            draft.lacks_certificate = true;
            let message = "the listener terminates TLS; name a Secret in `tls.certificateRefs`";
            draft.note_unresolved(Some(Failure::new(invalid, message)));
        }
    }

    fn check_client_validation(&mut self, draft: &mut ListenerDraft) {
        let (mesh, gateway, port) = (self.mesh, self.gateway, draft.listener.port);
        let Some(written) = self.tls.validation(port) else {
            return;
        };
        let (validation, failure) = self.validations.entry(port).or_insert_with(|| {
            let is_optional = written.mode == ValidationMode::AllowInsecureFallback;
            certificates::client_validation(
                mesh,
                gateway,
                &written.ca_certificate_refs,
                is_optional,
            )
        });
        draft.note_unresolved(failure.clone());
        if validation.roots.is_empty() {
            let message =
                format!("`spec.tls.frontend` has no valid CA certificate for port {port}");
            draft.rejected = Some(Failure::new("NoValidCACertificate", message));
        }
    }

    /// A listener whose Secret is unusable is still served, without roots. Otherwise a less
    /// specific listener would get its clients.
    fn add_own_validation(&self, spec: &Listener, draft: &mut ListenerDraft) {
        let Some(reference) = spec.client_ca() else {
            return;
        };
        if self.tls.validation(spec.port).is_some() {
            let message = format!(
                "the Gateway's `spec.tls.frontend` validates all clients of port {}; remove `{CLIENT_CA_OPTION}`",
                spec.port
            );
            draft.rejected = Some(Failure::new("UnsupportedValue", message));
            return;
        }
        let is_optional = spec.tls_option(CLIENT_OPTIONAL_OPTION) == Some("true");
        let owner = &draft.listener.owner;
        let (mut validation, failure) =
            certificates::client_validation(self.mesh, owner, &[reference], is_optional);
        validation.error_page = spec.client_error_page().map(str::to_owned);
        draft.listener.client_validation = Some(validation);
        draft.note_unresolved(failure);
    }
}

impl ListenerDraft {
    pub(super) fn is_accepted(&self) -> bool {
        self.rejected.is_none() && self.conflict.is_none()
    }

    /// Returns whether the listener can be served if its Gateway is accepted.
    pub(super) fn is_valid(&self) -> bool {
        self.is_accepted() && !self.lacks_certificate
    }

    pub(super) fn has_resolved_refs(&self) -> bool {
        self.unresolved.is_none()
    }

    /// Keeps the first unresolved reference.
    fn note_unresolved(&mut self, failure: Option<Failure>) {
        self.unresolved = self.unresolved.take().or(failure);
    }

    /// Writes the conditions.
    pub(super) fn finish(self, is_gateway_accepted: bool) -> ResolvedListener {
        let is_served = self.is_valid() && is_gateway_accepted;
        let rejected = self.conflict.as_ref().or(self.rejected.as_ref());
        let unprogrammed = self.conflict.clone().or_else(|| {
            let unresolved = self.unresolved.as_ref().filter(|_| self.lacks_certificate);
            let cause = rejected.or(unresolved);
            let message = cause.map_or("the Gateway is not accepted", |it| it.message.as_str());
            (!is_served).then(|| Failure::new("Invalid", message))
        });
        let conflicted = match &self.conflict {
            Some(conflict) => Condition {
                is_true: true,
                ..condition("Conflicted", Some(conflict))
            },
            None => Condition::failed("Conflicted", "NoConflicts", String::new()),
        };
        let conditions = vec![
            condition("Accepted", rejected),
            condition("ResolvedRefs", self.unresolved.as_ref()),
            conflicted,
            condition("Programmed", unprogrammed.as_ref()),
        ];
        let mut listener = ResolvedListener {
            conditions,
            is_served,
            owns_hostname: self.conflict.is_none() && is_gateway_accepted,
            ..self.listener
        };
        listener.apply_acme_state();
        listener
    }
}

/// Returns a listener's protocol, or the reason why its fields are not supported.
fn protocol(mesh: &Mesh, spec: &Listener) -> Result<ListenerProtocol, Failure> {
    let unsupported = |message: &str| Err(Failure::new("UnsupportedValue", message));
    let protocol = match (spec.protocol.as_str(), spec.tls.as_ref().map(|it| it.mode)) {
        ("HTTP" | "TCP", Some(_)) => {
            return unsupported("`tls` needs the protocol `HTTPS` or `TLS`; remove it");
        }
        ("HTTPS", Some(TlsMode::Passthrough)) => {
            return unsupported("`Passthrough` needs the protocol `TLS`");
        }
        ("TCP", None) if !spec.hostname.is_empty() => {
            return unsupported("a TCP connection names no host; remove `hostname`");
        }
        (PEERING_PROTOCOL, mode) if !mesh.follows(OldRule::PeeringListenersAreUnknown) => {
            if mode.is_some() || !spec.hostname.is_empty() {
                return unsupported(
                    "a peering listener decrypts nothing; remove `tls` and `hostname`",
                );
            }
            ListenerProtocol::Peering
        }
        (EGRESS_PROTOCOL, mode) if mesh.level() >= EGRESS_GATEWAY_LEVEL => {
            if mode.is_some() || !spec.hostname.is_empty() || spec.port != ports::MESH {
                return unsupported(&format!(
                    "an egress listener uses the proxy's mesh port; set `port: {}`, and remove `tls` and `hostname`",
                    ports::MESH
                ));
            }
            ListenerProtocol::Egress
        }
        ("HTTP", None) => ListenerProtocol::Http,
        ("TCP", None) => ListenerProtocol::Tcp,
        ("HTTPS", _) => ListenerProtocol::Https,
        ("TLS", Some(TlsMode::Passthrough)) => ListenerProtocol::TlsPassthrough,
        ("TLS", _) => ListenerProtocol::TlsTerminate,
        (other, _) => {
            let message =
                format!("the protocol `{other}` is not supported; use HTTP, HTTPS, TLS or TCP");
            return Err(Failure::new("UnsupportedProtocol", message));
        }
    };
    check_tls_options(spec, protocol).map_err(|it| Failure::new("UnsupportedValue", it))?;
    match StringFormat::HostPattern.check(&spec.hostname) {
        Err(message) if !spec.hostname.is_empty() => unsupported(&message),
        _ => Ok(protocol),
    }
}

fn check_tls_options(spec: &Listener, protocol: ListenerProtocol) -> Result<(), String> {
    match spec.tls_option(MIN_TLS_VERSION_OPTION) {
        Some(_) if protocol == ListenerProtocol::TlsPassthrough => Err(format!(
            "with `Passthrough`, the backend chooses the TLS version; remove `{MIN_TLS_VERSION_OPTION}`"
        )),
        None | Some("1.2" | "1.3") => Ok(()),
        Some(version) => Err(format!(
            "`{MIN_TLS_VERSION_OPTION}` cannot be `{version}`; use \"1.2\" or \"1.3\""
        )),
    }?;
    let options = [CLIENT_CA_OPTION, CLIENT_OPTIONAL_OPTION];
    match options.map(|name| spec.tls_option(name)) {
        [Some(_), _] if protocol != ListenerProtocol::Https => Err(format!(
            "only HTTPS listeners validate clients; remove `{CLIENT_CA_OPTION}`"
        )),
        [_, None] | [Some(_), Some("true" | "false")] => Ok(()),
        _ => Err(format!(
            "`{CLIENT_OPTIONAL_OPTION}` must be \"true\" or \"false\", and needs `{CLIENT_CA_OPTION}`"
        )),
    }
}

/// Returns the kinds of routes that may attach, and the first listed kind that cannot.
fn route_kinds(
    spec: &Listener,
    protocol: Option<ListenerProtocol>,
) -> (Vec<Kind>, Option<Failure>) {
    let suitable: &[Kind] = match protocol {
        Some(ListenerProtocol::Http | ListenerProtocol::Https) => {
            &[Kind::HttpRoute, Kind::GrpcRoute]
        }
        Some(ListenerProtocol::Tcp) => &[Kind::TcpRoute],
        Some(ListenerProtocol::Peering | ListenerProtocol::Egress) => &[],
        Some(_) => &[Kind::TlsRoute],
        None => return (Vec::new(), None),
    };
    if spec.allowed_routes.kinds.is_empty() {
        return (suitable.to_vec(), None);
    }
    let (mut kinds, mut failure) = (Vec::new(), None);
    for listed in &spec.allowed_routes.kinds {
        let group = listed.group.as_deref().unwrap_or(GATEWAY_GROUP);
        let is_listed = |kind: &&Kind| group == GATEWAY_GROUP && kind.name() == listed.kind;
        match suitable.iter().find(is_listed) {
            Some(kind) if kinds.contains(kind) => {}
            Some(kind) => kinds.push(*kind),
            None => {
                let message = format!(
                    "the protocol {} does not support `{}` of the group `{group}`; remove it from `allowedRoutes.kinds`",
                    spec.protocol, listed.kind
                );
                failure = failure.or(Some(Failure::new("InvalidRouteKinds", message)));
            }
        }
    }
    (kinds, failure)
}
