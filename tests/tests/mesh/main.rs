//! The mesh as a whole, by real processes: one file for each thing that must hold.

#![allow(clippy::unwrap_used)]

#[macro_use]
mod kinds;

mod access_log;
mod administrators;
mod agents;
mod authorization;
mod balancing;
mod bounds;
mod calls;
mod changes;
mod connections;
mod cors;
mod cut_off;
mod ejection;
mod forming;
mod grpc;
mod history;
mod lapsed;
mod live;
mod loads;
mod logs;
mod matches;
mod members;
mod mirrors;
mod offers;
mod opaque;
mod parents;
mod pressure;
mod recovery;
mod redirected;
mod refusals;
mod relocation;
mod retries;
mod revocation;
mod rollouts;
mod rotation;
mod scenarios;
mod secrets;
mod services;
mod settings;
mod shared_host;
mod stale_reads;
mod standing;
mod statistics;
mod timeouts;
mod told;
mod weights;
mod wrong_controllers;
mod wrong_input;
