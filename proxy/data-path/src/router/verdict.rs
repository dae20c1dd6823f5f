//! Decides what a response means for the load balancer. Unlike outlier ejection, the balancer also
//! counts overload and the end of a body, and excuses the errors that a policy causes.

use super::endpoint::EndpointClient;
use crate::balance::{CircuitPermit, EndpointLease, Verdict};
use http::{Response, StatusCode};
use proxy_core::telemetry::metrics::is_grpc_server_error;
use proxy_core::telemetry::record::{EndReason, Record};
use proxy_wire::http::{ExchangeResources, Failure, grpc_status, reported_by_server};

/// gRPC's equivalent of 429.
const RESOURCE_EXHAUSTED: u32 = 8;

pub(super) fn of_head<B>(response: &Response<B>) -> Verdict {
    let status = response.status();
    let verdict = if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        Verdict::Failure
    } else if status.is_client_error() {
        Verdict::Rejected
    } else {
        of_grpc_status(grpc_status(response.headers()))
    };
    let is_excused = |name| {
        ![Failure::OutOfCapacity, Failure::BadResponse]
            .map(Failure::name)
            .contains(&name)
    };
    if verdict == Verdict::Failure && reported_by_server(response.headers()).is_some_and(is_excused)
    {
        return Verdict::Rejected;
    }
    verdict
}

pub(super) fn of_grpc_status(status: Option<u32>) -> Verdict {
    match status {
        None | Some(0) => Verdict::Success,
        Some(code) if code == RESOURCE_EXHAUSTED || is_grpc_server_error(code) => Verdict::Failure,
        Some(_) => Verdict::Rejected,
    }
}

/// The endpoint and the permit that a response holds until its body ends.
#[derive(Debug)]
pub(super) struct OpenResponse {
    pub(super) lease: EndpointLease<EndpointClient>,
    pub(super) _permit: CircuitPermit,
}

impl ExchangeResources for OpenResponse {
    fn on_end(&self, record: &Record) {
        self.lease.record_end(match record.reason {
            None => of_grpc_status(record.grpc_status),
            Some(EndReason::Reset) => Verdict::Failure,
            Some(EndReason::Cancelled) => Verdict::Success,
            // The client may have read too slowly, or has lost its permission.
            Some(_) => Verdict::Rejected,
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn overload_counts_and_the_errors_of_clients_and_policies_do_not() {
        for (status, grpc, reported, expected) in [
            (200, "0", "", Verdict::Success),
            (500, "0", "", Verdict::Failure),
            (429, "0", "", Verdict::Failure),
            (200, "8", "", Verdict::Failure),
            (200, "14", "", Verdict::Failure),
            (503, "0", "overloaded", Verdict::Failure),
            (404, "0", "", Verdict::Rejected),
            (200, "5", "", Verdict::Rejected),
            (429, "0", "rate_limited", Verdict::Rejected),
            (200, "8", "rate_limited", Verdict::Rejected),
            (503, "0", "auth_unavailable", Verdict::Rejected),
        ] {
            let response = Response::builder()
                .status(status)
                .header("grpc-status", grpc);
            let response = response.header("maille-error", reported).body(()).unwrap();
            assert_eq!(of_head(&response), expected, "{response:?}");
        }
    }
}
