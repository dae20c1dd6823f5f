//! Route action settings that only Envoy needs. The native proxy infers them or has them built in.

use xds_api::envoy::config::core::v3::HeaderValueOption;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::route::v3::retry_policy::{
    RetryHostPredicate, RetryPriority, retry_host_predicate, retry_priority,
};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::hash_policy::{
    ConnectionProperties, Header, PolicySpecifier,
};
use xds_api::envoy::config::route::v3::route_action::{
    ClusterNotFoundResponseCode, ClusterSpecifier, HashPolicy,
};
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::envoy::config::route::v3::{RetryPolicy, RouteAction};
use xds_api::envoy::extensions::retry::host::previous_hosts::v3::PreviousHostsPredicate;
use xds_api::envoy::extensions::retry::priority::previous_priorities::v3::PreviousPrioritiesConfig;

use super::super::action::{HeaderChanges, UNAVAILABLE};
use super::super::any::{pack, uint32};
use super::super::policy::PortPolicy;

/// Other endpoints to try after a connect failure. The request was never sent, so this applies
/// regardless of the retry policy.
const CONNECT_RETRIES: u32 = 2;
const CONNECT_FAILURE: &str = "connect-failure";
/// Attempts to pick an endpoint that has not been tried. `leastRequest` favours a dead endpoint,
/// because it has no requests in flight.
const HOST_SELECTION_ATTEMPTS: i64 = 20;

/// Builds the base action. A backend without a cluster responds with the status
/// `no_backend_status`. A hashing balancer uses the policy's header, or else the client's address.
pub(in crate::xds) fn base(policy: &PortPolicy, no_backend_status: u32) -> RouteAction {
    let hash_key = match &policy.balancer.hash_header {
        Some(name) => PolicySpecifier::Header(Header {
            header_name: name.to_ascii_lowercase(),
        }),
        None => PolicySpecifier::ConnectionProperties(ConnectionProperties { source_ip: true }),
    };
    let hashes = policy.balancer.algorithm.uses_hash();
    let hash_policy = hashes.then_some(HashPolicy {
        policy_specifier: Some(hash_key),
    });
    let not_found = match no_backend_status {
        UNAVAILABLE => ClusterNotFoundResponseCode::ServiceUnavailable,
        _ => ClusterNotFoundResponseCode::InternalServerError,
    };
    RouteAction {
        cluster_not_found_response_code: not_found as i32,
        hash_policy: hash_policy.into_iter().collect(),
        ..Default::default()
    }
}

/// Builds a retry policy that picks another endpoint, falling back to farther localities.
pub(in crate::xds) fn retry(policy: Option<RetryPolicy>) -> RetryPolicy {
    let mut policy = policy.unwrap_or_default();
    if policy.num_retries.is_none_or(|number| number.value == 0) {
        policy.retry_on.clear();
        policy.num_retries = uint32(CONNECT_RETRIES);
    }
    if !policy
        .retry_on
        .split(',')
        .any(|token| token == CONNECT_FAILURE)
    {
        let comma = if policy.retry_on.is_empty() { "" } else { "," };
        policy.retry_on = format!("{}{comma}{CONNECT_FAILURE}", policy.retry_on);
    }
    policy.retry_host_predicate = vec![RetryHostPredicate {
        name: "envoy.retry_host_predicates.previous_hosts".to_owned(),
        config_type: Some(retry_host_predicate::ConfigType::TypedConfig(pack(
            &PreviousHostsPredicate {},
        ))),
    }];
    policy.host_selection_retry_max_attempts = HOST_SELECTION_ATTEMPTS;
    let next = PreviousPrioritiesConfig {
        update_frequency: 1,
    };
    policy.retry_priority = Some(RetryPriority {
        name: "envoy.retry_priorities.previous_priorities".to_owned(),
        config_type: Some(retry_priority::ConfigType::TypedConfig(pack(&next))),
    });
    policy
}

/// Makes a rule's request header changes apply first. Envoy applies a backend's changes before the
/// rule's, so if both exist, the rule's are prepended to each backend's.
pub(in crate::xds) fn apply_rule_headers_first(
    action: &mut Action,
    rule_changes: &mut HeaderChanges,
) {
    let Action::Route(RouteAction {
        cluster_specifier: Some(ClusterSpecifier::WeightedClusters(weighted)),
        ..
    }) = action
    else {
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
