//! The meaning of "error" and "denied", which all commands and the dashboard share.

use xds_api::maille::v1::TapFilter;
use xds_api::maille::v1::tap_filter::StatusRange;
use xds_api::traffic::{GRPC_STATUS_NAMES, is_error_status};

use crate::args::filter::StatusFilter;

/// The HTTP statuses that blame the client.
const CLIENT_ERRORS: StatusRange = StatusRange { min: 400, max: 499 };

/// Returns whether an error is the server's status, rather than a proxy's reason.
pub fn is_status(error: &str) -> bool {
    error.starts_with("HTTP ") || error.starts_with("gRPC ")
}

/// Returns whether an error counts as denied, rather than as failed.
pub fn is_denial(error: &str) -> bool {
    matches!(
        error,
        "denied" | "egress_denied" | "plaintext" | "rate_limited" | "unauthenticated"
    )
}

/// Adds the values of `--status` to a filter. `error` selects all that a column of errors lists:
/// failures, denials, and statuses that blame the client.
pub fn add_statuses(filter: &mut TapFilter, statuses: &[StatusFilter]) {
    for status in statuses {
        match *status {
            StatusFilter::Http(range) => filter.statuses.push(range),
            StatusFilter::Grpc(code) => filter.grpc_statuses.push(code),
            StatusFilter::Error => {
                filter.failed = true;
                filter.or_denied = true;
                filter.statuses.push(CLIENT_ERRORS);
                let codes = (0..).take(GRPC_STATUS_NAMES.len());
                filter
                    .grpc_statuses
                    .extend(codes.filter(|code| is_error_status(*code)));
            }
        }
    }
}
