//! Finds the connected proxies that cannot enforce an object, and describes the consequence.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1::Proxy;

use super::gaps::{GAP_RULES, GapRule};
use super::limited::LimitedClient;
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::references::conditions::Condition;
use controller_model::{AnyObject, Mesh, MeshMode, Name};

/// The number of proxies that a message names. The rest are only counted.
const MAX_NAMES: usize = 10;

/// The warning for a policy that is written while running proxies may lack a stream.
pub const OVERLOAD_WARNING: &str = "all controllers are near their memory limit and may reject proxies, so it is unknown whether those can enforce the policies; run `maille check`";

/// The connected proxies that cannot enforce every policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitedProxies(BTreeSet<(Name, LimitedClient)>);

/// The proxies of one kind that cannot enforce a field of an object.
#[derive(Debug)]
pub struct EnforcementGap<'a> {
    rule: &'static GapRule,
    client: LimitedClient,
    pub(crate) path: String,
    /// Sorted, and never empty.
    pub workloads: Vec<&'a Name>,
}

impl LimitedProxies {
    /// Selects the limited proxies among xDS streams.
    pub fn new(streams: &[Proxy]) -> Self {
        let connected = streams.iter().filter(|it| !it.controller.is_empty());
        let limited = connected.filter_map(|stream| {
            let (namespace, name) = stream.node.split_once('/')?;
            let client = LimitedClient::from_proxy(stream)?;
            Some((Name::new(namespace, name), client))
        });
        Self(limited.collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the proxies of some workloads.
    pub fn filter(&self, includes: impl Fn(&Name) -> bool) -> Self {
        let included = self.0.iter().filter(|(workload, _)| includes(workload));
        Self(included.cloned().collect())
    }

    /// Returns the gaps of an object. `mesh` must contain the objects that it refers to.
    pub fn gaps(&self, mesh: &Mesh, object: &AnyObject) -> Vec<EnforcementGap<'_>> {
        let candidates = LazyCell::new(|| self.candidates(mesh, object));
        let mut gaps = Vec::new();
        for rule in GAP_RULES {
            let Some(path) = (rule.detect)(object) else {
                continue;
            };
            let mut affected = BTreeMap::<LimitedClient, BTreeSet<&Name>>::new();
            for (workload, client) in candidates.iter().copied() {
                if let Some(client) = rule.reported_as(*client)
                    && (rule.affects)(mesh, object, workload)
                {
                    affected.entry(client).or_default().insert(workload);
                }
            }
            gaps.extend(
                affected
                    .into_iter()
                    .map(|(client, workloads)| EnforcementGap {
                        rule,
                        client,
                        path: path.clone(),
                        workloads: workloads.into_iter().collect(),
                    }),
            );
        }
        gaps
    }

    /// Returns the field path and the message of each gap of an object.
    pub fn warnings(&self, mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
        let gaps = self.gaps(mesh, object).into_iter();
        gaps.map(|gap| (gap.path.clone(), gap.message_for(object)))
            .collect()
    }

    /// Returns the condition `Enforced: False` if an object has gaps.
    pub(super) fn condition(&self, mesh: &Mesh, object: &AnyObject) -> Option<Condition> {
        let gaps = self.gaps(mesh, object);
        let reason = if gaps.iter().any(EnforcementGap::denies) {
            "ProxiesDenyTraffic"
        } else {
            "ProxiesIgnorePolicy"
        };
        let texts = gaps
            .iter()
            .map(|gap| format!("{}: {}", gap.path, gap.message_for(object)));
        let message = texts.collect::<Vec<_>>().join("; ");
        (!gaps.is_empty()).then(|| Condition::failed("Enforced", reason, message))
    }

    /// Returns at least the proxies that an object affects.
    fn candidates(&self, mesh: &Mesh, object: &AnyObject) -> Vec<&(Name, LimitedClient)> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut found = match possible_servers(mesh, object) {
            Some(servers) => Vec::from_iter(servers.iter().flat_map(|it| self.proxies_of(it))),
            None => Vec::from_iter(&self.0),
        };
        // The agent of an Envoy or a gRPC application is a native client, but carries no traffic.
        let has_agent = |workload: &Name| {
            let mode = mesh.instance(workload).map(|instance| instance.mesh());
            matches!(mode, Some(MeshMode::Envoy | MeshMode::Grpc))
        };
        found.retain(|(workload, client)| {
            *client != LimitedClient::OldProxy || !has_agent(workload)
        });
        found
    }

    fn proxies_of(&self, workload: &Name) -> impl Iterator<Item = &(Name, LimitedClient)> {
        let first = (workload.clone(), LimitedClient::OldProxy);
        let proxies = self.0.range(first..);
        proxies.take_while(move |(name, _)| name == workload)
    }
}

/// Returns at least the workloads that enforce a server policy, in the given or the stored version.
/// Returns `None` for a policy of a whole namespace, and for other objects.
pub fn possible_servers(mesh: &Mesh, object: &AnyObject) -> Option<BTreeSet<Name>> {
    let key = object.key();
    let policy = ServerPolicy::new(&key.name, object)?;
    if policy.target().is_none() && policy.selector().is_none() {
        return None;
    }
    let mut servers = mesh.workloads_under(&policy);
    if let Some(stored) = mesh.server_policy(&key) {
        servers.append(&mut mesh.workloads_under(&stored));
    }
    servers.extend(mesh.assigned_workloads(&key));
    Some(servers)
}

impl EnforcementGap<'_> {
    /// Returns whether the proxies deny traffic that the object allows.
    pub const fn denies(&self) -> bool {
        self.rule.denies
    }

    /// Returns each workload with the consequence for it, which tells its gaps apart.
    pub fn consequences(&self) -> impl Iterator<Item = (&Name, &'static str)> {
        let workloads = self.workloads.iter();
        workloads.map(|workload| (*workload, self.rule.consequence))
    }

    /// Describes the gap to a user who may view all of its proxies.
    pub fn message(&self) -> String {
        self.describe(|_| true)
    }

    /// Describes the gap to a user who may view the object. Proxies in other namespaces are only
    /// counted, unless the object is mesh-wide.
    pub fn message_for(&self, object: &AnyObject) -> String {
        let namespace = &object.metadata().namespace;
        let is_mesh_wide = object.kind().is_cluster_scoped() || namespace == SETTINGS_NAMESPACE;
        self.describe(|workload| is_mesh_wide || workload.namespace == *namespace)
    }

    fn describe(&self, is_visible: impl Fn(&Name) -> bool) -> String {
        let visible = self.workloads.iter().filter(|it| is_visible(it));
        let names: Vec<String> = visible.take(MAX_NAMES).map(ToString::to_string).collect();
        let proxies = match (names.join(", "), self.workloads.len() - names.len()) {
            (names, 0) => names,
            (names, more) if names.is_empty() => format!("{more} in other namespaces"),
            (names, more) => format!("{names} and {more} more"),
        };
        let (clients, remedy) = (self.client.name(), self.client.remedy());
        format!("{clients} ({proxies}) {}; {remedy}", self.rule.consequence)
    }
}

#[cfg(test)]
mod tests;
