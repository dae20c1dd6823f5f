//! The deadline of a gRPC call. A client cancels a call at its deadline, so only the timing tells
//! that failure from a client that has lost interest.

use http::HeaderMap;
use std::time::Duration;

/// The client's timer starts before the proxy sees the request, by up to this part of the timeout.
const TOLERANCE: f64 = 0.1;

/// Returns the age from which a cancelled call has missed its deadline, if it has one.
pub(crate) fn grpc_deadline(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3_600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(
        unit.checked_mul(digits.parse().ok()?)?
            .mul_f64(1.0 - TOLERANCE),
    )
}
