//! Decides what a response means for the load balancer. Unlike outlier ejection, the balancer also
//! counts overload and the end of a body, and excuses the errors that a policy causes.

use super::endpoint::EndpointClient;
use crate::balance::{CircuitPermit, EndpointLease, Verdict};
use http::{Response, StatusCode};
use proxy_core::telemetry::metrics::is_grpc_server_error;
use proxy_core::telemetry::record::{EndReason, Record};
use proxy_wire::http::{ExchangeResources, Failure, grpc_status, reported_by_server};
use tokio::time::Instant;

/// gRPC's equivalent of 429.
const RESOURCE_EXHAUSTED: u32 = 8;
/// The errors of a server's sidecar that another endpoint would not have reported.
const BLAMED: [Failure; 2] = [Failure::OutOfCapacity, Failure::BadResponse];

pub(super) fn of_head<B>(response: &Response<B>) -> Verdict {
    let status = response.status();
    match reported_by_server(response.headers()) {
        Some(name) if BLAMED.iter().any(|failure| failure.name() == name) => Verdict::Failure,
        Some(_) => Verdict::NoEvidence,
        None if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            Verdict::Failure
        }
        None if status.is_client_error() => Verdict::Rejected,
        None => of_grpc_status(grpc_status(response.headers())),
    }
}

pub(super) fn of_grpc_status(status: Option<u32>) -> Verdict {
    match status {
        Some(code) if code == RESOURCE_EXHAUSTED || is_grpc_server_error(code) => Verdict::Failure,
        None | Some(0) => Verdict::Success,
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
        let has_failed = match record.reason {
            None => of_grpc_status(record.grpc_status) == Verdict::Failure,
            // The other reasons are the client's: it has left, is slow, or has lost its permission.
            Some(reason) => reason == EndReason::Reset,
        };
        if has_failed {
            self.lease.record(Verdict::Failure, Instant::now());
        }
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
            (429, "0", "rate_limited", Verdict::NoEvidence),
            (200, "8", "rate_limited", Verdict::NoEvidence),
            (503, "0", "auth_unavailable", Verdict::NoEvidence),
        ] {
            let response = Response::builder()
                .status(status)
                .header("grpc-status", grpc);
            let response = response.header("maille-error", reported).body(()).unwrap();
            assert_eq!(of_head(&response), expected, "{response:?}");
        }
    }
}
