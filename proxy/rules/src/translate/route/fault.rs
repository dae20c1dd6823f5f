//! Translates the faults of a route.

use crate::snapshot::{Faults, InjectedFailure, RouteAction};
use crate::translate::strict::{ValidationError, invalid, optional_duration, unpack};
use http::StatusCode;
use std::sync::Arc;
use xds_api::google::protobuf::Any;
use xds_api::maille::v1::FaultInjection;
use xds_api::maille::v1::fault_injection::Failure;

/// The key in `typed_per_filter_config`.
pub(super) const NAME: &str = "maille.fault";

/// Adds the faults in `config` to a route's action.
pub(super) fn attach(config: Any, action: &mut RouteAction) -> Result<(), ValidationError> {
    let RouteAction::Forward(forward) = action else {
        return Err(ValidationError::new("requires the action `route`"));
    };
    let proto: FaultInjection = unpack(config)?;
    let Ok(expires_at) = u64::try_from(proto.expires_at) else {
        return invalid("expires_at", "must not be negative");
    };
    forward.faults = Some(Arc::new(Faults {
        delay_percent: percent("delay_percent", proto.delay_percent)?,
        delay: optional_duration("delay", proto.delay.as_ref())?,
        failure_percent: percent("failure_percent", proto.failure_percent)?,
        failure: proto.failure.map(failure).transpose()?,
        expires_at: (expires_at > 0).then_some(expires_at),
        policy: proto.policy.into(),
    }));
    Ok(())
}

fn percent(field: &str, value: u32) -> Result<u32, ValidationError> {
    if value > 100 {
        return invalid(field, "must be at most 100");
    }
    Ok(value)
}

fn failure(proto: Failure) -> Result<InjectedFailure, ValidationError> {
    match proto {
        Failure::HttpStatus(code) => match u16::try_from(code).map(StatusCode::from_u16) {
            Ok(Ok(status)) if (400..600).contains(&code) => Ok(InjectedFailure::HttpStatus(status)),
            _ => invalid("http_status", "must be from 400 to 599"),
        },
        Failure::GrpcStatus(code) => match u8::try_from(code) {
            Ok(code @ 1..=16) => Ok(InjectedFailure::GrpcStatus(code)),
            _ => invalid("grpc_status", "must be from 1 to 16"),
        },
        Failure::Reset(true) => Ok(InjectedFailure::Reset),
        Failure::Reset(false) => invalid("reset", "must be true"),
    }
}
