//! The parts that the `proxies` and `gateway` benchmarks share. Both read these variables:
//!
//! - `CASES` selects rows, separated by commas. `minimal` stands for the loads with the smallest
//!   requests, and `ordinary` for those with real headers and bodies.
//! - `CHART` is a path in the repository, which receives a chart of the ordinary loads.
//! - `PEERS` selects the other proxies, separated by commas. An empty value selects none.
//! - `ROUNDS` is the number of rounds in which the contenders take turns.
//! - `BASELINE_BIN` adds other builds as the contenders `baseline-1` and so on. It lists absolute
//!   paths of directories with a `maille-proxy` and a `maille-controller`, separated by `:`.

pub(crate) mod settings;
pub(crate) mod table;
mod chart;
pub(crate) mod policy;
pub(crate) mod envoy;
mod origin;
mod requests;
mod generator;
pub(crate) mod contender;
pub(crate) mod ordinary;
