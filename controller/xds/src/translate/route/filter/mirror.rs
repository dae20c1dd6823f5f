//! The `RequestMirror` filter.

use xds_api::envoy::config::core::v3::RuntimeFractionalPercent;
use xds_api::envoy::config::route::v3::route_action::RequestMirrorPolicy;
use xds_api::envoy::r#type::v3::FractionalPercent;
use xds_api::envoy::r#type::v3::fractional_percent::DenominatorType;

use super::{RouteFilter, RuleRoutes};
use crate::scope::Dialect;
use controller_capabilities::Feature;
use controller_model::kinds::route::http::Filter;
use controller_model::kinds::route::http::mirror::{RequestMirror, mirrors_backend_headers};

pub(super) const FILTER: RouteFilter = RouteFilter {
    feature: Feature::Mirrors,
    apply,
    envoy_filter: None,
};

/// Adds a mirror policy for each mirror whose backend is usable.
fn apply(out: &mut RuleRoutes<'_>) {
    let (actions, owner) = (out.actions, out.owner);
    if !Feature::MirrorsWithBackendHeaders
        .support(actions.dialect)
        .is_sent()
        && mirrors_backend_headers(&out.rule.filters, &out.rule.backend_refs)
    {
        return;
    }
    for filter in &out.rule.filters {
        if let Filter::RequestMirror { request_mirror } = filter
            && let Some(cluster) = actions.usable_cluster(owner, &request_mirror.backend_ref)
            && let Some(action) = out.forward_action()
        {
            action.request_mirror_policies.push(RequestMirrorPolicy {
                cluster: cluster.to_string(),
                runtime_fraction: mirror_fraction(request_mirror),
                disable_shadow_host_suffix_append: actions.dialect == Dialect::Envoy,
            });
            out.clusters.insert(cluster);
        }
    }
}

/// Returns the fraction of requests to mirror, or `None` for all.
fn mirror_fraction(mirror: &RequestMirror) -> Option<RuntimeFractionalPercent> {
    const ALL: u32 = 1_000_000;
    let numerator = mirror.per_million();
    (numerator < ALL).then_some(RuntimeFractionalPercent {
        default_value: Some(FractionalPercent {
            numerator,
            denominator: DenominatorType::Million as i32,
        }),
    })
}
