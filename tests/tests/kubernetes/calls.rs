//! Tests that no request fails under continuous traffic. They need the machine to themselves.

mod envoy;
mod faults;
pub(crate) mod getting_started;
