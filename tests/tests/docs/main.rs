//! Documentation tests: commands run, examples are valid, links resolve, and the CLI reference
//! matches the binaries.

mod benchmark_rows;
mod cli_reference;
mod chart_versions;
mod commands;
mod examples;
mod links;
mod page;
mod production;
mod releases;
