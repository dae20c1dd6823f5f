//! A route's faults for Envoy's fault filter, which gRPC implements too.
//!
//! The filter runs once for each request. Envoy cannot run it for each attempt: it is not available
//! as an upstream filter, and Envoy does not retry the local reply of an upstream filter. A
//! failing endpoint gets ejected, and `refresh_cluster_on_retry` does not pick weighted clusters
//! independently. An internal listener works, but needs a bootstrap extension and hides the
//! endpoints from the router that retries.
//!
//! The filter has no expiry either. In Envoy, a filter before it puts the time into a header, the
//! faults require a value below `expiresAt`, and a filter after it removes the header.

use xds_api::envoy::config::common::mutation_rules::v3::HeaderMutation;
use xds_api::envoy::config::common::mutation_rules::v3::header_mutation::Action;
use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{HeaderValue, HeaderValueOption};
use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::extensions::filters::common::fault::v3::FaultDelay;
use xds_api::envoy::extensions::filters::common::fault::v3::fault_delay::FaultDelaySecifier;
use xds_api::envoy::extensions::filters::http::fault::v3::fault_abort::ErrorType;
use xds_api::envoy::extensions::filters::http::fault::v3::{FaultAbort, HttpFault};
use xds_api::envoy::extensions::filters::http::header_mutation::v3 as mutation;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::envoy::r#type::v3::fractional_percent::DenominatorType;
use xds_api::envoy::r#type::v3::{FractionalPercent, Int64Range};
use xds_api::google::protobuf::Any;

use super::header_matcher;
use crate::scope::Dialect;
use crate::translate::messages::{duration, http_filter, pack};
use controller_model::kinds::FaultPolicySpec;
use controller_model::{Mesh, Name};

/// The filter's name in listeners, and its key in `typed_per_filter_config`.
pub(crate) const FAULT_FILTER: &str = "envoy.filters.http.fault";
/// The header that holds a request's arrival time, in Unix seconds, while the fault filter runs.
const TIME_HEADER: &str = "maille-fault-time";
/// The status that clients report for a real reset. gRPC maps it to `UNAVAILABLE`.
const RESET_STATUS: u32 = 503;

pub(super) fn config(dialect: Dialect, spec: &FaultPolicySpec) -> Any {
    let delay = spec.delay.map(|delay| FaultDelay {
        fault_delay_secifier: Some(FaultDelaySecifier::FixedDelay(duration(delay.duration))),
        percentage: Some(percentage(delay.percent)),
    });
    let abort = spec.abort.map(|abort| FaultAbort {
        error_type: match abort.grpc_status {
            Some(code) => Some(ErrorType::GrpcStatus(code as u32)),
            None => abort.http_status.map(ErrorType::HttpStatus),
        },
        percentage: Some(percentage(abort.percent)),
    });
    let reset = spec.reset.map(|reset| FaultAbort {
        error_type: Some(ErrorType::HttpStatus(RESET_STATUS)),
        percentage: Some(percentage(reset.percent)),
    });
    let expiry = spec.expiry().filter(|_| dialect == Dialect::Envoy);
    let before_expiry = expiry.map(|end| {
        let range = HeaderMatchSpecifier::RangeMatch(Int64Range { start: 0, end });
        header_matcher(TIME_HEADER, range)
    });
    pack(&HttpFault {
        delay,
        abort: abort.or(reset),
        headers: before_expiry.into_iter().collect(),
    })
}

/// Builds the HTTP filters that an Envoy listener needs for routes with faults.
pub(crate) fn envoy_fault_filters() -> [HttpFilter; 3] {
    let set_time = Action::Append(HeaderValueOption {
        header: Some(HeaderValue {
            key: TIME_HEADER.to_owned(),
            value: "%START_TIME(%s)%".to_owned(),
            ..Default::default()
        }),
        append: None,
        append_action: HeaderAppendAction::OverwriteIfExistsOrAdd as i32,
    });
    let remove_time = Action::Remove(TIME_HEADER.to_owned());
    [
        mutation_filter("maille.fault.set_time", set_time),
        fault_filter(),
        mutation_filter("maille.fault.remove_time", remove_time),
    ]
}

/// Builds the HTTP filters that a gRPC client needs for the faults of a service, if it has any.
pub(crate) fn grpc_fault_filters(mesh: &Mesh, service: &Name) -> Vec<HttpFilter> {
    let namespaces = mesh.namespaces_with_policies(mesh.fault_policies(), service);
    if namespaces.is_empty() {
        Vec::new()
    } else {
        vec![fault_filter()]
    }
}

/// Builds the filter, which has no effect on a route without faults.
fn fault_filter() -> HttpFilter {
    http_filter(FAULT_FILTER, pack(&HttpFault::default()))
}

fn mutation_filter(name: &str, action: Action) -> HttpFilter {
    let request_mutations = vec![HeaderMutation {
        action: Some(action),
    }];
    let config = mutation::HeaderMutation {
        mutations: Some(mutation::Mutations { request_mutations }),
    };
    http_filter(name, pack(&config))
}

fn percentage(percent: u32) -> FractionalPercent {
    FractionalPercent {
        numerator: percent,
        denominator: DenominatorType::Hundred as i32,
    }
}
