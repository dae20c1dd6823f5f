//! The harness of the end-to-end tests and benchmarks: real processes, mesh-unaware applications,
//! and load that is counted at those applications. Modules are listed leaves first.

pub mod wait;

pub mod subset;

pub mod tier;

pub mod ports;

pub mod binaries;

pub mod guide;

pub mod process;

pub mod clock;
pub mod company_ca;

pub mod vault;

pub mod help;

pub mod proc_stats;

mod clients;

mod servers;

pub mod cluster;

pub mod identity;

pub mod tls_config;

pub mod fleet;

pub mod reporters;

pub mod grpc_stream;
pub mod xds_stream;
pub mod simulation;

pub mod sidecar;

pub mod mesh;

pub mod dashboard;

pub mod gateway;

pub mod grpc_apps;

pub mod hosts;

pub mod guest;

pub mod kubernetes;

pub mod lifecycle;

pub mod bug_report;
pub mod check;
pub use clients::{admin, client, load};
pub use servers::authorizer;
pub use servers::{application, backend, collector, dns, issuer, opaque, replica, tls, wire};
