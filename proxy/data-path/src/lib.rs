//! The path of a request: from `inbound`, `outbound` or `gateway` through the `router`.

pub mod rate_limit;
pub(crate) mod balance;
pub mod shared;
pub(crate) mod router;
pub mod span_export;
pub mod auth;
pub mod inbound;
pub mod outbound;
pub mod gateway;

#[cfg(test)]
mod pair;
#[cfg(test)]
mod pair_tests;
