//! The sender of a request.

use std::net::IpAddr;

use proxy_rules::policy::PeerIdentity;
use xds_api::maille::v1::{TrafficSelector, WhyRequest};
use xds_api::spiffe::SpiffeId;

use crate::error::PredictionError;
use controller_model::{Instance, Kind, Mesh, MeshMode, Name, in_namespace};
use controller_xds::{gateway_identity, gateway_replicas};

/// The kinds of a selector that are no kinds of objects.
const SERVICE_ACCOUNT: &str = "ServiceAccount";
pub(crate) const ADDRESS: &str = "Address";
pub(crate) const HOST: &str = "Host";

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
                let text = not_running(selector);
                PredictionError::NotFound(format!(
                    "{text}, and a SPIFFE ID stands for a client that does not run yet"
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

    /// Returns a service account or a named workload, or else one workload of a Service or of an
    /// owner, preferably a meshed one.
    pub(crate) fn of_selector(mesh: &Mesh, selector: &TrafficSelector) -> Option<Self> {
        let name = Name::new(&*selector.namespace, &*selector.name);
        if selector.kind == SERVICE_ACCOUNT {
            let parts = name.name.split_once('@');
            let (account, domain) = parts.unwrap_or((&name.name, mesh.trust_domain()));
            let identity = format!("spiffe://{domain}/ns/{}/sa/{account}", name.namespace);
            return Self::of_identity(mesh, &identity);
        }
        if selector.kind == Kind::Service.name() {
            let workloads = mesh.workloads_of(&name);
            return Self::first_meshed(mesh, workloads.iter().filter_map(|it| mesh.instance(it)));
        }
        if matches!(&*selector.kind, "" | "Workload") {
            if let Some(instance) = mesh.instance(&name) {
                return Some(Self::of_instance(mesh, instance));
            }
            if let Some(spec) = mesh.workload(&name) {
                // A revoked host loses its registration, and its proxy keeps running.
                let account = spec.service_account.as_ref();
                let revoked = account.and_then(|it| Self::of_revoked(mesh, &name.namespace, it));
                return Some(Self {
                    addresses: spec.addresses.clone(),
                    workload: Some(name),
                    ..revoked.unwrap_or_else(|| Self::outside(&selector.namespace))
                });
            }
        }
        let is_owned = |instance: &&Instance| {
            instance.owner.as_ref().is_some_and(|owner| {
                owner.name == selector.name
                    && (selector.kind.is_empty() || selector.kind == owner.kind)
            })
        };
        let all = in_namespace(mesh.instances(), &selector.namespace).map(|(_, it)| &it.instance);
        Self::first_meshed(mesh, all.filter(is_owned))
    }

    /// Returns the client of a service account, if its identity is revoked.
    fn of_revoked(mesh: &Mesh, namespace: &str, account: &str) -> Option<Self> {
        let domain = mesh.trust_domain();
        let identity = format!("spiffe://{domain}/ns/{namespace}/sa/{account}");
        mesh.revocation(&[], &mesh.stored_identity(&identity))?;
        Self::of_identity(mesh, &identity)
    }

    fn first_meshed<'a>(mesh: &Mesh, pods: impl Iterator<Item = &'a Instance>) -> Option<Self> {
        let pod = pods.min_by_key(|it| it.mesh() == MeshMode::None)?;
        Some(Self::of_instance(mesh, pod))
    }

    /// Returns the proxy of a Gateway, which need not run.
    pub(crate) fn of_gateway(mesh: &Mesh, gateway: &Name) -> Self {
        let running = gateway_replicas(mesh, gateway).next();
        running
            .map(|it| Self::of_instance(mesh, it))
            .or_else(|| Self::of_identity(mesh, &gateway_identity(mesh, gateway)))
            .unwrap_or_else(|| Self::outside(&gateway.namespace))
    }

    /// Returns the selector of the client's flows, which for a pod are those of its owner.
    pub(crate) fn selector(&self, mesh: &Mesh) -> Option<TrafficSelector> {
        let Some(workload) = &self.workload else {
            let address = || self.addresses.first();
            return self
                .account()
                .or_else(|| Some(selector("", ADDRESS, &address()?.to_string())));
        };
        Some(
            match mesh.instance(workload).and_then(|it| it.owner.as_ref()) {
                Some(owner) => selector(&workload.namespace, &owner.kind, &owner.name),
                None => selector(&workload.namespace, Kind::Workload.name(), &workload.name),
            },
        )
    }

    /// Returns the selector of all flows with the client's identity.
    pub(crate) fn account(&self) -> Option<TrafficSelector> {
        let peer = self.peer.as_ref()?;
        let (_, account) = peer.id.rsplit_once('/')?;
        let name = format!("{account}@{}", peer.trust_domain);
        Some(selector(&peer.namespace, SERVICE_ACCOUNT, &name))
    }

    /// Returns the address from which the client reaches a server.
    pub(crate) fn address_for(&self, server: IpAddr) -> Option<IpAddr> {
        let addresses = self.addresses.iter().copied();
        addresses.min_by_key(|it| it.is_ipv4() != server.is_ipv4())
    }
}

pub(crate) fn selector(namespace: &str, kind: &str, name: &str) -> TrafficSelector {
    TrafficSelector {
        namespace: namespace.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
    }
}

/// Says that a selector matches no workload.
pub(crate) fn not_running(selector: &TrafficSelector) -> String {
    let TrafficSelector {
        namespace,
        kind,
        name,
    } = selector;
    let kind = if kind.is_empty() { "workload" } else { kind };
    format!(
        "no {kind} `{name}` runs in the namespace `{namespace}`; `maille get workloads -n {namespace}` lists them"
    )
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
