//! The controller process: its command line, and the wiring of all components in startup order.

mod cli;
mod start;
mod controller;
mod shutdown;
mod gauges;
mod heap;
mod readiness;
mod signals;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use xds_api::runtime::stderr;

use cli::arguments::Arguments;
use cli::commands;
pub use cli::failure::{AppError, EXIT_CODES};
pub use start::raft_options::RaftOptions;

/// Runs the command line and returns the exit code.
pub fn main() -> ExitCode {
    exit_code(commands::dispatch(Arguments::parse().command))
}

/// Runs `maille-controller run --config <config>` with custom Raft options.
pub fn run(config: &Path, options: RaftOptions) -> ExitCode {
    exit_code(commands::run(config, options))
}

fn exit_code(outcome: Result<(), AppError>) -> ExitCode {
    match outcome {
        Ok(()) => {
            stderr::flush();
            ExitCode::SUCCESS
        }
        Err(failure) => {
            report(&failure);
            failure.exit_code()
        }
    }
}

/// Prints an error with one line per cause, skipping a cause that repeats the previous message.
fn report(failure: &AppError) {
    let mut previous = failure.to_string();
    let mut report = format!("error: {previous}\n");
    let mut cause = failure.source();
    while let Some(source) = cause {
        let text = source.to_string();
        if !previous.contains(&text) {
            report.push_str(&format!("  because: {text}\n"));
        }
        previous = text;
        cause = source.source();
    }
    stderr::write_final(&report);
}
