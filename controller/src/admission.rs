//! Sidecars for pods: what the API server asks when a pod is made, and the same for files.
//!
//! `inject` and `uninject` are pure: a pod's JSON in, a pod's JSON and the patch that says the same out. Fields that nobody here knows stay as they
//! are. `settings` is one table of everything that can be set on a pod or its namespace; `files` does to workloads in YAML what the webhook does to
//! pods; `server` is the webhook, which answers from what this controller knows: it takes neither a leader nor a majority.

mod conflicts;
mod containers;
mod patch;
mod envoy;
mod events;
mod files;
mod inject;
mod annotations;
mod order;
mod undo;
mod pre_stop;
mod probes;
mod proxy_config;
mod resources;
mod review;
mod limits;
mod server;
mod settings;
mod skip;
mod uninject;
mod update;

pub use files::{InjectFileError, InjectionReport, inject_file, uninject_file};
pub use inject::{InjectOutcome, InjectionContext, Injector};
pub use server::{AdmissionMetrics, AdmissionServer};
pub use settings::{SettingError, settings_help};
pub use skip::SkipReason;
pub use uninject::uninject;

#[cfg(test)]
mod tests;
