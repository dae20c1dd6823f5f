//! A route's faults for the native proxy, which injects them into each attempt.

use xds_api::google::protobuf::Any;
use xds_api::maille::v1::FaultInjection;
use xds_api::maille::v1::fault_injection::Failure;

use crate::translate::messages::{duration, pack};
use controller_model::Name;
use controller_model::kinds::FaultPolicySpec;

/// The key in `typed_per_filter_config`.
pub(super) const FAULT_FILTER: &str = "maille.fault";

pub(super) fn config(name: &Name, spec: &FaultPolicySpec) -> Any {
    let abort = spec.abort.and_then(|abort| {
        let grpc = abort
            .grpc_status
            .map(|code| Failure::GrpcStatus(code as u32));
        let failure = grpc.or(abort.http_status.map(Failure::HttpStatus))?;
        Some((abort.percent, failure))
    });
    let reset = spec
        .reset
        .map(|reset| (reset.percent, Failure::Reset(true)));
    let (failure_percent, failure) = abort.or(reset).unzip();
    pack(&FaultInjection {
        policy: name.to_string(),
        delay_percent: spec.delay.map_or(0, |delay| delay.percent),
        delay: spec.delay.map(|delay| duration(delay.duration)),
        failure_percent: failure_percent.unwrap_or_default(),
        failure,
        expires_at: spec.expiry().unwrap_or_default(),
    })
}
