//! The sender of a request.

use std::net::IpAddr;

use proxy_rules::policy::PeerIdentity;
use xds_api::maille::v1::{TrafficSelector, WhyRequest};
use xds_api::spiffe::SpiffeId;

use crate::error::PredictionError;
use controller_model::{Instance, Mesh, MeshMode, Name, in_namespace};

/// A workload, a client that is known only by its identity, or one outside the mesh.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) workload: Option<Name>,
    /// The namespace for consumer routes, egress and hosts without a dot.
    pub(crate) namespace: String,
    /// `None` for a client that sends plaintext.
    pub(crate) peer: Option<PeerIdentity>,
    /// Empty if unknown.
    pub(crate) addresses: Vec<IpAddr>,
    /// The proxy that this mesh configures for the client.
    pub(crate) proxy: MeshMode,
}

impl Client {
    pub(crate) fn of_request(
        mesh: &Mesh,
        request: &WhyRequest,
        is_visible: &dyn Fn(&str) -> bool,
    ) -> Result<Self, PredictionError> {
        let mut client = if let Some(selector) = &request.from {
            if !is_visible(&selector.namespace) {
                return Err(PredictionError::Hidden(selector.namespace.clone()));
            }
            Self::of_selector(mesh, selector).ok_or_else(|| {
                let TrafficSelector { namespace, kind, name } = selector;
                let kind = if kind.is_empty() { "workload" } else { kind };
                PredictionError::NotFound(format!(
                    "no {kind} `{name}` runs in the namespace `{namespace}`; `maille get workloads -n {namespace}` lists them, and a SPIFFE ID stands for a client that does not run yet"
                ))
            })?
        } else if request.identity.is_empty() {
            Self::outside(&request.namespace)
        } else {
            Self::of_identity(mesh, &request.identity).ok_or_else(|| {
                PredictionError::Invalid(format!(
                    "`{}` is no workload's identity; use spiffe://{}/ns/NAMESPACE/sa/ACCOUNT",
                    request.identity,
                    mesh.trust_domain()
                ))
            })?
        };
        if !request.address.is_empty() {
            let invalid =
                |_| PredictionError::Invalid(format!("`{}` is no IP address", request.address));
            client.addresses = vec![request.address.parse().map_err(invalid)?];
        }
        Ok(client)
    }

    pub(crate) fn outside(namespace: &str) -> Self {
        Self {
            workload: None,
            namespace: namespace.to_owned(),
            peer: None,
            addresses: Vec::new(),
            proxy: MeshMode::None,
        }
    }

    /// Returns a client with Maille's sidecar, in this mesh or in a peered one.
    pub(crate) fn of_identity(mesh: &Mesh, identity: &str) -> Option<Self> {
        let peer = peer_identity(mesh, identity)?;
        let proxy = if peer.is_foreign {
            MeshMode::None
        } else {
            MeshMode::Native
        };
        Some(Self {
            proxy,
            peer: Some(peer.clone()),
            ..Self::outside(&peer.namespace)
        })
    }

    pub(crate) fn of_instance(mesh: &Mesh, instance: &Instance) -> Self {
        let is_meshed = instance.mesh() != MeshMode::None;
        Self {
            workload: Some(instance.name.clone()),
            namespace: instance.name.namespace.clone(),
            peer: peer_identity(mesh, &instance.identity).filter(|_| is_meshed),
            addresses: instance.ip_addresses().collect(),
            proxy: instance.mesh(),
        }
    }

    /// Returns a named workload, or else one pod of an owner, preferably a meshed one.
    pub(crate) fn of_selector(mesh: &Mesh, selector: &TrafficSelector) -> Option<Self> {
        let all = in_namespace(mesh.instances(), &selector.namespace).map(|(_, it)| &it.instance);
        Self::among(mesh, selector, all)
    }

    /// Like [`Self::of_selector`]. `pods` includes all those of the owner.
    pub(crate) fn among<'a>(
        mesh: &Mesh,
        selector: &TrafficSelector,
        pods: impl Iterator<Item = &'a Instance>,
    ) -> Option<Self> {
        let name = Name::new(&*selector.namespace, &*selector.name);
        if matches!(&*selector.kind, "" | "Workload") {
            if let Some(instance) = mesh.instance(&name) {
                return Some(Self::of_instance(mesh, instance));
            }
            if let Some(spec) = mesh.workload(&name) {
                return Some(Self {
                    addresses: spec.addresses.clone(),
                    workload: Some(name),
                    ..Self::outside(&selector.namespace)
                });
            }
        }
        let is_owned = |instance: &&Instance| {
            instance.owner.as_ref().is_some_and(|owner| {
                owner.name == selector.name
                    && (selector.kind.is_empty() || selector.kind == owner.kind)
            })
        };
        let pod = pods
            .filter(is_owned)
            .min_by_key(|it| it.mesh() == MeshMode::None)?;
        Some(Self::of_instance(mesh, pod))
    }

    /// Returns the proxy of a Gateway, which need not run.
    pub(crate) fn of_gateway(mesh: &Mesh, gateway: &Name) -> Self {
        let identity = controller_xds::gateway_identity(mesh, gateway);
        let mut all =
            in_namespace(mesh.instances(), &gateway.namespace).map(|(_, it)| &it.instance);
        let running = all.find(|it| it.identity == identity);
        let running = running.map(|it| Self::of_instance(mesh, it));
        running
            .or_else(|| Self::of_identity(mesh, &identity))
            .unwrap_or_else(|| Self::outside(&gateway.namespace))
    }

    /// Returns the address from which the client reaches a server.
    pub(crate) fn address_for(&self, server: IpAddr) -> Option<IpAddr> {
        let addresses = self.addresses.iter().copied();
        addresses.min_by_key(|it| it.is_ipv4() != server.is_ipv4())
    }
}

fn peer_identity(mesh: &Mesh, identity: &str) -> Option<PeerIdentity> {
    let id: SpiffeId = mesh.current_identity(identity).parse().ok()?;
    Some(PeerIdentity {
        id: id.as_str().into(),
        namespace: id.namespace()?.into(),
        trust_domain: id.trust_domain().into(),
        is_foreign: !mesh.is_local_domain(id.trust_domain()),
    })
}

/// Returns the name of a kind of proxy.
pub(crate) fn describe_proxy(mode: MeshMode) -> &'static str {
    match mode {
        MeshMode::None => "no proxy of this mesh",
        MeshMode::Native => "Maille's proxy",
        MeshMode::Envoy => "Envoy",
        MeshMode::Grpc => "proxyless gRPC",
    }
}
