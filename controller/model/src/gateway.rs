//! Gateway resolution: what a Gateway serves, and Gateway API's conditions for its parts.
//!
//! Everything here is a pure function of the [`Mesh`]. [`resolve`] reads no routes, and the index
//! of routes reads no Gateways, so a change of one route costs nothing for the others.

mod acme;
mod certificates;
mod class;
mod conflicts;
mod detached;
mod egress;
mod index;
mod isolation;
mod listeners;
mod policies;
mod problems;
mod resolution;
mod routes;
mod tables;

use std::{collections::BTreeMap, net::IpAddr, ops::Range, sync::Arc};

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};

pub use super::references::egress::tls_policy_ancestors;
use super::{
    Kind, Mesh, Name, ObjectEntry, ObjectKey,
    kinds::{GatewayParametersSpec, SecretSpec, gateway::listener::AllowedNamespaces},
    references::conditions::Condition,
};
pub use class::class_conditions;
pub use detached::Guard;
pub use egress::AdmittedNamespaces;
pub(super) use index::GatewayIndex;
pub use policies::{GatewayPolicies, Restriction, listener_policies, rule_policies};
pub use resolution::{allows_listener_set, resolve};
pub use routes::{by_precedence, hostname_covers, hostnames_intersect};

/// The `controllerName` of Maille's GatewayClasses.
pub const CONTROLLER_NAME: &str = "maille.dev/gateway";
/// The class that needs no GatewayClass object.
pub const DEFAULT_CLASS: &str = "maille";

/// A Gateway with everything that it refers to, except its routes.
#[derive(Clone, Debug, PartialEq)]
pub struct ResolvedGateway {
    /// The name of the Gateway.
    pub name: Name,
    /// Whether `Accepted` is true. If not, no listener is served.
    pub is_accepted: bool,
    /// `Accepted`, `Programmed`, `ResolvedRefs`, and perhaps `InsecureFrontendValidationMode`.
    pub conditions: Vec<Condition>,
    /// The Gateway's listeners, then those of its allowed ListenerSets in order of precedence.
    pub listeners: Vec<ResolvedListener>,
    /// All ListenerSets that name the Gateway, in order of precedence.
    pub listener_sets: Vec<ResolvedListenerSet>,
    /// The validation of client certificates, by HTTPS port.
    pub client_validation: BTreeMap<u16, ClientValidation>,
    /// The certificate for backends that have a `BackendTLSPolicy`.
    pub backend_certificate: BackendCertificate,
    /// The parameters of the Gateway, or else of its class, or else the defaults.
    pub parameters: GatewayParametersSpec,
    /// The requested addresses.
    pub addresses: Vec<IpAddr>,
    /// The range of `listeners` that each owner has.
    owners: BTreeMap<ObjectKey, Range<usize>>,
}

/// A listener of a Gateway or of a ListenerSet.
#[derive(Clone, Debug, PartialEq)]
pub struct ResolvedListener {
    /// Unique in the Gateway: the name, followed by `@<name>.<namespace>` of a ListenerSet.
    pub id: String,
    /// The Gateway or the ListenerSet.
    pub owner: ObjectKey,
    /// The name within the owner.
    pub name: String,
    /// The TCP port.
    pub port: u16,
    /// The protocol, or `None` if it is not supported.
    pub protocol: Option<ListenerProtocol>,
    /// The hostname, which is empty if the listener matches every host.
    pub hostname: String,
    /// Whether clients of TLS 1.2 are rejected.
    pub requires_tls13: bool,
    /// The listener's own validation of clients. Its port then has none.
    pub client_validation: Option<ClientValidation>,
    /// The kinds of routes that may attach.
    pub supported_kinds: Vec<Kind>,
    /// `Accepted`, `ResolvedRefs`, `Conflicted` and `Programmed`.
    pub conditions: Vec<Condition>,
    /// Whether proxies listen for it.
    pub is_served: bool,
    /// Whether its hostname on its port belongs to it, even if it is not served.
    owns_hostname: bool,
    /// Whether it is written for HTTP, HTTPS or TLS, and has a valid hostname.
    selects_host: bool,
    /// Whether it is written with a validation of clients of its own.
    names_client_ca: bool,
    /// The usable certificates, if the listener terminates TLS.
    pub certificates: Vec<Certificate>,
    /// Present if the listener is valid, and gets its certificate by ACME.
    acme: Option<acme::AcmeListener>,
    allowed_namespaces: AllowedNamespaces,
}

/// The protocol of a listener, with its TLS mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenerProtocol {
    Http,
    Https,
    TlsPassthrough,
    TlsTerminate,
    Tcp,
    /// The mTLS of peered meshes, which is passed through to exported endpoints.
    Peering,
    /// The traffic of this mesh's workloads to external services. It arrives on the mesh port.
    Egress,
}

/// The status of a ListenerSet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedListenerSet {
    /// The name of the ListenerSet.
    pub name: Name,
    /// Whether at least one of its listeners is served.
    pub is_accepted: bool,
    /// `Accepted` and `Programmed`.
    pub conditions: Vec<Condition>,
}

/// The validation of client certificates on one port or listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientValidation {
    /// The trusted certificates.
    pub roots: Vec<CertificateDer<'static>>,
    /// Whether clients without a valid certificate are accepted too.
    pub allow_insecure_fallback: bool,
    /// The revocation lists.
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    /// The URL to which the clients that fail the validation are redirected.
    pub error_page: Option<String>,
}

/// The client certificate of a Gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendCertificate {
    /// The Gateway names none.
    None,
    /// The Gateway names one that cannot be used, so TLS to backends must fail.
    Invalid,
    /// The certificate to present.
    Valid(Certificate),
}

/// A Secret that has a certificate and its key, and that its referrer may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The name of the Secret.
    pub name: Name,
    /// The stored Secret.
    pub secret: Arc<ObjectEntry<SecretSpec>>,
}

impl Certificate {
    /// Returns the chain, the key ID and the sealed key.
    pub fn spec(&self) -> &SecretSpec {
        &self.secret.object.spec
    }
}

impl ResolvedGateway {
    /// Returns the listeners that proxies listen for.
    pub fn served(&self) -> impl Iterator<Item = &ResolvedListener> {
        self.listeners.iter().filter(|listener| listener.is_served)
    }

    /// Returns the listeners of the Gateway itself or of one ListenerSet, in their written order.
    pub fn listeners_of(&self, owner: &ObjectKey) -> &[ResolvedListener] {
        let range = self.owners.get(owner).cloned().unwrap_or_default();
        self.listeners.get(range).unwrap_or_default()
    }

    /// Returns the keys of the Gateway and of its allowed ListenerSets.
    pub fn parents(&self) -> impl Iterator<Item = &ObjectKey> {
        self.owners.keys()
    }

    /// Returns the certificates whose keys the Gateway's proxies need.
    pub fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        let backend = match &self.backend_certificate {
            BackendCertificate::Valid(certificate) if self.is_accepted => Some(certificate),
            _ => None,
        };
        let listeners = self.served().flat_map(|listener| &listener.certificates);
        listeners.chain(backend)
    }

    /// Returns whether a port or a listener asks for client certificates.
    pub fn validates_clients(&self) -> bool {
        !self.client_validation.is_empty() || self.served().any(|it| it.client_validation.is_some())
    }

    /// Returns the number of accepted ListenerSets.
    pub fn attached_listener_sets(&self) -> usize {
        let sets = self.listener_sets.iter();
        sets.filter(|set| set.is_accepted).count()
    }
}

/// A cache of the resolved Gateways of one mesh.
#[derive(Debug)]
pub struct Resolver<'a> {
    mesh: &'a Mesh,
    gateways: BTreeMap<Name, Option<Arc<ResolvedGateway>>>,
}

impl<'a> Resolver<'a> {
    /// Creates an empty cache.
    pub const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            gateways: BTreeMap::new(),
        }
    }

    /// Returns the mesh.
    pub const fn mesh(&self) -> &'a Mesh {
        self.mesh
    }

    /// Like [`resolve`], but resolves each Gateway once.
    pub fn gateway(&mut self, name: &Name) -> Option<Arc<ResolvedGateway>> {
        let (mesh, entry) = (self.mesh, self.gateways.entry(name.clone()));
        let resolved = entry.or_insert_with(|| resolve(mesh, name).map(Arc::new));
        resolved.clone()
    }

    /// Resolves a Gateway, or the Gateway of a ListenerSet.
    pub fn gateway_of(&mut self, parent: &ObjectKey) -> Option<Arc<ResolvedGateway>> {
        let name = self.mesh.gateway_of(parent)?;
        self.gateway(&name)
    }
}

/// The cause of a false condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// Gateway API's reason.
    pub(super) reason: &'static str,
    /// The problem and how to fix it.
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }
}

/// Returns a condition that is true unless there is a failure.
pub(super) fn condition(kind: &'static str, failure: Option<&Failure>) -> Condition {
    match failure {
        Some(failure) => Condition::failed(kind, failure.reason, failure.message.clone()),
        None => Condition::ok(kind),
    }
}
