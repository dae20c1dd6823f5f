//! The wire protocols: TLS, HTTP, `maille/1` and opaque TCP, and their detection.

pub mod delivery;
pub mod h1_syntax;
pub mod tls;
pub mod transport;
pub mod tcp;
pub mod detect;
pub mod http;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
