//! End-to-end tests on a real Kubernetes cluster, with a real kubelet and pods.
//!
//! Tests start in name order. Those in `calls` need the machine to themselves, and sort first so
//! that they wait for no other test. `catalog_of_workloads` is the longest, and comes next.

mod calls;
mod catalog_of_workloads;
mod check;
mod cli;
mod cni;
mod demo;
mod endpoints;
mod smoke;
mod hosts;
mod identity;
mod injection;
mod install;
mod members;
mod policies;
mod rbac;
mod routes;
mod sidecars;
mod sync;
mod traffic;
