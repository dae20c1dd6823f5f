//! The resources that users write: their types, and the parser and validator of their manifests.
//!
//! This crate has no IO, and knows one object at a time. Other crates use it through
//! `controller_model`, which stores the objects and checks the references between them.

pub mod limits;
pub mod kinds;
mod name;
pub mod manifest;

pub use kinds::{AnyObject, Kind};
pub use name::{Name, ObjectKey, in_namespace};

#[cfg(any(test, feature = "testing"))]
pub mod testing;
