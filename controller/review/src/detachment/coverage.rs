//! Compares the requests that policies cover on one port. A route's policy covers only some.

use super::comparison::Comparison;
use controller_model::kinds::route::http::{Match, PathMatchType};
use controller_model::policies::policy_attachment::target_key;
use controller_model::policies::rule_match::{Probe, RequestSet, RuleMatch};
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{Kind, Mesh, ObjectKey};
use controller_xds::ranked_matches;

/// The requests to a port that a policy covers.
pub(super) struct Coverage {
    policy: ObjectKey,
    /// The matches by precedence, each with whether it belongs to the target.
    sets: Vec<(RequestSet, bool)>,
    /// Whether only an exception takes requests from the target.
    covers_overlaps: bool,
}

impl Coverage {
    pub(super) fn new(mesh: &Mesh, policy: &ServerPolicy<'_>) -> Self {
        let mut matches = match policy.route_target() {
            Some(target) => {
                let route = target_key(policy.name, target);
                ranked_matches(mesh, &route, target.section_name.as_deref())
            }
            None => vec![(Match::default(), true)],
        };
        // As in `request_patterns`, a policy that guards access ignores what it cannot match.
        if policy.kind() != Kind::RateLimitPolicy {
            matches.retain_mut(|(condition, selects)| {
                let path = &mut condition.path;
                let regex = path.take_if(|it| it.match_type == PathMatchType::RegularExpression);
                let values = [&mut condition.headers, &mut condition.query_params];
                let values = values.map(std::mem::take);
                *selects || (regex.is_none() && values.iter().all(Vec::is_empty))
            });
        }
        let set = |condition| RequestSet::new(RuleMatch::new(Kind::HttpRoute, condition));
        let sets = matches.into_iter();
        Self {
            policy: policy.key(),
            sets: sets.map(|(it, is)| (set(it), is)).collect(),
            covers_overlaps: !policy.is_exempt(),
        }
    }

    fn covers(&self, probe: Probe<'_>) -> bool {
        let matching = self.sets.iter().filter(|(set, _)| set.contains(probe));
        let mut others = Vec::<&RequestSet>::new();
        for (set, selects) in matching {
            if !selects {
                others.push(set);
            } else if others
                .iter()
                .all(|it| self.covers_overlaps && !it.is_exception(set, false))
            {
                return true;
            }
        }
        false
    }
}

/// Returns whether neither a policy nor a copy still covers some request that it covered.
pub(super) fn loses_requests(
    comparison: &mut Comparison<'_>,
    old: &Coverage,
    new: &[Coverage],
) -> bool {
    let others = new.iter().flat_map(|it| &it.sets).map(|(set, _)| set);
    let others: Vec<&RequestSet> = others.collect();
    let steps = old.sets.len() + others.len();
    for (set, _) in old.sets.iter().filter(|(_, selects)| *selects) {
        if !comparison.spend(steps) {
            return false;
        }
        let overlapping = others.iter().copied().filter(|it| it.overlaps(set));
        for probe in overlapping.chain([set]).map(|other| [set, other]) {
            if comparison.spend(steps) && old.covers(probe) {
                let remaining = new.iter().filter(|it| it.covers(probe));
                let remaining: Vec<_> = remaining.map(|it| it.policy.clone()).collect();
                if comparison.loses(&old.policy, &remaining) {
                    return true;
                }
            }
        }
    }
    false
}
