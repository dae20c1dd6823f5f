//! The parts that all route kinds share: parents, and rules with backends.

use super::{
    GrpcRouteSpec, HttpRouteSpec, TcpRouteSpec, TlsRouteSpec,
    http_route::{BackendRef, Filter, ParentRef},
};

/// The spec of a route of any kind.
pub trait RouteSpec {
    /// Returns the Services that the route attaches to.
    fn parents(&self) -> &[ParentRef];
    /// Returns the rules, in order.
    fn rules(&self) -> Vec<AnyRule<'_>>;
    /// Returns the parents and the rules, mutably.
    fn parts_mut(&mut self) -> (&mut Vec<ParentRef>, Vec<AnyRuleMut<'_>>);
}

/// A view of a rule of any route kind.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the fields mirror those of each kind's rule")]
pub struct AnyRule<'a> {
    pub backend_refs: &'a [BackendRef],
    pub filters: &'a [Filter],
    pub refused: Option<&'a str>,
}

/// A mutable view of a rule of any route kind.
#[derive(Debug)]
#[expect(missing_docs, reason = "the fields mirror those of each kind's rule")]
pub struct AnyRuleMut<'a> {
    pub backend_refs: &'a mut [BackendRef],
    pub filters: &'a mut [Filter],
    pub refused: &'a mut Option<String>,
}

/// Implements `RouteSpec`. The kinds differ in their matches, and in whether rules have filters.
macro_rules! route_spec {
    ($spec:ty, $rule:ident: $filters:expr, $filters_mut:expr) => {
        impl RouteSpec for $spec {
            fn parents(&self) -> &[ParentRef] {
                &self.parent_refs
            }

            fn rules(&self) -> Vec<AnyRule<'_>> {
                let rules = self.rules.iter().map(|$rule| AnyRule {
                    backend_refs: &$rule.backend_refs,
                    filters: $filters,
                    refused: $rule.refused.as_deref(),
                });
                rules.collect()
            }

            fn parts_mut(&mut self) -> (&mut Vec<ParentRef>, Vec<AnyRuleMut<'_>>) {
                let rules = self.rules.iter_mut().map(|$rule| AnyRuleMut {
                    backend_refs: &mut $rule.backend_refs,
                    filters: $filters_mut,
                    refused: &mut $rule.refused,
                });
                (&mut self.parent_refs, rules.collect())
            }
        }
    };
}

route_spec!(HttpRouteSpec, rule: &rule.filters, &mut rule.filters);
route_spec!(GrpcRouteSpec, rule: &rule.filters, &mut rule.filters);
route_spec!(TcpRouteSpec, rule: &[], &mut []);
route_spec!(TlsRouteSpec, rule: &[], &mut []);
