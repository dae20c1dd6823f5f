//! The `maille` CLI: the command line and the commands. The demo, the dashboard, the charts and the
//! Linkerd translation are nested crates.
//!
//! Modules are listed leaves first, and each uses only those above it. The CLI contains no
//! controller, proxy or init code: it uses the admin API, and starts the other binaries from its
//! own directory.

mod util;

pub mod args;

mod inject;
mod claims;
mod selectors;
mod names;

mod convergence;
mod peer_trust;
mod objects;

pub mod plugin;

mod sidecars;

mod commands;

pub use commands::run;
