//! The resources that traffic commands select: `deploy/web`, `svc/api`, `ns/shop`.

use xds_api::maille::v1::TrafficSelector;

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
}

/// Each kind's names, as kubectl accepts them. The plural is accepted too.
const KINDS: [(&[&str], ResourceKind); 10] = [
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
];

impl ResourceKind {
    fn parse(word: &str) -> Option<Self> {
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
    /// Parses `[NAMESPACE/][KIND/]NAME`.
    pub fn parse_named(text: &str) -> Result<Self, String> {
        let parts: Vec<&str> = text.split('/').collect();
        let (namespace, word, name) = match parts[..] {
            _ if parts.contains(&"") => return Err("a name is missing".to_owned()),
            [name] => (None, None, name),
            [word, name] if ResourceKind::parse(word).is_some() => (None, Some(word), name),
            [namespace, name] => (Some(namespace), None, name),
            [namespace, word, name] => (Some(namespace), Some(word), name),
            _ => return Err("expected [NAMESPACE/][KIND/]NAME, such as `deploy/web`".to_owned()),
        };
        Ok(Self {
            namespace: namespace.map(str::to_owned),
            kind: word.map(parse_kind).transpose()?,
            name: Some(name.to_owned()),
            kind_word: word.filter(|_| namespace.is_none()).map(str::to_owned),
        })
    }

    /// Parses `KIND` or `KIND/NAME`.
    pub fn parse_kind_and_name(text: &str) -> Result<Self, String> {
        let (word, name) = match text.split_once('/') {
            Some((_, "")) => return Err("missing name after `/`".to_owned()),
            Some((word, name)) => (word, Some(name.to_owned())),
            None => (text, None),
        };
        Ok(Self {
            kind: Some(parse_kind(word)?),
            name,
            ..Self::default()
        })
    }

    /// Parses `KIND`, `KIND/NAME` or the name of a workload or an owner.
    pub fn parse_target(text: &str) -> Result<Self, String> {
        if text.contains('/') || ResourceKind::parse(text).is_some() {
            Self::parse_kind_and_name(text)
        } else {
            Self::parse_named(text)
        }
    }

    /// Returns this resource, with `kind` if the user gave none.
    #[must_use]
    pub(crate) fn or_kind(&self, kind: ResourceKind) -> Self {
        Self {
            kind: self.kind.or(Some(kind)),
            ..self.clone()
        }
    }

    /// Builds the selector. `namespace` is the command's, and is empty for all namespaces.
    pub fn selector(&self, namespace: &str) -> TrafficSelector {
        let name = self.name.clone().unwrap_or_default();
        let kind = match self.kind {
            Some(ResourceKind::Namespace) => {
                return TrafficSelector {
                    namespace: name,
                    ..TrafficSelector::default()
                };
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

fn parse_kind(word: &str) -> Result<ResourceKind, String> {
    ResourceKind::parse(word).ok_or_else(|| {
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
        check(parse("deplyo/api"), "unknown kind \"deplyo\"");
        check(Resource::parse_kind_and_name("api"), "unknown kind \"api\"");
    }
}
