//! Tests for parsing and storing load reports.
#![allow(clippy::unwrap_used)]

mod reports;
mod windows;
