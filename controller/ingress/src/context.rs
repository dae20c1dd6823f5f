//! The objects around an Ingress: Services, ConfigMaps and the other Ingresses.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::findings::Findings;
use super::manifest::{GATEWAY_API, MAILLE, hashed_name};
use super::matcher::PathMatcher;
use super::source::{Backend, Port, Source};
use super::syntax::service_of;

const NO_PORT: &str = "has no such port, so its requests get 500; name one of its ports";

/// The caller's knowledge of one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceLookup {
    /// The Service exists.
    Found {
        /// The name, which may be empty, and the number of each port.
        ports: Vec<(String, u16)>,
        /// Whether a user has written a `TrafficPolicy` for it.
        has_traffic_policy: bool,
    },
    /// The Service has the type `ExternalName`.
    ExternalName,
    /// The Service does not exist.
    Missing,
    /// The Service may exist, but the caller's files do not contain it.
    Unknown,
}

/// An object that routes a Gateway's requests, and that is not part of the translation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherRoute {
    /// The manifest of an HTTPRoute, or of an Ingress. The inputs are ignored.
    pub manifest: Value,
    /// Whether a policy restricts its requests or rewrites their paths.
    pub has_policies: bool,
}

impl OtherRoute {
    pub(super) fn is_ingress(&self) -> bool {
        self.manifest["kind"] == "Ingress"
    }

    /// Returns its namespace and its name.
    pub(super) fn name(&self) -> (&str, &str) {
        let field = |name: &str| self.manifest["metadata"][name].as_str().unwrap_or_default();
        (field("namespace"), field("name"))
    }

    /// Returns each rule of an HTTPRoute with each `path` of its matches. Null stands for the
    /// defaults of Gateway API.
    pub(super) fn paths(&self) -> impl Iterator<Item = (&Value, &Value)> {
        let rules = items_or_null(&self.manifest["spec"]["rules"]).iter();
        rules.flat_map(|rule| {
            let matches = items_or_null(&rule["matches"]).iter();
            matches.map(move |it| (rule, &it["path"]))
        })
    }
}

fn items_or_null(list: &Value) -> &[Value] {
    static NULL: [Value; 1] = [Value::Null];
    let items = list.as_array().filter(|it| !it.is_empty());
    items.map_or(&NULL[..], Vec::as_slice)
}

/// A reference to another namespace, which needs a ReferenceGrant there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    /// The kind and the namespace of the generated object that refers.
    pub from: (&'a str, &'a str),
    /// The kind, the namespace and the name of the core object that it refers to.
    pub to: (&'a str, &'a str, &'a str),
}

/// The cluster or the files that the Ingresses come from.
pub trait Environment {
    /// Looks up a Service.
    fn service(&self, namespace: &str, name: &str) -> ServiceLookup;

    /// Returns the data of a ConfigMap, or `None` if it is missing or unknown.
    fn config_map(&self, namespace: &str, name: &str) -> Option<BTreeMap<String, String>>;

    /// Validates a generated manifest.
    ///
    /// # Errors
    /// The manifest cannot take effect. Its Ingress is then refused with this message.
    fn validate(&self, object: &Value) -> Result<(), String>;

    /// Returns the other routes that have exactly this hostname, or none if it is empty. `gateway`
    /// is a namespace and a name.
    fn other_routes(&self, _gateway: (&str, &str), _hostname: &str) -> Vec<OtherRoute> {
        Vec::new()
    }

    /// Returns the `spec` of a Service, for its `externalName` and its target ports.
    fn service_spec(&self, _namespace: &str, _name: &str) -> Option<Value> {
        None
    }

    /// Returns whether a ReferenceGrant permits a reference, or `None` if that is unknown.
    fn is_granted(&self, _reference: Reference<'_>) -> Option<bool> {
        None
    }

    /// Returns whether the mesh's feature level still has `peakEwma` as the default balancer.
    fn defaults_to_peak_ewma(&self) -> bool {
        false
    }
}

/// The port of each generated `ExternalService`. No application dials it, so the namespace's
/// sidecars keep treating the server's real port as before.
pub(super) const EXTERNAL_PORT: u16 = 1;

/// The server for which a Service of the type `ExternalName` stands.
#[derive(Debug)]
pub(super) struct ExternalName {
    pub(super) host: String,
    /// `None` if the Service lacks the named port.
    pub(super) port: Option<u16>,
}

impl ExternalName {
    /// Returns the name of its `ExternalService`, which must be one label.
    pub(super) fn object_name(&self, backend: &Backend) -> String {
        let stem: String = backend.service.chars().take(32).collect();
        hashed_name(&stem, &json!([self.host, self.port]))
    }
}

/// Returns whether an entry of a Service's `ports` has a number or a name in one of some fields.
fn has_port(entry: &Value, port: &Port, fields: &[&str]) -> bool {
    fields.iter().any(|field| match port {
        Port::Number(number) => entry[field] == *number,
        Port::Name(name) => entry[field] == **name,
        Port::First => true,
    })
}

fn port_number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

pub(super) struct Context<'a> {
    pub(super) environment: &'a dyn Environment,
    /// The namespace and the name of the Gateway.
    pub(super) gateway: (&'a str, &'a str),
    pub(super) matcher: PathMatcher,
    /// The namespace and the name of each Ingress.
    names: BTreeSet<(&'a str, &'a str)>,
    /// The indexes of the Ingresses that have a rule for each host.
    by_host: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> Context<'a> {
    /// `sources` has all Ingresses, oldest first.
    pub(super) fn new(
        environment: &'a dyn Environment,
        gateway: (&'a str, &'a str),
        sources: &'a [Source],
    ) -> Self {
        let mut names = BTreeSet::new();
        let mut by_host = BTreeMap::<&str, Vec<usize>>::new();
        for (index, source) in sources.iter().enumerate() {
            names.insert((source.namespace.as_str(), source.name.as_str()));
            for host in source.rules.keys() {
                by_host.entry(host).or_default().push(index);
            }
        }
        Self {
            environment,
            gateway,
            matcher: PathMatcher::default(),
            names,
            by_host,
        }
    }

    /// Returns the indexes of the Ingresses that have a rule for a host, oldest first.
    pub(super) fn ingresses_of(&self, host: &str) -> &[usize] {
        self.by_host.get(host).map_or(&[], Vec::as_slice)
    }

    /// Returns the routes for exactly this hostname that are not part of the translation.
    pub(super) fn other_routes(&self, hostname: &str) -> Vec<OtherRoute> {
        let mut routes = self.environment.other_routes(self.gateway, hostname);
        routes.retain(|route| !(route.is_ingress() && self.names.contains(&route.name())));
        routes
    }

    /// Reports a reference to another namespace that is not known to be granted. Returns whether
    /// it may be made.
    pub(super) fn check_grant(
        &self,
        reference: Reference<'_>,
        subject: &str,
        findings: &mut Findings,
    ) -> bool {
        let ((from_kind, from), (kind, namespace, name)) = (reference.from, reference.to);
        if from == namespace {
            return true;
        }
        let group = if from_kind.ends_with("Policy") {
            MAILLE
        } else {
            GATEWAY_API
        };
        let advice = format!(
            "needs a ReferenceGrant in `{namespace}`, from {{group: {group}, kind: {from_kind}, \
             namespace: {from}}} to {{group: \"\", kind: {kind}, name: {name}}}"
        );
        let is_granted = self.environment.is_granted(reference);
        match is_granted {
            Some(true) => {}
            Some(false) => findings.refuse(subject, advice),
            None => findings.note(subject, advice),
        }
        is_granted != Some(false)
    }

    /// Returns the server of a backend whose Service has the type `ExternalName`.
    pub(super) fn external_name(&self, namespace: &str, backend: &Backend) -> Option<ExternalName> {
        let spec = self.environment.service_spec(namespace, &backend.service)?;
        let host = spec["externalName"].as_str();
        let host = host.filter(|_| spec["type"] == "ExternalName")?;
        let mut ports = spec["ports"].as_array().into_iter().flatten();
        let listed = ports.find(|it| has_port(it, &backend.port, &["port", "name"]));
        let listed =
            listed.and_then(|it| port_number(&it["targetPort"]).or(port_number(&it["port"])));
        Some(ExternalName {
            host: host.trim_end_matches('.').to_ascii_lowercase(),
            port: match backend.port {
                Port::Number(number) => listed.or(Some(number)),
                Port::Name(_) | Port::First => listed,
            },
        })
    }

    /// Returns the namespace and the name of the Service that a host stands for in the cluster.
    pub(super) fn service_behind<'h>(&self, host: &'h str) -> Option<(&'h str, &'h str)> {
        // `name.namespace` looks like a domain, so the Service must be known.
        let short = host
            .split_once('.')
            .map(|(name, namespace)| (namespace, name));
        let exists = |(namespace, name): &(&str, &str)| {
            matches!(
                self.environment.service(namespace, name),
                ServiceLookup::Found { .. }
            )
        };
        service_of(host).or(short.filter(exists))
    }

    /// Returns the `backendRef` of a path. It names the server of an `ExternalName` Service.
    pub(super) fn resolve_path(
        &self,
        namespace: &str,
        backend: &Backend,
        findings: &mut Findings,
    ) -> Option<Value> {
        let Some(external) = self.external_name(namespace, backend) else {
            return self.resolve(namespace, backend, findings);
        };
        let subject = format!("Service {namespace}/{}", backend.service);
        let Some(port) = external.port else {
            findings.differ(&subject, NO_PORT);
            return None;
        };
        let Some((theirs, name)) = self.service_behind(&external.host) else {
            if external
                .host
                .split('.')
                .any(|label| matches!(label, "svc" | "pod"))
            {
                findings.refuse(
                    &subject,
                    "names a pod; name its Service, as NAME.NAMESPACE.svc.cluster.local",
                );
                return None;
            }
            let name = external.object_name(backend);
            return Some(
                json!({"group": MAILLE, "kind": "ExternalService", "name": name, "port": EXTERNAL_PORT}),
            );
        };
        // The gateway's identity and address may reach more than the namespace's own pods do.
        let reference = Reference {
            from: ("HTTPRoute", namespace),
            to: ("Service", theirs, name),
        };
        self.check_grant(reference, &subject, findings)
            .then_some(())?;
        let target = Backend {
            service: name.to_owned(),
            port: Port::Number(port),
        };
        let mut resolved = self.resolve(theirs, &target, findings)?;
        if theirs != namespace {
            resolved["namespace"] = json!(theirs);
        }
        Some(resolved)
    }

    /// Returns a backend's name and port number as a `backendRef`, or `None` if the number is
    /// unknown.
    pub(super) fn resolve(
        &self,
        namespace: &str,
        backend: &Backend,
        findings: &mut Findings,
    ) -> Option<Value> {
        let subject = format!("Service {namespace}/{}", backend.service);
        let mut number = match backend.port {
            Port::Number(number) => Some(number),
            Port::Name(_) | Port::First => None,
        };
        match self.environment.service(namespace, &backend.service) {
            ServiceLookup::Found { ports, .. } => {
                let found = ports.iter().find(|(name, number)| match &backend.port {
                    Port::Number(wanted) => wanted == number,
                    Port::Name(wanted) => wanted == name,
                    Port::First => true,
                });
                // ingress-nginx takes the first port that has the number or the name anywhere.
                let spec = self
                    .environment
                    .service_spec(namespace, &backend.service)
                    .unwrap_or_default();
                let mut entries = spec["ports"].as_array().into_iter().flatten();
                let entry =
                    entries.find(|it| has_port(it, &backend.port, &["port", "targetPort", "name"]));
                let by_target = entry.and_then(|it| port_number(&it["port"]));
                number = by_target.or(found.map(|(_, number)| *number));
                if number.is_none() {
                    findings.differ(&subject, NO_PORT);
                }
            }
            ServiceLookup::ExternalName => findings.refuse(
                &subject,
                "the type ExternalName is supported only for the backend of a path",
            ),
            ServiceLookup::Missing => {
                findings.differ(&subject, "does not exist, so its requests get 500")
            }
            ServiceLookup::Unknown => findings.lacks_services |= number.is_none(),
        }
        Some(json!({"name": backend.service, "port": number?}))
    }
}
