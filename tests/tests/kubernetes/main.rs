//! End-to-end tests on a real Kubernetes cluster, with a real kubelet and pods.
//!
//! The tests in `calls` need the machine to themselves, so `tests/run` runs them first, one at a
//! time. `tests/units.yaml` says which tests CI runs.

mod bug_report;
mod calls;
mod catalog_of_workloads;
mod cert_manager;
mod check;
mod cli;
mod cni;
mod delivery;
mod demo;
mod endpoints;
mod external_ca;
mod gateway_pods;
mod smoke;
mod hosts;
mod identity;
mod ingress;
mod injection;
mod install;
mod lifecycle;
mod members;
mod migration;
mod network_policies;
mod outage;
mod peering;
mod platform;
mod policies;
mod rbac;
mod review;
mod routes;
mod sidecars;
mod sync;
mod traffic;
