//! The resources that traffic commands select: `deploy/web`, `svc/api`, `ns/shop`, and every other
//! name that a command prints or that DNS resolves.

use std::net::{IpAddr, SocketAddr};

use xds_api::gateway::service_account;
use xds_api::maille::v1::TrafficSelector;
use xds_api::peering::IMPORT_SUFFIX;
use xds_api::spiffe::SpiffeId;

/// A kind of resource by which traffic can be selected and grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceKind {
    Namespace,
    Service,
    /// A pod, or a workload on a host.
    Pod,
    /// The same as `Pod`, except that `maille stat` shows its outbound traffic by default.
    Workload,
    /// The controller of pods, with its Kubernetes kind.
    Owner(&'static str),
    /// An identity, named `<account>[@<trust domain>]`.
    ServiceAccount,
    /// The proxies of a Gateway.
    Gateway,
    /// An IP address, in or outside the mesh.
    Address,
    /// A server outside the mesh, by its DNS name.
    Host,
}

/// Each kind's names, as kubectl accepts them. The plural is accepted too.
const KINDS: [(&[&str], ResourceKind); 12] = [
    (&["namespace", "ns"], ResourceKind::Namespace),
    (&["service", "svc"], ResourceKind::Service),
    (&["pod", "po"], ResourceKind::Pod),
    (&["workload"], ResourceKind::Workload),
    (&["deployment", "deploy"], ResourceKind::Owner("Deployment")),
    (&["statefulset", "sts"], ResourceKind::Owner("StatefulSet")),
    (&["daemonset", "ds"], ResourceKind::Owner("DaemonSet")),
    (&["job"], ResourceKind::Owner("Job")),
    (&["replicaset", "rs"], ResourceKind::Owner("ReplicaSet")),
    (&["rollout"], ResourceKind::Owner("Rollout")),
    (&["serviceaccount", "sa"], ResourceKind::ServiceAccount),
    (&["gateway", "gtw"], ResourceKind::Gateway),
];

impl ResourceKind {
    /// Parses a kind's singular, plural or short name.
    pub fn parse(word: &str) -> Option<Self> {
        let word = word.to_ascii_lowercase();
        let is_name = |name: &&str| *name == word || word.strip_suffix('s') == Some(name);
        let found = KINDS.iter().find(|(names, _)| names.iter().any(is_name));
        found.map(|(_, kind)| *kind)
    }

    /// Returns the kind's name in messages and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Namespace => "Namespace",
            Self::Service => "Service",
            Self::Pod => "Pod",
            Self::Workload => "Workload",
            Self::Owner(kind) => kind,
            Self::ServiceAccount => "ServiceAccount",
            Self::Gateway => "Gateway",
            Self::Address => "Address",
            Self::Host => "Host",
        }
    }
}

/// A resource as the user typed it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resource {
    /// `None` means the command's namespace.
    pub namespace: Option<String>,
    /// `None` means a workload or an owner of any kind.
    pub kind: Option<ResourceKind>,
    /// `None` means all resources of the kind.
    pub name: Option<String>,
    /// For `KIND/NAME`, the kind as typed, which could also be a namespace's name.
    pub kind_word: Option<String>,
}

impl Resource {
    /// Creates a named resource. Without a namespace, it is in the command's.
    pub fn new(namespace: Option<&str>, kind: Option<ResourceKind>, name: &str) -> Self {
        Self {
            namespace: namespace.map(str::to_owned),
            kind,
            name: Some(name.to_owned()),
            kind_word: None,
        }
    }

    /// Parses `[NAMESPACE/][KIND/]NAME`, a SPIFFE ID, an IP address or a DNS name. A port after the
    /// name is skipped.
    pub fn parse_named(text: &str) -> Result<Self, String> {
        if text.starts_with("spiffe:") {
            return Self::parse_identity(text).ok_or_else(|| {
                "expected a workload's identity: spiffe://DOMAIN/ns/NAMESPACE/sa/ACCOUNT".to_owned()
            });
        }
        if let Some(address) = parse_address(text) {
            return Ok(Self::of_address(address));
        }
        let text = match text.rsplit_once(':') {
            Some((name, port)) if port.parse::<u16>().is_ok() => name,
            _ => text,
        };
        let parts: Vec<&str> = text.split('/').collect();
        let (namespace, word, name) = match parts[..] {
            _ if parts.contains(&"") => return Err("a name is missing".to_owned()),
            [name] => return Ok(Self::parse_dns(name).unwrap_or(Self::new(None, None, name))),
            [word, name] if parse_kind(word).is_ok() => (None, Some(word), name),
            [namespace, name] => (Some(namespace), None, name),
            [namespace, word, name] => (Some(namespace), Some(word), name),
            _ => return Err("expected [NAMESPACE/][KIND/]NAME, such as `deploy/web`".to_owned()),
        };
        Ok(Self {
            kind_word: word.filter(|_| namespace.is_none()).map(str::to_owned),
            ..Self::new(namespace, word.map(parse_kind).transpose()?, name)
        })
    }

    /// Parses `KIND`, or a name as [`Self::parse_named`] does.
    pub fn parse_target(text: &str) -> Result<Self, String> {
        match ResourceKind::parse(text) {
            Some(kind) => Ok(Self {
                kind: Some(kind),
                ..Self::default()
            }),
            None => Self::parse_named(text),
        }
    }

    fn parse_identity(text: &str) -> Option<Self> {
        let id: SpiffeId = text.parse().ok()?;
        let name = format!("{}@{}", id.service_account()?, id.trust_domain());
        let kind = Some(ResourceKind::ServiceAccount);
        Some(Self::new(Some(id.namespace()?), kind, &name))
    }

    fn of_address(address: IpAddr) -> Self {
        Self::new(None, Some(ResourceKind::Address), &address.to_string())
    }

    /// Parses a DNS name whose suffix shows what it names.
    fn parse_dns(host: &str) -> Option<Self> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let named = |namespace, kind, name| Some(Self::new(Some(namespace), Some(kind), name));
        match Vec::from_iter(host.split('.'))[..] {
            [name, namespace, "svc", "clusterset", "local"] => {
                let name = format!("{name}{IMPORT_SUFFIX}");
                Some(Self::new(
                    Some(namespace),
                    Some(ResourceKind::Service),
                    &name,
                ))
            }
            [name, namespace, "mesh"] | [name, namespace, "svc", ..] => {
                named(namespace, ResourceKind::Service, name)
            }
            [label, _, "pod", ..] => dashed_address(label).map(Self::of_address),
            [name, "instance", _, namespace, "mesh"] | [name, _, namespace, "svc", ..] => {
                let address = dashed_address(name).map(Self::of_address);
                address.or_else(|| named(namespace, ResourceKind::Pod, name))
            }
            _ => None,
        }
    }

    /// Builds the selector. `namespace` is the command's, and is empty for all namespaces.
    pub fn selector(&self, namespace: &str) -> TrafficSelector {
        let mut name = self.name.clone().unwrap_or_default();
        let kind = match self.kind {
            Some(ResourceKind::Namespace) => {
                return TrafficSelector {
                    namespace: name,
                    ..TrafficSelector::default()
                };
            }
            Some(kind @ (ResourceKind::Address | ResourceKind::Host)) => {
                return TrafficSelector {
                    namespace: String::new(),
                    kind: kind.name().to_owned(),
                    name,
                };
            }
            Some(ResourceKind::Gateway) => {
                name = self
                    .name
                    .as_deref()
                    .map(service_account)
                    .unwrap_or_default();
                ResourceKind::ServiceAccount.name()
            }
            Some(ResourceKind::Pod) => ResourceKind::Workload.name(),
            Some(kind) => kind.name(),
            None => "",
        };
        TrafficSelector {
            namespace: self.namespace.as_deref().unwrap_or(namespace).to_owned(),
            kind: kind.to_owned(),
            name,
        }
    }
}

/// Parses an IP address, with or without a port.
pub fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse().ok().map(|it: SocketAddr| it.ip());
    text.parse().ok().or_else(with_port)
}

/// Parses an address that Kubernetes has written as a DNS label, such as `10-0-0-1`.
fn dashed_address(label: &str) -> Option<IpAddr> {
    let mut spellings = [".", ":"].into_iter();
    spellings.find_map(|separator| label.replace('-', separator).parse().ok())
}

/// Parses a kind, which may have its API group, as in the output of `-o name`.
fn parse_kind(word: &str) -> Result<ResourceKind, String> {
    let (kind, _group) = word.split_once('.').unwrap_or((word, ""));
    ResourceKind::parse(kind).ok_or_else(|| {
        let names = KINDS.map(|(names, _)| names[0]).join(", ");
        format!("unknown kind {word:?}; use one of {names}, optionally followed by `/NAME`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(parsed: Result<Resource, String>, expected: &str) {
        let actual = parsed.map(|resource| resource.selector("here"));
        let actual = actual.map_or_else(
            |error| error,
            |it| format!("{}|{}|{}", it.namespace, it.kind, it.name),
        );
        assert!(actual.starts_with(expected), "{actual}");
    }

    #[test]
    fn a_peer_may_have_a_namespace_and_a_kind() {
        let parse = Resource::parse_named;
        check(parse("web"), "here||web");
        check(parse("job"), "here||job");
        check(parse("shop/web"), "shop||web");
        check(parse("Deployments/web"), "here|Deployment|web");
        check(parse("shop/po/web-1"), "shop|Workload|web-1");
        check(parse("ns/shop"), "shop||");
        check(parse("shop/cron/web"), "unknown kind \"cron\"");
        check(parse("deploy/"), "a name is missing");
        check(parse("a/b/c/d"), "expected [NAMESPACE/]");
    }

    #[test]
    fn a_target_may_be_a_whole_kind() {
        let parse = Resource::parse_target;
        check(parse("sts"), "here|StatefulSet|");
        check(parse("svc/api"), "here|Service|api");
        check(parse("api"), "here||api");
        check(parse("shop/svc/api"), "shop|Service|api");
        check(parse("shop/deplyo/api"), "unknown kind \"deplyo\"");
    }

    #[test]
    #[rustfmt::skip]
    fn printed_names_and_dns_names_are_understood() {
        for (text, expected) in [
            ("shop/api:80", "shop||api"),
            ("shop/sa/web@east.mesh", "shop|ServiceAccount|web@east.mesh"),
            ("spiffe://east.mesh/ns/shop/sa/web", "shop|ServiceAccount|web@east.mesh"),
            ("deployment.apps/web", "here|Deployment|web"),
            ("gateway/edge", "here|ServiceAccount|edge-maille"),
            ("10.0.0.1:8080", "|Address|10.0.0.1"),
            ("fd00::80", "|Address|fd00::80"),
            ("api.shop.mesh.", "shop|Service|api"),
            ("api.shop.svc.cluster.local:80", "shop|Service|api"),
            ("api.shop.svc.clusterset.local", "shop|Service|api.clusterset"),
            ("db-0.db.shop.svc.cluster.local", "shop|Workload|db-0"),
            ("api-1.instance.api.shop.mesh", "shop|Workload|api-1"),
            ("10-0-0-1.shop.pod.cluster.local", "|Address|10.0.0.1"),
        ] {
            check(Resource::parse_named(text), expected);
        }
    }
}
