//! The wire protocols: TLS, HTTP, `maille/1` and opaque TCP, and their detection.

pub(crate) mod h1_syntax;
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod tcp;
pub(crate) mod detect;
pub(crate) mod http;

#[cfg(test)]
pub(crate) mod testing;
