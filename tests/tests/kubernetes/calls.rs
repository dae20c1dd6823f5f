//! Callers call all the while, and whatever happens costs none of their calls. For that these tests have the machine to themselves.

mod envoy;
mod faults;
pub(crate) mod getting_started;
