//! The failures of a request.

use std::io;
use std::net::IpAddr;

use http::StatusCode;
use xds_api::runtime::http1::ExchangeError;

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
    Exchange(#[from] ExchangeError),
    #[error("the request timed out")]
    Timeout,
    #[error("the response has status {0}; expected 200, and redirects are not followed")]
    Status(StatusCode),
    #[error("through the HTTP proxy: {0}; if the server needs no proxy, add it to NO_PROXY")]
    ThroughProxy(Box<Self>),
}

impl RequestError {
    /// Returns whether the connection could not be opened, or broke.
    pub(crate) fn is_connection_failure(&self) -> bool {
        match self {
            Self::ThroughProxy(cause) => cause.is_connection_failure(),
            _ => matches!(self, Self::Io(_) | Self::Exchange(ExchangeError::Http(_))),
        }
    }
}
