//! The `RequestHeaderModifier` and `ResponseHeaderModifier` filters, on rules and on backends.

use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{HeaderValue, HeaderValueOption};
use xds_api::envoy::config::route::v3::RouteAction;
use xds_api::envoy::config::route::v3::route_action::ClusterSpecifier;
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;

use super::{RouteFilter, RuleRoutes};
use crate::scope::Dialect;
use controller_capabilities::Feature;
use controller_model::kinds::route::http::{Filter, Header};

pub(super) const FILTER: RouteFilter = RouteFilter {
    feature: Feature::HeaderChanges,
    apply,
    envoy_filter: None,
};

fn apply(out: &mut RuleRoutes<'_>) {
    let dialect = out.actions.dialect;
    let mut changes = HeaderChanges::new(dialect, &out.rule.filters);
    if dialect == Dialect::Envoy
        && let Some(action) = out.forward_action()
    {
        apply_rule_headers_first(action, &mut changes);
    }
    for route in &mut out.routes {
        let changes = changes.clone();
        route.request_headers_to_add.extend(changes.request_add);
        route
            .request_headers_to_remove
            .extend(changes.request_remove);
        route.response_headers_to_add.extend(changes.response_add);
        route
            .response_headers_to_remove
            .extend(changes.response_remove);
    }
}

/// Header modifications, as Envoy's four lists.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeaderChanges {
    pub(crate) request_add: Vec<HeaderValueOption>,
    pub(crate) request_remove: Vec<String>,
    pub(crate) response_add: Vec<HeaderValueOption>,
    pub(crate) response_remove: Vec<String>,
}

impl HeaderChanges {
    /// Collects the header changes from `filters`.
    pub(crate) fn new(dialect: Dialect, filters: &[Filter]) -> Self {
        let mut changes = Self::default();
        for filter in filters {
            let (modifier, add, remove) = match filter {
                Filter::RequestHeaderModifier {
                    request_header_modifier: modifier,
                } => (
                    modifier,
                    &mut changes.request_add,
                    &mut changes.request_remove,
                ),
                Filter::ResponseHeaderModifier {
                    response_header_modifier: modifier,
                } => (
                    modifier,
                    &mut changes.response_add,
                    &mut changes.response_remove,
                ),
                _ => continue,
            };
            for (headers, action) in [
                (&modifier.set, HeaderAppendAction::OverwriteIfExistsOrAdd),
                (&modifier.add, HeaderAppendAction::AppendIfExistsOrAdd),
            ] {
                for Header { name, value } in headers {
                    add.push(header_option(dialect, name, value, action));
                }
            }
            remove.extend(modifier.remove.iter().map(|name| name.to_ascii_lowercase()));
        }
        changes
    }
}

/// Builds the addition of a header with a literal value.
pub(crate) fn header_option(
    dialect: Dialect,
    name: &str,
    value: &str,
    action: HeaderAppendAction,
) -> HeaderValueOption {
    let value = match dialect {
        // Envoy would parse `%` as the start of a variable.
        Dialect::Envoy => value.replace('%', "%%"),
        _ => value.to_owned(),
    };
    let key = name.to_ascii_lowercase();
    HeaderValueOption {
        header: Some(HeaderValue {
            key,
            value,
            ..Default::default()
        }),
        append: None,
        append_action: action as i32,
    }
}

/// Makes a rule's request header changes apply first. Envoy applies a backend's changes before the
/// rule's, so if both exist, the rule's are prepended to each backend's.
fn apply_rule_headers_first(action: &mut RouteAction, rule_changes: &mut HeaderChanges) {
    let Some(ClusterSpecifier::WeightedClusters(weighted)) = &mut action.cluster_specifier else {
        return;
    };
    let changes_nothing = |cluster: &ClusterWeight| {
        cluster.request_headers_to_add.is_empty() && cluster.request_headers_to_remove.is_empty()
    };
    if weighted.clusters.iter().all(changes_nothing) {
        return;
    }
    let add = std::mem::take(&mut rule_changes.request_add);
    let remove = std::mem::take(&mut rule_changes.request_remove);
    for cluster in &mut weighted.clusters {
        let backend_add = std::mem::take(&mut cluster.request_headers_to_add);
        let mut merged = add.clone();
        merged.retain(|header| {
            !is_replaced(header, &backend_add, &cluster.request_headers_to_remove)
        });
        merged.extend(backend_add);
        cluster.request_headers_to_add = merged;
        // Envoy removes headers before it adds them.
        cluster
            .request_headers_to_remove
            .extend(remove.iter().cloned());
    }
}

/// Returns whether later changes overwrite or remove a header.
fn is_replaced(header: &HeaderValueOption, add: &[HeaderValueOption], remove: &[String]) -> bool {
    let name = key(header);
    let sets = |other: &HeaderValueOption| {
        other.append_action() == HeaderAppendAction::OverwriteIfExistsOrAdd && key(other) == name
    };
    add.iter().any(sets) || remove.iter().any(|other| other == name)
}

fn key(option: &HeaderValueOption) -> &str {
    option.header.as_ref().map_or("", |header| &header.key)
}
