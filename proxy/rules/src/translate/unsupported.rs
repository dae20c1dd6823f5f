//! Rejects Envoy fields outside the native dialect. The shared API crate defines them because the
//! control plane sets them for Envoy and proxyless gRPC, so a resource that has one is not meant
//! for this proxy.

use super::strict::{ValidationError, invalid};
use xds_api::envoy::config::cluster::v3::{Cluster, OutlierDetection};
use xds_api::envoy::config::endpoint::v3::{Endpoint, LocalityLbEndpoints};
use xds_api::envoy::config::listener::v3::{FilterChain, FilterChainMatch, Listener};
use xds_api::envoy::config::route::v3::route_action::RequestMirrorPolicy;
use xds_api::envoy::config::route::v3::{RetryPolicy, RouteAction};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use xds_api::envoy::extensions::transport_sockets::tls::v3::CertificateValidationContext;
use xds_api::envoy::r#type::matcher::v3::StringMatcher;

/// A message whose supported fields can be cleared, leaving only unsupported ones.
trait StripSupported: Clone + Default + PartialEq {
    fn strip(&mut self);
}

/// Fails if the message sets a field that only Envoy or gRPC supports.
#[expect(
    private_bounds,
    reason = "the trait is implemented only in this module"
)]
pub(super) fn check<M: StripSupported>(message: &M) -> Result<(), ValidationError> {
    let mut rest = message.clone();
    rest.strip();
    if rest == M::default() {
        return Ok(());
    }
    let text = "contains fields that are only supported by Envoy or gRPC";
    invalid("", text)
}

impl StripSupported for Listener {
    fn strip(&mut self) {
        self.name.clear();
        self.filter_chains.clear();
        self.default_filter_chain = None;
        self.metadata = None;
    }
}

impl StripSupported for FilterChain {
    fn strip(&mut self) {
        self.filters.clear();
    }
}

impl StripSupported for FilterChainMatch {
    fn strip(&mut self) {
        self.server_names.clear();
    }
}

impl StripSupported for HttpConnectionManager {
    fn strip(&mut self) {
        self.stat_prefix.clear();
        self.route_specifier = None;
    }
}

impl StripSupported for Cluster {
    fn strip(&mut self) {
        let original = std::mem::take(self);
        self.alt_stat_name = original.alt_stat_name;
        self.lb_config = original.lb_config;
        self.common_lb_config = original.common_lb_config;
        self.transport_socket_matches = original.transport_socket_matches;
        self.transport_socket = original.transport_socket;
        self.lrs_server = original.lrs_server;
        self.load_assignment = original.load_assignment;
        self.dns_lookup_family = original.dns_lookup_family;
        self.typed_extension_protocol_options = original.typed_extension_protocol_options;
    }
}

impl StripSupported for OutlierDetection {
    fn strip(&mut self) {
        let original = std::mem::take(self);
        self.enforcing_consecutive_gateway_failure = original.enforcing_consecutive_gateway_failure;
        self.enforcing_success_rate = original.enforcing_success_rate;
        self.failure_percentage_threshold = original.failure_percentage_threshold;
        self.enforcing_failure_percentage = original.enforcing_failure_percentage;
        self.failure_percentage_minimum_hosts = original.failure_percentage_minimum_hosts;
        self.failure_percentage_request_volume = original.failure_percentage_request_volume;
    }
}

impl StripSupported for Endpoint {
    fn strip(&mut self) {
        self.address = None;
    }
}

impl StripSupported for LocalityLbEndpoints {
    fn strip(&mut self) {
        self.locality = None;
        self.lb_endpoints.clear();
        self.priority = 0;
    }
}

impl StripSupported for RouteAction {
    fn strip(&mut self) {
        let original = std::mem::take(self);
        self.hash_policy = original.hash_policy;
        self.cluster_not_found_response_code = original.cluster_not_found_response_code;
        self.max_stream_duration = original.max_stream_duration;
    }
}

impl StripSupported for RequestMirrorPolicy {
    fn strip(&mut self) {
        self.cluster.clear();
        self.runtime_fraction = None;
    }
}

impl StripSupported for RetryPolicy {
    fn strip(&mut self) {
        let original = std::mem::take(self);
        self.retry_host_predicate = original.retry_host_predicate;
        self.retry_priority = original.retry_priority;
        self.host_selection_retry_max_attempts = original.host_selection_retry_max_attempts;
    }
}

/// All string matching is case-sensitive.
impl StripSupported for StringMatcher {
    fn strip(&mut self) {
        self.match_pattern = None;
    }
}

impl StripSupported for CertificateValidationContext {
    fn strip(&mut self) {
        self.trusted_ca = None;
        self.custom_validator_config = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xds_api::envoy::config::core::v3::ConfigSource;
    use xds_api::google::protobuf::UInt32Value;

    #[test]
    fn unsupported_fields_are_rejected() {
        let mut listener = Listener {
            name: "out/x".to_owned(),
            ..Listener::default()
        };
        assert!(check(&listener).is_ok());
        listener.continue_on_listener_filters_timeout = true;
        assert!(check(&listener).is_err());
        let mut outliers = OutlierDetection {
            consecutive_5xx: Some(UInt32Value { value: 5 }),
            ..OutlierDetection::default()
        };
        assert!(check(&outliers).is_ok());
        outliers.enforcing_consecutive_gateway_failure = Some(UInt32Value { value: 100 });
        assert!(check(&outliers).is_err());
        let mut cluster = Cluster {
            name: "shop/api:80".to_owned(),
            ..Cluster::default()
        };
        assert!(check(&cluster).is_ok());
        cluster.lrs_server = Some(ConfigSource::default());
        assert!(check(&cluster).is_err());
        let weighted = LocalityLbEndpoints {
            load_balancing_weight: Some(UInt32Value { value: 1 }),
            ..LocalityLbEndpoints::default()
        };
        assert!(check(&weighted).is_err());
    }
}
