//! The path of a request: from `inbound`, `outbound` or `gateway` through the `router`.

pub(crate) mod rate_limit;
pub(crate) mod balance;
pub(crate) mod shared;
pub(crate) mod router;
pub(crate) mod span_export;
pub(crate) mod auth;
pub(crate) mod inbound;
pub(crate) mod outbound;
pub(crate) mod gateway;

#[cfg(test)]
mod pair;
#[cfg(test)]
mod pair_tests;
