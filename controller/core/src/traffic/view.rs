//! A flow as one user may see it, and the selectors that match it. Parties in other namespaces are
//! hidden before any selector applies, so that a filter cannot probe for their names.

use std::net::SocketAddr;
use std::sync::LazyLock;

use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{Direction, Flow, Party, TrafficSelector};
use xds_api::spiffe::SpiffeId;

use controller_model::kinds::fields::metadata::selects;
use controller_model::{Mesh, Name};

static UNKNOWN: LazyLock<Party> = LazyLock::new(Party::default);
static HIDDEN: LazyLock<Party> = LazyLock::new(|| Party {
    kind: Kind::Hidden.into(),
    ..Party::default()
});

/// The namespaces that a user may view. An empty list means all.
#[derive(Debug, Clone, Default)]
pub struct Visibility(pub Vec<String>);

/// The parts of the traffic statistics that a user may see.
#[derive(Debug, Clone)]
pub struct TrafficAccess {
    /// The namespaces whose traffic is visible.
    pub traffic: Visibility,
    /// The namespaces that the user may tap. A path template can contain a secret, as a tap can.
    pub paths: Visibility,
}

impl TrafficAccess {
    /// Returns the access to all namespaces and their paths.
    pub fn all() -> Self {
        Self {
            traffic: Visibility::default(),
            paths: Visibility::default(),
        }
    }
}

impl Visibility {
    /// Returns the visibility of no namespace.
    pub fn none() -> Self {
        // Not a valid name, whereas an empty list would mean all namespaces.
        Self(vec!["-".to_owned()])
    }

    /// Returns whether every namespace of `other` is visible.
    pub fn covers(&self, other: &Self) -> bool {
        self.0.is_empty() || (!other.0.is_empty() && other.0.iter().all(|it| self.includes(it)))
    }

    /// Returns whether a namespace is visible.
    pub fn includes(&self, namespace: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|visible| visible == namespace)
    }

    /// Returns a text that starts with `<namespace>/`, or nothing if that namespace is hidden.
    fn name<'a>(&self, name: &'a str) -> &'a str {
        match name.split_once('/') {
            Some((namespace, _)) if !self.includes(namespace) => "",
            _ => name,
        }
    }

    fn party<'a>(&self, party: &'a Party) -> &'a Party {
        if party.namespace.is_empty() || self.includes(&party.namespace) {
            party
        } else {
            &HIDDEN
        }
    }
}

/// A flow with both its ends, without anything from hidden namespaces.
#[derive(Debug)]
pub(super) struct FlowView<'a> {
    pub(super) client: &'a Party,
    pub(super) server: &'a Party,
    pub(super) service: &'a str,
    pub(super) backend: &'a str,
    pub(super) route: &'a str,
    pub(super) policy: &'a str,
    pub(super) audit: &'a str,
    /// Read only the fields that name no namespace.
    pub(super) flow: &'a Flow,
    direction: Direction,
}

impl<'a> FlowView<'a> {
    /// Views a flow that `local` reported. Returns `None` if the user may view neither end.
    pub(super) fn new(
        visibility: &Visibility,
        local: &'a Party,
        direction: Direction,
        flow: &'a Flow,
    ) -> Option<Self> {
        let peer = |party: &'a Option<Party>| party.as_ref().unwrap_or(&UNKNOWN);
        let (client, server) = match direction {
            Direction::Inbound => (peer(&flow.client), local),
            _ => (local, peer(&flow.server)),
        };
        let mut ends = [client, server].into_iter();
        ends.any(|end| visibility.includes(&end.namespace))
            .then(|| Self {
                client: visibility.party(client),
                server: visibility.party(server),
                service: visibility.name(&flow.service),
                backend: visibility.name(&flow.backend),
                route: visibility.name(&flow.route),
                policy: visibility.name(&flow.policy),
                audit: visibility.name(&flow.audit),
                flow,
                direction,
            })
    }

    /// Returns everything that is visible.
    pub(super) fn to_flow(&self) -> Flow {
        Flow {
            client: Some(self.with_identity(self.client.clone(), self.client)),
            server: Some(self.with_identity(self.server.clone(), self.server)),
            service: self.service.to_owned(),
            backend: self.backend.to_owned(),
            route: self.route.to_owned(),
            policy: self.policy.to_owned(),
            audit: self.audit.to_owned(),
            ..self.flow.clone()
        }
    }

    /// Returns whether the operation is a path template, and neither end is in `paths`. A gRPC
    /// method is part of an API, and so has no data.
    pub(super) fn has_hidden_path(&self, paths: &Visibility) -> bool {
        self.flow.protocol() != Protocol::Grpc
            && !paths.includes(&self.client.namespace)
            && !paths.includes(&self.server.namespace)
    }

    /// Gives `party` the identity of `end`, if the flow used it.
    pub(super) fn with_identity(&self, party: Party, end: &Party) -> Party {
        let identity = if self.flow.mtls { &*end.identity } else { "" };
        Party {
            identity: identity.to_owned(),
            ..party
        }
    }

    pub(super) fn is_from(&self, mesh: &Mesh, selector: &TrafficSelector) -> bool {
        matches_party(mesh, selector, self.client)
    }

    pub(super) fn is_to(&self, mesh: &Mesh, selector: &TrafficSelector) -> bool {
        if selector.kind == ADDRESS
            && let Ok(address) = selector.name.parse()
            && let Some((service, _)) = mesh.service_at(SocketAddr::new(address, 0))
        {
            return self.service.starts_with(&format!("{service}:"));
        }
        if selector.kind != SERVICE {
            return matches_party(mesh, selector, self.server);
        }
        let is_selected = |label: &str| {
            let name = label
                .rsplit_once(':')
                .and_then(|(name, _)| name.split_once('/'));
            name.is_some_and(|(namespace, name)| {
                is_match(&selector.namespace, namespace) && is_match(&selector.name, name)
            })
        };
        // A server does not know which of its Services the client called.
        let is_endpoint = || {
            self.direction == Direction::Inbound
                && !selector.name.is_empty()
                && matches_party(mesh, selector, self.server)
                && self.is_at_port_of(mesh, &selector.name)
        };
        is_selected(self.service) || is_selected(self.backend) || is_endpoint()
    }

    /// Returns whether the flow's port is unknown, or a target port of the server's `service`.
    fn is_at_port_of(&self, mesh: &Mesh, service: &str) -> bool {
        let name = |name: &str| Name::new(&*self.server.namespace, name);
        let ports = mesh
            .service(&name(service))
            .into_iter()
            .flat_map(|it| &it.ports);
        let mut targets = ports.filter_map(|port| mesh.target_port(&name(&self.server.name), port));
        self.flow.port == 0 || targets.any(|port| u32::from(port) == self.flow.port)
    }
}

/// The kind with which a selector names a Service.
pub(super) const SERVICE: &str = "Service";
/// The kind with which a selector names a pod or a host's workload.
const WORKLOAD: &str = "Workload";
/// The kind with which a selector names an identity, as `<account>[@<trust domain>]`.
pub(super) const SERVICE_ACCOUNT: &str = "ServiceAccount";
/// The kind with which a selector names an IP address, in or outside the mesh.
pub(super) const ADDRESS: &str = "Address";
/// The kind with which a selector names a server outside the mesh.
const HOST: &str = "Host";

/// Returns whether a selector matches a party. A Service matches the workloads that it selects now.
pub(super) fn matches_party(mesh: &Mesh, selector: &TrafficSelector, party: &Party) -> bool {
    if !is_match(&selector.namespace, &party.namespace) {
        return false;
    }
    let instance = || mesh.instance(&Name::new(&*party.namespace, &*party.name));
    match selector.kind.as_str() {
        HOST => party.kind() == Kind::Host && selector.name == party.name,
        ADDRESS if party.kind() == Kind::Address => selector.name == party.address,
        // A party has its identity only in a flow with mTLS.
        SERVICE_ACCOUNT if !party.identity.is_empty() => {
            has_account(mesh, &party.identity, &selector.name)
        }
        "" => is_match(&selector.name, &party.name) || selector.name == party.owner_name,
        _ if party.kind() != Kind::Workload => false,
        ADDRESS => instance().is_some_and(|it| it.addresses.contains(&selector.name)),
        SERVICE_ACCOUNT => {
            instance().is_some_and(|it| has_account(mesh, &it.identity, &selector.name))
        }
        WORKLOAD => is_match(&selector.name, &party.name),
        SERVICE if selector.name.is_empty() => true,
        SERVICE => {
            let name = |name: &str| Name::new(&*party.namespace, name);
            mesh.service(&name(&selector.name)).is_some_and(|service| {
                selects(&service.selector, &mesh.merged_labels(&name(&party.name)))
            })
        }
        kind => kind == party.owner_kind && is_match(&selector.name, &party.owner_name),
    }
}

/// Returns whether an identity is `<account>[@<trust domain>]`, whatever its namespace.
fn has_account(mesh: &Mesh, identity: &str, name: &str) -> bool {
    let (account, domain) = name.split_once('@').unwrap_or((name, mesh.trust_domain()));
    let identity = mesh.current_identity(identity).parse::<SpiffeId>();
    identity.is_ok_and(|it| {
        it.trust_domain() == domain && it.service_account().is_some_and(|it| is_match(account, it))
    })
}

fn is_match(filter: &str, name: &str) -> bool {
    filter.is_empty() || filter == name
}
