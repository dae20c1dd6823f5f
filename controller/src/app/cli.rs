//! The command line: its arguments, its subcommands and its exit codes.

pub(super) mod arguments;
pub(super) mod commands;
pub(super) mod failure;
pub(super) mod inject;
pub(super) mod inspect;
pub(super) mod recover;
pub(super) mod restore;

use std::io::Write;

use super::AppError;

/// Runs a subcommand's async work on the current thread.
fn block_on<T>(work: impl Future<Output = Result<T, AppError>>) -> Result<T, AppError> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().map_err(AppError::Runtime)?;
    runtime.block_on(work)
}

fn print(text: &str) -> Result<(), AppError> {
    let written = std::io::stdout().write_all(text.as_bytes());
    written.map_err(AppError::Output)
}
