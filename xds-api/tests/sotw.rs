//! State-of-the-world xDS: one test per protocol rule, and property tests.

#![allow(clippy::unwrap_used)]

#[path = "delta/mesh.rs"]
mod mesh;
#[path = "sotw/random.rs"]
mod random;
#[path = "sotw/contents.rs"]
mod contents;
#[path = "sotw/script.rs"]
mod script;
#[path = "sotw/subscriptions.rs"]
mod subscriptions;
#[path = "sotw/versions.rs"]
mod versions;
