//! Whether a backend's policies reject what a policy rejects, be it the same policy or a copy.

use super::Server;
use super::copies::has_same_effect;
use controller_model::Mesh;
use controller_model::kinds::Action;
use controller_model::kinds::authorization_policy::{Operation, Source};
use controller_model::kinds::policy_target::RoutedBackends;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};

/// One pair of the `from` and `to` of an authorization rule, without its ports.
pub type PortRule = (Source, Operation);

/// What some authorization policies decide for one port, for any client.
#[derive(Clone, Copy, Debug)]
pub(super) struct RuleSummary {
    has_allow_policy: bool,
    has_allow_rule: bool,
    denies_all: bool,
}

impl RuleSummary {
    pub(super) fn new<'p, 'a: 'p>(
        policies: impl IntoIterator<Item = &'p ServerPolicy<'a>>,
        port: u16,
    ) -> Self {
        let mut summary = Self {
            has_allow_policy: false,
            has_allow_rule: false,
            denies_all: false,
        };
        for policy in policies {
            summary.has_allow_policy |= policy.is_allow();
            summary.has_allow_rule |= !rules([policy], Action::Allow, port).is_empty();
            summary.denies_all |=
                rules([policy], Action::Deny, port).contains(&PortRule::default());
        }
        summary
    }
}

/// Returns whether a policy can reject any traffic of a server that it applies to.
pub fn restricts(policy: &ServerPolicy<'_>, server: &Server<'_>) -> bool {
    !matches!(policy.spec, ServerSpec::Authorization(_))
        || policy.is_allow()
        || !rules([policy], Action::Deny, server.port).is_empty()
}

/// Returns whether `backend` rejects the traffic that a policy rejects at `sources`.
pub fn is_protected(
    mesh: &Mesh,
    policy: &ServerPolicy<'_>,
    sources: &[Server<'_>],
    backend: &Server<'_>,
) -> bool {
    let ServerSpec::Authorization(spec) = policy.spec else {
        return backend.policies().any(|other| {
            other.is(policy) || (other.route_target().is_none() && has_same_effect(policy, other))
        });
    };
    sources.iter().all(|source| match spec.action {
        Action::Deny => is_subset(
            &rules([policy], Action::Deny, source.port),
            &rules(backend.policies(), Action::Deny, backend.port),
        ),
        Action::Allow => admits_no_more(mesh, policy, source, backend),
        Action::RequireMtls => true,
    })
}

/// Returns whether a server denies the requests that no `Allow` policy admits.
pub fn is_closed(mesh: &Mesh, server: &Server<'_>) -> bool {
    server.has_sidecar
        && (mesh.denies_by_default()
            || server.specific_policies().any(ServerPolicy::is_allow)
            || server.blanket.summary(server.port).has_allow_policy)
}

/// Returns whether a server is closed, and has no `Allow` policy with rules that `former` lacked.
/// The loss of an `Allow` policy then only rejects more.
pub fn stays_closed(mesh: &Mesh, former: &Server<'_>, server: &Server<'_>) -> bool {
    let mut allowing = server.policies().filter(|policy| policy.is_allow());
    is_closed(mesh, server)
        && allowing.all(|policy| policy.allows_nothing() || former.enforces(policy))
}

/// Returns whether the `Allow` policies of `wide` admit all that those of `narrow` do.
pub fn admits_all_of(mesh: &Mesh, wide: &Server<'_>, narrow: &Server<'_>) -> bool {
    let admitted = |server: &Server<'_>| {
        if is_closed(mesh, server) {
            rules(server.policies(), Action::Allow, server.port)
        } else {
            vec![PortRule::default()]
        }
    };
    is_subset(&admitted(narrow), &admitted(wide))
}

/// Returns whether a server denies every request of every client.
pub fn admits_nothing(mesh: &Mesh, server: &Server<'_>) -> bool {
    let specific = RuleSummary::new(server.specific_policies(), server.port);
    let blanket = server.blanket.summary(server.port);
    (is_closed(mesh, server) && !specific.has_allow_rule && !blanket.has_allow_rule)
        || (server.has_sidecar && (specific.denies_all || blanket.denies_all))
}

/// Returns whether `backend` denies clients that an `Allow` policy admits at `source`, for want of
/// a policy. A backend with an `Allow` policy of its own is meant to have other clients.
pub fn denies_clients(
    mesh: &Mesh,
    policy: &ServerPolicy<'_>,
    source: &Server<'_>,
    backend: &Server<'_>,
) -> bool {
    let is_own = |other: &ServerPolicy<'_>| {
        other.is_allow() && !other.allows_nothing() && !source.enforces(other)
    };
    let admitted = rules([policy], Action::Allow, source.port);
    is_closed(mesh, backend)
        && !admits_nothing(mesh, source)
        && !backend.policies().any(is_own)
        && !is_subset(
            &admitted,
            &rules(backend.policies(), Action::Allow, backend.port),
        )
}

/// Returns whether a policy has the same rules on two ports.
pub(crate) fn has_same_rules(policy: &ServerPolicy<'_>, first: u16, second: u16) -> bool {
    [Action::Allow, Action::Deny]
        .into_iter()
        .all(|action| rules([policy], action, first) == rules([policy], action, second))
}

/// Any one `Allow` policy of a port admits a request, so this compares all of them.
fn admits_no_more(
    mesh: &Mesh,
    policy: &ServerPolicy<'_>,
    source: &Server<'_>,
    backend: &Server<'_>,
) -> bool {
    let own = |server: &Server<'_>| rules([policy], Action::Allow, server.port);
    let all = |server: &Server<'_>| rules(server.policies(), Action::Allow, server.port);
    // The policy is meant for the backend too, beside those that the backend has.
    if backend.is_selected_by(policy) {
        return is_subset(&own(backend), &own(source));
    }
    // A Service that exists only to be routed has no policy but the namespace's fallback.
    if source.workload.is_none()
        && policy.covers_namespace()
        && backend.policies().any(|it| it.replaces(policy))
    {
        return true;
    }
    // A requested extension that does not happen would reject the canary's clients unannounced.
    // Without that request, a backend's own policy is meant to be stricter.
    let is_requested = policy
        .routed_backends()
        .is_some_and(RoutedBackends::extends);
    let is_extended = !is_requested || is_subset(&own(source), &all(backend));
    is_closed(mesh, backend) && is_extended && is_subset(&all(backend), &all(source))
}

/// Expands the rules with an action that apply to a port.
pub fn rules<'p, 'a: 'p>(
    policies: impl IntoIterator<Item = &'p ServerPolicy<'a>>,
    action: Action,
    port: u16,
) -> Vec<PortRule> {
    let specs = policies.into_iter().filter_map(|policy| match policy.spec {
        ServerSpec::Authorization(spec) if spec.action == action => Some(spec),
        _ => None,
    });
    let mut found = Vec::new();
    for rule in specs.flat_map(|spec| &spec.rules) {
        for to in or_any(&rule.to)
            .into_iter()
            .filter(|it| it.includes_port(Some(port)))
        {
            let to = Operation {
                ports: Vec::new(),
                not_ports: Vec::new(),
                ..to
            };
            found.extend(
                or_any(&rule.from)
                    .into_iter()
                    .map(|from| (from, to.clone())),
            );
        }
    }
    found
}

/// An empty list matches anything, as an entry without conditions does.
fn or_any<T: Clone + Default>(entries: &[T]) -> Vec<T> {
    if entries.is_empty() {
        vec![T::default()]
    } else {
        entries.to_vec()
    }
}

/// Returns whether `outer` matches all that `inner` does, as far as their text shows.
pub fn is_subset(inner: &[PortRule], outer: &[PortRule]) -> bool {
    let includes = |(from, to): &PortRule, rule: &PortRule| {
        (*from == rule.0 || *from == Source::default())
            && (*to == rule.1 || *to == Operation::default())
    };
    inner
        .iter()
        .all(|rule| outer.iter().any(|it| includes(it, rule)))
}
