//! The client support matrix: which features each kind of client supports. Translators consult it
//! to decide what to ignore or reject, and a test translates an example of each row for every kind
//! of client (the xDS crate's `translate/tests`). Warnings, conditions and
//! `docs/reference/client-support.md` are generated from it.
//!
//! A security policy that a client cannot enforce fails closed, and `gaps` names the affected
//! proxies. Everything else, including rate limits, is applied as far as the client can, with a
//! warning on the object. There is one exception: proxyless gRPC apps still accept a revoked
//! certificate. Denying its whole identity would block more than the operator intended, so they get
//! a warning and the choice.

mod dialect;
mod feature;
mod detect;
mod faults;
mod foreign_identities;
mod peering;
mod gateways;
mod auth;
mod gateway_settings;
mod jwt;
mod rate_limits;
mod table;
mod limited;
mod gaps;
mod enforcement;
mod trace_collector;
mod egress;
mod shadowed;
mod unenforced;
mod untargeted;
pub mod servers;
mod bypass;
mod dependents;
mod weakened;

use std::fmt;

pub use auth::routes::routed_authorizer;
pub use auth::unusable as unusable_authentication;
pub use bypass::{Bypass, BypassFinder};
pub use dependents::Dependents;
pub use dialect::Dialect;
pub use enforcement::{LimitedProxies, OVERLOAD_WARNING, possible_servers};
pub use gaps::{can_have_gaps, may_have_gaps};
pub use limited::{LimitedClient, is_recent_envoy};
pub use peering::closed_exports::newly_closed_exports;
pub use peering::federated_bundles::{bundle_warning, unaccepted_bundle};
pub use peering::{export_warning, new_exports, resumed_roots};
pub use table::{Feature, TABLE};
pub use unenforced::{opaque_ports, runs_without_proxy};
pub use weakened::{omitted_protections, rejected_omissions, weakened_settings};

use controller_model::policies::server_policy::ServerPolicy;
use controller_model::references::conditions::Condition;
use controller_model::{AnyObject, Kind, Mesh, Name};

/// How far a kind of client supports a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SupportLevel {
    /// Supported as written.
    Full,
    /// Supported with the described difference.
    Partial(&'static str),
    /// Not sent to the client. The text says what happens instead.
    Ignored(&'static str),
    /// Unsupported and unsafe to ignore, so the affected traffic is rejected.
    Rejected(&'static str),
}

impl SupportLevel {
    /// Returns whether the feature is sent to the client.
    pub const fn is_sent(self) -> bool {
        matches!(self, Self::Full | Self::Partial(_))
    }
}

impl fmt::Display for SupportLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("supported"),
            Self::Partial(how) => f.write_str(how),
            Self::Ignored(instead) => write!(f, "ignored: {instead}"),
            Self::Rejected(how) => write!(f, "rejected: {how}"),
        }
    }
}

/// The kinds of clients that are registered in a mesh.
#[derive(Debug)]
pub struct Audience<'a> {
    mesh: &'a Mesh,
    /// `None` if the connected proxies were not queried.
    proxies: Option<&'a LimitedProxies>,
    shadows: shadowed::ShadowFinder<'a>,
    bypasses: BypassFinder<'a>,
}

impl<'a> Audience<'a> {
    pub const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            proxies: None,
            shadows: shadowed::ShadowFinder::new(mesh),
            bypasses: BypassFinder::new(mesh),
        }
    }

    /// Also reports the connected proxies that cannot enforce an object.
    pub fn with_proxies(mut self, proxies: &'a LimitedProxies) -> Self {
        self.proxies = Some(proxies);
        self
    }

    /// Returns whether an object affects any client of a dialect.
    fn affects(&self, dialect: Dialect, object: &AnyObject) -> bool {
        let instances = self.mesh.instances();
        if object.kind() == Kind::Workload {
            let metadata = object.metadata();
            let instance = instances.get(&Name::new(&*metadata.namespace, &*metadata.name));
            return instance.is_some_and(|entry| entry.instance.mesh() == dialect.mode());
        }
        let uses = |workload: &Name| {
            instances
                .get(workload)
                .is_some_and(|it| it.instance.mesh() == dialect.mode())
        };
        let name = gateways::name_of(object);
        let Some(policy) = ServerPolicy::new(&name, object) else {
            return self.mesh.has_mode(dialect.mode(), None);
        };
        let is_such_a_server =
            |workload: &Name| uses(workload) && gaps::is_server(self.mesh, object, workload);
        self.mesh.has_mode(dialect.mode(), Some(&name.namespace))
            && self
                .mesh
                .workloads_under(&policy)
                .iter()
                .any(is_such_a_server)
    }

    /// Returns the path and message of each setting that some of the clients do not fully support.
    pub fn differences(&self, object: &AnyObject) -> Vec<(String, String)> {
        let mut found = Vec::new();
        if gateways::is_only_for_gateways(self.mesh, object) {
            return found;
        }
        for row in &TABLE {
            let Some(path) = (row.detect)(object) else {
                continue;
            };
            for dialect in Dialect::ALL {
                let support = row.support(dialect);
                if support != SupportLevel::Full && self.affects(dialect, object) {
                    let clients = dialect.clients();
                    let text = format!("{}: {support} (this mesh has {clients})", row.label);
                    found.push((path.clone(), text));
                }
            }
        }
        found
    }

    /// Returns the path and message of each reason why an object cannot work as written on any
    /// client. Those that depend on the workloads are included if `knows_workloads`.
    pub fn faults(&self, object: &AnyObject, knows_workloads: bool) -> Vec<(String, String)> {
        let mesh = self.mesh;
        let mut found = foreign_identities::find(mesh, object);
        if knows_workloads {
            found.extend(untargeted::empty_target(mesh, object));
            found.extend(untargeted::missed_ports(mesh, object));
            found.extend(unenforced::selected_gateway(mesh, object));
            found.extend(unenforced::selected_opaque_port(mesh, object));
            found.extend(auth::selected_authorizer(mesh, object));
            found.extend(unenforced::unmeshed_servers(mesh, object));
            found.extend(unenforced::service_port(mesh, object));
            found.extend(egress::meshed_network(mesh, object));
        }
        found.extend(unenforced::encrypted_requests(mesh, object));
        found.extend(peering::missing_imports(mesh, object));
        found.extend(peering::closed_exports::closed_export(
            mesh,
            object,
            knows_workloads,
        ));
        found.extend(peering::failover_gaps(mesh, object));
        found.extend(jwt::shared_verification(mesh, object));
        found.extend(auth::sign_in_loop(mesh, object));
        found.extend(egress::duplicate_host(mesh, object));
        found.extend(egress::unusable_gateway(mesh, object));
        // On Kubernetes, another controller may serve the Gateway.
        if !mesh.is_k8s_namespace(&object.metadata().namespace) {
            found.extend(gateways::unserved(mesh, object));
        }
        found.extend(self.shadows.find(object));
        found.extend(gateway_settings::ineffective_http_policy(mesh, object));
        found.extend(gateway_settings::unverified_certificate(mesh, object));
        found.extend(gateway_settings::unused_validation(mesh, object));
        found.extend(trace_collector::unusable(mesh, object));
        found.extend(faults::headless_target(mesh, object));
        found
    }

    /// Like [`Self::faults`], for those that the creation of another object would end.
    pub fn missing_inputs(
        &self,
        object: &AnyObject,
        knows_workloads: bool,
    ) -> Vec<(String, String)> {
        let claims = unenforced::unverified_claims(self.mesh, object, knows_workloads);
        claims
            .into_iter()
            .chain(auth::unusable(self.mesh, object))
            .collect()
    }

    /// Returns the path and a message if an object may be meant for another Gateway API controller
    /// on Kubernetes.
    pub fn foreign_parent(&self, object: &AnyObject) -> Option<(String, String)> {
        let is_shared = self.mesh.is_k8s_namespace(&object.metadata().namespace);
        gateways::unserved(self.mesh, object).filter(|_| is_shared)
    }

    /// Returns the condition `Effective: False` if an object cannot work as written.
    pub fn effective(&self, object: &AnyObject, knows_workloads: bool) -> Option<Condition> {
        let mut faults = self.faults(object, knows_workloads);
        faults.extend(self.missing_inputs(object, knows_workloads));
        let message = join_messages(&faults);
        (!faults.is_empty()).then(|| Condition::failed("Effective", "CannotWork", message))
    }

    /// Returns the condition `Protected: False` if traffic gets past a policy, for the policy and
    /// for the object that leads it there.
    pub fn protected(&self, object: &AnyObject) -> Option<Condition> {
        let key = object.key();
        let found = self
            .bypasses
            .involving(&key)
            .into_iter()
            .filter(Bypass::is_certain);
        let message = join_messages(&found.map(|it| it.warning_for(&key)).collect::<Vec<_>>());
        (!message.is_empty()).then(|| Condition::failed("Protected", "PolicyBypassed", message))
    }

    /// Returns the path and message of each reason why an object does not work as written.
    pub fn warnings(&self, object: &AnyObject) -> Vec<(String, String)> {
        let mut found = self.faults(object, true);
        found.extend(self.missing_inputs(object, true));
        found.extend(self.foreign_parent(object));
        found.extend(self.differences(object));
        found.extend(
            self.proxies
                .iter()
                .flat_map(|it| it.warnings(self.mesh, object)),
        );
        found
    }

    /// Returns the condition `PartiallySupported` if some of the clients do not fully support the
    /// object, `Enforced` if connected proxies cannot enforce it, and [`Self::protected`].
    pub fn conditions(&self, object: &AnyObject) -> Vec<Condition> {
        let message = join_messages(&self.differences(object));
        let kinds = ["PartiallyKept", "PartiallySupported"].into_iter();
        // The first is the released name of the second.
        let partial = kinds.filter(|_| !message.is_empty()).map(|kind| Condition {
            kind,
            is_true: true,
            reason: "ClientsDiffer",
            message: message.clone(),
        });
        let enforced = self.proxies.and_then(|it| it.condition(self.mesh, object));
        partial
            .chain(enforced)
            .chain(self.protected(object))
            .chain(self.mesh.handover_condition(&object.key()))
            .collect()
    }
}

/// Returns the label and the support level of each feature of an object that a dialect does not
/// fully support.
pub fn limitations(
    dialect: Dialect,
    object: &AnyObject,
) -> impl Iterator<Item = (&'static str, SupportLevel)> {
    let rows = TABLE.iter().filter(|row| (row.detect)(object).is_some());
    let levels = rows.map(move |row| (row.label, row.support(dialect)));
    levels.filter(|(_, support)| *support != SupportLevel::Full)
}

/// Joins messages, each with its field path.
pub fn join_messages(messages: &[(String, String)]) -> String {
    let texts = messages
        .iter()
        .map(|(path, text)| format!("{path}: {text}"));
    texts.collect::<Vec<_>>().join("; ")
}

/// Returns `Audience::warnings` for one object.
pub fn warnings(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    Audience::new(mesh).warnings(object)
}

#[cfg(test)]
mod tests;
