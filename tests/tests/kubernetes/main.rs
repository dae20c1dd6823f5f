//! Maille on a real Kubernetes, with a real kubelet and real pods.
//!
//! Tests begin in the order of their names. Those in `calls` want the machine for themselves, and are the first: so they wait for no other to end.

mod calls;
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
mod rbac;
mod routes;
mod sidecars;
mod sync;
mod workloads;
