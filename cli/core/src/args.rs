//! The flags and value parsers that several crates of the CLI use.

pub mod duration;
pub mod connection;
pub mod namespace;
pub mod resource;
pub mod filter;
