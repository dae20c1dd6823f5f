//! Tests of determinism: every log yields the same bytes, whether replayed or loaded from a
//! snapshot.
#![allow(clippy::unwrap_used)]

mod acme;
mod apply;
mod faults;
mod gateway;
mod golden;
mod hosts;
mod key_sets;
mod mtls_port;
mod observe;
mod pod_checkpoint;
mod pods;
mod properties;
mod revocation;
mod rollout;
mod stopped_hosts;
mod trust;
mod upgrade;
