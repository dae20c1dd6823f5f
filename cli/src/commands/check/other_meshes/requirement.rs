//! What another mesh's policy requires of a pod, and whether Maille's policies provide it. No IO.
//!
//! Only the kind of protection and its ports are compared, not the clients that it admits.

use cli_core::kubernetes::objects::{IntOrString, Namespace, ObjectExt, Pod};
use cli_core::kubernetes::pod;
use cli_core::util::json::ValueExt;
use serde::Deserialize;
use serde_json::Value;
use xds_api::maille::v1::{PortProtection, WorkloadProtection};
use xds_api::network_policy::selects;

use crate::commands::check::plaintext::is_skipped;
use crate::commands::install::GATEWAY_LABEL;

/// The annotation of a pod or a namespace that lists the policies which need no replacement.
pub(super) const ACKNOWLEDGED: &str = "maille.dev/acknowledged-policies";

/// A pod of the mesh.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeshedPod<'a> {
    pub(super) object: &'a Pod,
    pub(super) namespace: Option<&'a Namespace>,
}

impl<'a> MeshedPod<'a> {
    pub(super) fn namespace_name(self) -> &'a str {
        self.object.namespace()
    }

    pub(super) fn is_selected_by(self, selector: &Value) -> bool {
        selects(selector, &self.object.labels_json())
    }

    pub(super) fn is_gateway(self) -> bool {
        self.object.label(GATEWAY_LABEL).is_some()
    }

    /// Returns the pod's annotation, or else its namespace's.
    pub(super) fn inherited(self, key: &str) -> Option<&'a str> {
        self.annotations(key).next()
    }

    fn annotations(self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let of_namespace = self.namespace.and_then(|it| it.annotation(key));
        self.object.annotation(key).into_iter().chain(of_namespace)
    }

    /// Resolves the name of a port, or its number, which may be quoted.
    pub(super) fn port(self, port: &Value) -> Option<u32> {
        let resolved = pod::resolve_port(self.object, &IntOrString::deserialize(port).ok()?);
        resolved.or_else(|| port.text().parse().ok())
    }

    pub(super) fn acknowledges(self, policy: &str) -> bool {
        let lists = self.annotations(ACKNOWLEDGED);
        let mut names = lists.flat_map(|list| list.split(','));
        names.any(|name| name.trim() == policy)
    }
}

/// A kind of protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Clients without an identity are rejected.
    Identity,
    /// Only the listed clients or requests are allowed.
    AllowList,
    /// Clients outside the cluster are rejected.
    ClusterClients,
    /// Some clients or requests are denied, even if an allow list has them.
    Denial,
    Token,
    Authorizer,
    Egress,
    /// The proxy receives the port, whose translated policy admits anyone.
    Proxy,
    /// A new translation has a policy that is not applied in that form.
    Translation,
    /// A new translation no longer has an applied Allow policy.
    Source,
    /// The translated default admits more than the pod's own annotation.
    Fallback,
    /// A host in another letter case is rejected. No policy can do that.
    HostCase,
}

impl Need {
    /// Returns the usual way to provide it.
    fn remedy(self) -> &'static str {
        match self {
            Self::Identity | Self::ClusterClients => "strict mTLS",
            Self::AllowList => "an Allow policy",
            Self::Denial => "a Deny policy",
            Self::Token => "a JWTPolicy",
            Self::Authorizer => "an ExternalAuthPolicy",
            Self::Proxy => "a proxy on that port",
            Self::Translation => "the current output of `maille migrate linkerd`",
            Self::Source => {
                "a source in Linkerd for this translated policy; delete it, or remove its label \
                 to keep it"
            }
            Self::Fallback => "a fallback policy that is as strict as its annotation",
            Self::HostCase => {
                "Linkerd's rejection of a host in another letter case; acknowledge it if the \
                 application ignores the case"
            }
            Self::Egress => "the egress mode Deny",
        }
    }

    fn is_met_on(self, port: &PortProtection) -> bool {
        match self {
            Self::Identity => port.requires_identity,
            Self::AllowList => port.denies_by_default,
            Self::ClusterClients => port.requires_identity || port.denies_by_default,
            Self::Denial => port.has_deny_rules,
            Self::Token => port.verifies_tokens,
            Self::Authorizer => port.has_authorizer,
            Self::Egress | Self::Translation | Self::Source | Self::Fallback | Self::HostCase => {
                false
            }
            Self::Proxy => true,
        }
    }
}

/// The ports that need a protection.
#[derive(Debug, Clone)]
pub(super) enum RequiredPorts {
    Listed(Vec<u32>),
    /// All that the proxy receives, except these.
    AllExcept(Vec<u32>),
    /// At least one, because Maille's policy attaches to a Service and not to a whole pod.
    Any,
}

/// One protection that a policy gives a pod.
#[derive(Debug, Clone)]
pub(super) struct Requirement {
    /// The name under which the policy is reported and acknowledged.
    pub(super) policy: String,
    pub(super) need: Need,
    pub(super) ports: RequiredPorts,
}

impl Requirement {
    /// Creates the requirement of a resource, which is named `<kind>/<namespace>/<name>`.
    pub(super) fn of(kind: &str, resource: &Value, need: Need, ports: RequiredPorts) -> Self {
        let policy = format!("{kind}/{}", resource.qualified_name());
        Self {
            policy,
            need,
            ports,
        }
    }

    /// Returns the usual way to meet it.
    pub(super) fn remedy(&self) -> &'static str {
        match (self.need, &self.ports) {
            (Need::AllowList, RequiredPorts::AllExcept(_)) => "an Allow policy for all ports",
            (Need::Denial, RequiredPorts::AllExcept(_)) => "a Deny policy for all ports",
            (need, _) => need.remedy(),
        }
    }

    pub(super) fn is_met(&self, pod: MeshedPod<'_>, protection: &WorkloadProtection) -> bool {
        // A gateway's listeners have policies of their own, which the summary lacks.
        if pod.is_gateway() {
            return false;
        }
        if self.need == Need::Egress {
            return protection.denies_egress;
        }
        let is_proxied = |port: u32| !is_skipped(pod.object, port);
        let mut proxied = protection.ports.iter().filter(|it| is_proxied(it.port));
        let entry = |number: u32| protection.ports.iter().find(|it| it.port == number);
        match &self.ports {
            RequiredPorts::Listed(ports) => ports.iter().all(|&port| {
                let entry = entry(port).or(entry(0));
                is_proxied(port) && entry.is_some_and(|it| self.need.is_met_on(it))
            }),
            RequiredPorts::AllExcept(ports) => {
                proxied.all(|it| ports.contains(&it.port) || self.need.is_met_on(it))
            }
            RequiredPorts::Any => proxied.any(|it| self.need.is_met_on(it)),
        }
    }
}
