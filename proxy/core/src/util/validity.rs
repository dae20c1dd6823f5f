//! TLS failures that a wrong clock can cause.

use std::io;

use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
use rustls::Error::{AlertReceived, InvalidCertificate};

/// Adds advice to a handshake's error, if one side has found the other's certificate expired or not
/// valid yet.
pub fn with_clock_advice(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(
            InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )
            | AlertReceived(rustls::AlertDescription::CertificateExpired),
        ) => io::Error::new(
            error.kind(),
            format!("{error}; check the clocks of both hosts"),
        ),
        _ => error,
    }
}
