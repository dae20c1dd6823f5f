//! End-to-end tests of the mesh with real processes, one file for each property.
//!
//! `tests/units.yaml` says which tests need other programs, and which of them CI runs.

#![allow(clippy::unwrap_used)]

#[macro_use]
mod kinds;

mod accidents;
mod clients;
mod telemetry;
mod security;
mod routing;
mod resource_limits;
mod fleet;
mod gateway;
mod generated;
mod check;
mod cli;
mod clocks;
mod controllers;
mod grpc;
mod hosts;
mod input;
mod peering;
mod policies;
mod redirected;
mod settings;
mod shared_host;
mod prometheus;
mod traffic;
