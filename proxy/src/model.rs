//! The configuration from the control plane, and the rules that evaluate a request by it. No IO.

pub(crate) mod serialize;
pub(crate) mod host_port;
pub(crate) mod matcher;
pub(crate) mod filter;
pub(crate) mod jwt;
pub(crate) mod password;
pub(crate) mod snapshot;
pub(crate) mod policy;
pub(crate) mod coverage;
pub(crate) mod translate;

#[cfg(test)]
pub(crate) mod testing;
