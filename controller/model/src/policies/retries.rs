//! The objects whose retries treat non-idempotent requests differently from the others.

use crate::gateway::rule_policies;
use crate::kinds::route::http::Rule;
use crate::{Kind, Mesh, Name, ObjectKey};

impl Mesh {
    /// Returns whether an `HTTPRoute` has a rule with a `retry` and a match for all methods. The
    /// `retry` may be in the rule's `HTTPPolicy`.
    pub fn retries_unnamed_methods(&self, route: &Name) -> bool {
        let key = ObjectKey::new(Kind::HttpRoute, route.clone());
        let has_retry = |rule: &Rule| {
            let of_policy = |name: &str| {
                let policies = rule_policies(self, &key, Some(name)).http;
                policies
                    .first()
                    .is_some_and(|(_, spec)| spec.retry.is_some())
            };
            rule.retry.is_some() || rule.name.as_deref().is_some_and(of_policy)
        };
        let matches_all_methods = |rule: &Rule| {
            rule.matches.is_empty() || rule.matches.iter().any(|it| it.method.is_none())
        };
        self.http_routes().get(route).is_some_and(|entry| {
            let mut rules = entry.object.spec.rules.iter();
            rules.any(|rule| matches_all_methods(rule) && has_retry(rule))
        })
    }
}
