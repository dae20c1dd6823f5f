//! Finds the rules of a gateway that can take requests which another, protected rule matches.

mod budget;
mod rewrites;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use xds_api::match_scope::{Containment, PathScope, narrower_hostname};

use budget::{REPORT_STEPS, RULE_STEPS, SearchBudget};
use controller_model::gateway::{
    ResolvedGateway, ResolvedListener, Restriction, by_precedence, hostnames_intersect, resolve,
};
use controller_model::kinds::fields::metadata::selects;
use controller_model::kinds::route::precedence::Precedence;
use controller_model::policies::hops::ServicePortName;
use controller_model::policies::rule_match::RuleMatch;
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// The overlaps at a Gateway.
#[derive(Debug, Default)]
pub(crate) struct GatewayOverlaps {
    pub(crate) found: Vec<RuleOverlap>,
    /// The protected routes that may have more, because their search reached its limit.
    pub(crate) unfinished: BTreeSet<ObjectKey>,
}

/// A rule that can take requests of a protected rule, and is no exception from it.
#[derive(Clone, Debug)]
pub(crate) struct RuleOverlap {
    /// The protected route, and the index of its rule.
    pub(crate) protected: (ObjectKey, usize),
    /// The route and the rule that take the requests.
    pub(crate) taker: (ObjectKey, usize),
    /// The restrictions that only the protected rule has. Never empty.
    pub(crate) lacking: Vec<Restriction>,
    pub(crate) taken: TakenRequests,
    pub(crate) sharing: SharedBackend,
    /// The taker's backend that is nearest to those of the protected rule.
    pub(crate) backend: ServicePortName,
}

/// The requests of a protected rule that another rule takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TakenRequests {
    /// None, but it rewrites other paths to those of the protected rule.
    Rewritten,
    /// Other spellings of the path or the method.
    Paths,
    /// Also other spellings of a header or of the query.
    Conditions,
    /// Some that match as they are written, or its calls under another content type.
    Part,
    /// All of one match, for one hostname.
    All,
}

/// The relation between the backends of two rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SharedBackend {
    Unrelated,
    /// Two Service ports lead to the same port of some workloads.
    Workloads,
    /// Both rules name one Service port, which the protected rule is not permitted to use.
    Refused,
    /// Both rules name one Service port.
    Service,
}

/// A route that is attached to a served listener.
struct AttachedRoute<'a> {
    key: &'a ObjectKey,
    /// Its place in the order that breaks ties.
    age: usize,
    listeners: Vec<&'a ResolvedListener>,
    /// An empty one stands for a route without hostnames.
    hostnames: Vec<&'a str>,
    restrictions: Vec<Vec<Restriction>>,
    /// The number of each rule's backends.
    backend_counts: Vec<usize>,
    /// Lazy, because regular expressions are compiled.
    matches: OnceCell<Vec<(usize, Precedence, RuleMatch)>>,
}

impl AttachedRoute<'_> {
    fn matches(&self, mesh: &Mesh) -> &[(usize, Precedence, RuleMatch)] {
        self.matches.get_or_init(|| mesh.rule_matches(self.key))
    }
}

/// Returns the overlaps at a Gateway in which a backend is shared, or a whole match is taken.
pub(crate) fn rule_overlaps(mesh: &Mesh, gateway: &Name) -> GatewayOverlaps {
    let mut overlaps = GatewayOverlaps::default();
    let Some(gateway) = resolve(mesh, gateway) else {
        return overlaps;
    };
    let routes = attached_routes(mesh, &gateway);
    // By exact hostname, so that thousands of hosts are not compared with each other.
    let mut by_host = BTreeMap::<Option<&str>, Vec<usize>>::new();
    for (index, route) in routes.iter().enumerate() {
        for &hostname in &route.hostnames {
            by_host.entry(exact(hostname)).or_default().push(index);
        }
    }
    let is_protected = |it: &&AttachedRoute<'_>| it.restrictions.iter().any(|it| !it.is_empty());
    let count = routes.iter().filter(is_protected).count();
    for protected in routes.iter().filter(is_protected) {
        let hosts: Vec<Option<&str>> = protected.hostnames.iter().copied().map(exact).collect();
        let takers: Vec<&AttachedRoute<'_>> = if hosts.contains(&None) {
            routes.iter().collect()
        } else {
            let listed = hosts
                .into_iter()
                .chain([None])
                .filter_map(|it| by_host.get(&it));
            let indexes: BTreeSet<usize> = listed.flatten().copied().collect();
            indexes.into_iter().map(|it| &routes[it]).collect()
        };
        let budget = SearchBudget::share(count);
        for &taker in &takers {
            if !budget.spend(protected.hostnames.len() * taker.hostnames.len()) {
                break;
            }
            let found = route_overlaps(mesh, protected, taker, &takers, &budget);
            overlaps.found.extend(found);
        }
        if budget.is_exhausted() {
            overlaps.unfinished.insert(protected.key.clone());
        }
    }
    overlaps
}

fn exact(hostname: &str) -> Option<&str> {
    (!hostname.is_empty() && !hostname.starts_with('*')).then_some(hostname)
}

fn attached_routes<'a>(mesh: &'a Mesh, gateway: &'a ResolvedGateway) -> Vec<AttachedRoute<'a>> {
    let keys = gateway.parents().flat_map(|it| mesh.routes_of_parent(it));
    let keys = by_precedence(mesh, keys.collect()).into_iter().enumerate();
    let routes = keys.map(|(age, key)| {
        let mut listeners = gateway.listeners_for(mesh, key);
        listeners.retain(|it| it.is_served);
        let listed = mesh.hostnames_of(key);
        let any = listed.is_empty().then_some("");
        let rules = mesh.rules_of(key).into_iter();
        AttachedRoute {
            key,
            age,
            listeners,
            hostnames: listed.iter().map(String::as_str).chain(any).collect(),
            restrictions: mesh.rule_restrictions(key),
            backend_counts: rules.map(|it| it.backend_refs.len()).collect(),
            matches: OnceCell::new(),
        }
    });
    routes.filter(|it| !it.listeners.is_empty()).collect()
}

/// The hostnames of a protected route and of a taker, and that of a listener of both.
type SharedHost<'a> = [&'a str; 3];

fn shared_hosts<'a>(
    protected: &AttachedRoute<'a>,
    taker: &AttachedRoute<'a>,
) -> BTreeSet<SharedHost<'a>> {
    let mut found = BTreeSet::new();
    for &own in &protected.hostnames {
        for &theirs in taker
            .hostnames
            .iter()
            .filter(|it| hostnames_intersect(own, it))
        {
            let listeners = protected.listeners.iter().copied().filter(|listener| {
                taker.listeners.iter().any(|it| it.id == listener.id)
                    && hostnames_intersect(narrower_hostname(own, theirs), &listener.hostname)
            });
            found.extend(listeners.map(|it| [own, theirs, it.hostname.as_str()]));
        }
    }
    found
}

fn route_overlaps<'a>(
    mesh: &Mesh,
    protected: &AttachedRoute<'a>,
    taker: &AttachedRoute<'a>,
    all: &[&AttachedRoute<'a>],
    budget: &SearchBudget,
) -> Vec<RuleOverlap> {
    let (hosts, mut found) = (shared_hosts(protected, taker), Vec::new());
    if hosts.is_empty() {
        return found;
    }
    for (rule, required) in protected.restrictions.iter().enumerate() {
        for (other, present) in taker.restrictions.iter().enumerate() {
            let lacking = required.iter().filter(|it| !present.contains(it));
            let lacking: Vec<Restriction> = lacking.cloned().collect();
            if lacking.is_empty() {
                continue;
            }
            let backends = protected.backend_counts[rule] * taker.backend_counts[other];
            if !budget.spend(RULE_STEPS + backends) {
                return found;
            }
            let (own, theirs) = ((protected.key.clone(), rule), (taker.key.clone(), other));
            let Some((sharing, backend)) = nearest_backend(mesh, &own, &theirs) else {
                continue;
            };
            let taken = most_taken(mesh, (protected, rule), (taker, other), &hosts, budget);
            let is_relevant = |it: &TakenRequests| {
                sharing != SharedBackend::Unrelated || *it == TakenRequests::All
            };
            let is_rewritten = sharing != SharedBackend::Unrelated
                && rewrites::leads_to(mesh, (taker, other), (protected, rule), all, budget);
            let rewritten = is_rewritten.then_some(TakenRequests::Rewritten);
            for taken in taken.filter(is_relevant).into_iter().chain(rewritten) {
                budget.spend(REPORT_STEPS);
                found.push(RuleOverlap {
                    protected: own.clone(),
                    taker: theirs.clone(),
                    lacking: lacking.clone(),
                    taken,
                    sharing,
                    backend: backend.clone(),
                });
            }
        }
    }
    found
}

/// Compares all matches of two rules. Returns `None` if the taker has only exceptions.
fn most_taken(
    mesh: &Mesh,
    (protected, rule): (&AttachedRoute<'_>, usize),
    (taker, other): (&AttachedRoute<'_>, usize),
    hosts: &BTreeSet<SharedHost<'_>>,
    budget: &SearchBudget,
) -> Option<TakenRequests> {
    let own_matches = protected.matches(mesh);
    let their_matches = taker.matches(mesh);
    let [is_own_http, is_their_http] =
        [protected.key, taker.key].map(|it| it.kind() != Kind::GrpcRoute);
    let mut most = None;
    for (_, own_rank, own) in own_matches.iter().filter(|it| it.0 == rule) {
        let theirs = their_matches
            .iter()
            .filter(|it| it.0 == other && budget.spend(1) && it.2.may_overlap(own));
        for (_, their_rank, theirs) in theirs.take_while(|_| budget.spend(hosts.len())) {
            for &[own_host, their_host, listener] in hosts {
                let own_scope = own.scope(narrower_hostname(own_host, listener));
                let their_scope =
                    theirs.scope_against(own, narrower_hostname(their_host, listener));
                // A gRPC rule without a service is an exception only for some forms of a path.
                if their_scope.within(&own_scope) == Containment::Narrower
                    && theirs.repeats_conditions(own)
                    && !matches!(their_scope.path, PathScope::Calls)
                {
                    continue;
                }
                let precedes = if own_host == their_host {
                    (is_their_http, their_rank, taker.age, other)
                        < (is_own_http, own_rank, protected.age, rule)
                } else {
                    narrower_hostname(own_host, their_host) == their_host
                };
                let has_all = own_scope.within(&their_scope) != Containment::Outside
                    && !theirs.is_conditional()
                    && (is_their_http || !is_own_http);
                most = most.max(Some(if precedes && has_all {
                    TakenRequests::All
                } else if precedes || (is_their_http && !is_own_http) {
                    TakenRequests::Part
                } else if own.is_conditional() {
                    TakenRequests::Conditions
                } else {
                    TakenRequests::Paths
                }));
            }
        }
    }
    most
}

/// Returns `None` if the taker has no backend, as with a redirect.
fn nearest_backend(
    mesh: &Mesh,
    protected: &(ObjectKey, usize),
    taker: &(ObjectKey, usize),
) -> Option<(SharedBackend, ServicePortName)> {
    let rules = mesh.rules_of(&protected.0);
    let written = rules.get(protected.1)?.backend_refs.iter();
    let own: Vec<ServicePortName> = written
        .map(|it| (it.service(&protected.0.name), it.port))
        .collect();
    let permitted = mesh.permitted_backends(&protected.0, Some(protected.1));
    let theirs = mesh.weighted_backends(&taker.0, taker.1).into_iter();
    let related = theirs.map(|backend| {
        let sharing = if permitted.contains(&backend) {
            SharedBackend::Service
        } else if own.contains(&backend) {
            SharedBackend::Refused
        } else if own.iter().any(|it| share_workloads(mesh, it, &backend)) {
            SharedBackend::Workloads
        } else {
            SharedBackend::Unrelated
        };
        (sharing, backend)
    });
    related.max()
}

fn share_workloads(mesh: &Mesh, first: &ServicePortName, second: &ServicePortName) -> bool {
    let Some((one, other)) = mesh.service(&first.0).zip(mesh.service(&second.0)) else {
        return false;
    };
    let ports = one.port(first.1).zip(other.port(second.1));
    first.0.namespace == second.0.namespace
        && ports.is_some_and(|(own, theirs)| own.target() == theirs.target())
        && (selects(&one.selector, &other.selector) || selects(&other.selector, &one.selector))
}
