//! A workload's rate limit policies in their native form, from which every dialect starts.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1::{self, rate_limit::Key};

use super::route::server_side::selection;
use controller_model::kinds::RateLimitPolicySpec;
use controller_model::kinds::policy_target::RoutedBackends;
use controller_model::kinds::rate_limit_policy::{KeyedLimit, RateLimitKey, RateLimitScope};
use controller_model::policies::policy_attachment::target_key;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{Health, Mesh, MeshMode, Name};

/// The rate limit policies of one workload.
#[derive(Debug)]
pub(super) struct WorkloadLimits {
    policies: Vec<v1::RateLimitPolicy>,
}

impl WorkloadLimits {
    /// Collects the policies that apply to a workload. Those of routes come first, so that their
    /// rejected requests do not use the tokens of a whole Service. Audit-mode policies come last.
    pub(super) fn new(mesh: &Mesh, workload: &Name) -> Self {
        let served = mesh.served_policies(workload);
        let mut policies: Vec<v1::RateLimitPolicy> = served
            .candidates
            .iter()
            .filter_map(|candidate| {
                let ServerPolicy {
                    name,
                    spec: ServerSpec::RateLimit(spec),
                } = *candidate
                else {
                    return None;
                };
                let ports = mesh.rate_limited_ports(name, spec, workload, &served.extended);
                let all_ports = mesh.limits_all_ports(name, spec, workload);
                (all_ports || !ports.is_empty()).then(|| v1::RateLimitPolicy {
                    all_ports,
                    ..policy(mesh, name, spec, ports)
                })
            })
            .collect();
        policies.sort_by_key(|policy| (policy.audit, policy.matches.is_empty()));
        Self { policies }
    }

    /// Returns every port that has a policy.
    pub(super) fn ports(&self) -> impl Iterator<Item = u16> + '_ {
        let ports = self.policies.iter().flat_map(|policy| &policy.ports);
        ports.filter_map(|port| u16::try_from(*port).ok())
    }

    /// Returns the policies of a port.
    pub(super) fn for_port(&self, port: u16) -> impl Iterator<Item = &v1::RateLimitPolicy> {
        let policies = self.policies.iter();
        policies.filter(move |policy| policy.all_ports || policy.ports.contains(&u32::from(port)))
    }

    /// Returns the policies for a native sidecar, whose config must list all of [`Self::ports`].
    pub(super) fn into_policies(self) -> Vec<v1::RateLimitPolicy> {
        self.policies
    }
}

/// Translates a policy for some ports of a workload.
fn policy(
    mesh: &Mesh,
    name: &Name,
    spec: &RateLimitPolicySpec,
    ports: BTreeSet<u16>,
) -> v1::RateLimitPolicy {
    // A Service has no rules, and thus no matches.
    let covers_overlaps = spec.routed_backends != Some(RoutedBackends::Exempt);
    let matches = spec.target_ref.iter().flat_map(|target| {
        let rule = target.section_name.as_deref();
        selection(mesh, &target_key(name, target), rule, covers_overlaps)
    });
    v1::RateLimitPolicy {
        ports: ports.into_iter().map(u32::from).collect(),
        matches: matches.collect(),
        replicas: (spec.scope == RateLimitScope::Mesh).then(|| replicas(mesh, name, spec)),
        ..limits_message(name, spec)
    }
}

/// Translates the parts of a policy that are the same wherever it is enforced.
pub(super) fn limits_message(name: &Name, spec: &RateLimitPolicySpec) -> v1::RateLimitPolicy {
    let total = spec.total.map(|total| v1::RateLimit {
        key: Key::None as i32,
        name: String::new(),
        requests: total.requests,
        period_seconds: total.unit.seconds(),
        burst: total.burst.unwrap_or(total.requests),
    });
    v1::RateLimitPolicy {
        name: name.to_string(),
        audit: spec.audit,
        // The total comes last, so that a client over its own limit adds no demand for it.
        limits: spec.per_key.iter().map(keyed_limit).chain(total).collect(),
        ..v1::RateLimitPolicy::default()
    }
}

fn keyed_limit(limit: &KeyedLimit) -> v1::RateLimit {
    let (key, name) = match limit.key {
        RateLimitKey::Identity => (Key::Identity, None),
        RateLimitKey::Address => (Key::Address, None),
        RateLimitKey::Claim => (Key::Claim, limit.claim.clone()),
        RateLimitKey::Header => (
            Key::Header,
            limit.header.as_deref().map(str::to_ascii_lowercase),
        ),
    };
    v1::RateLimit {
        key: key as i32,
        name: name.unwrap_or_default(),
        requests: limit.requests,
        period_seconds: limit.unit.seconds(),
        burst: limit.burst.unwrap_or(limit.requests),
    }
}

/// Counts the ready workloads that enforce a policy.
fn replicas(mesh: &Mesh, name: &Name, spec: &RateLimitPolicySpec) -> v1::RateLimitReplicas {
    let services = mesh.rate_limited_services(name, spec).into_iter();
    let mut ready: BTreeMap<Name, MeshMode> = services
        .flat_map(|(service, port)| mesh.endpoints(&service, port))
        .filter(|endpoint| endpoint.health == Health::Healthy)
        .map(|endpoint| (endpoint.name, endpoint.mesh))
        .collect();
    for workload in mesh.rate_limited_by_label(name, spec) {
        if let Some(instance) = mesh.instance(&workload).filter(|it| it.is_healthy()) {
            ready.insert(workload, instance.mesh());
        }
    }
    let count = |mode: MeshMode| {
        let count = ready.values().filter(|found| **found == mode).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    };
    v1::RateLimitReplicas {
        native: count(MeshMode::Native),
        envoy: count(MeshMode::Envoy),
    }
}
