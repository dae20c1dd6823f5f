//! The documentation is true: its commands run, its examples are valid, its links resolve, and the
//! CLI reference matches the binaries.

mod cli_reference;
mod commands;
mod examples;
mod links;
mod page;
