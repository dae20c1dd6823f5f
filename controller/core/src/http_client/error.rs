//! The failures of a request.

use std::io;
use std::net::IpAddr;

use http::StatusCode;

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    InvalidUrl(&'static str),
    /// The address, and the field that can allow it.
    #[error("the address {0} is not allowed; an administrator can add it to `{1}` in MeshSettings")]
    AddressNotAllowed(IpAddr, &'static str),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("the request timed out")]
    Timeout,
    #[error("the response has status {0}; expected 200, and redirects are not followed")]
    Status(StatusCode),
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    #[error("through the HTTP proxy: {0}; without it: {1}")]
    BothWays(Box<Self>, Box<Self>),
}
