//! Entry point of `maille`: parses the command line, runs one command and maps its result to an
//! exit code. kubectl runs this binary under other names.

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{eprint_failure, print_data};
use maille::args::{Arguments, groups, line};
use maille::plugin;

fn main() -> ExitCode {
    xds_api::runtime::nss::use_files_and_dns();
    let program = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&program).file_name().unwrap_or_default();
    let outcome = if name == plugin::COMPLETION_NAME {
        let words = std::env::args_os().skip(1);
        let words: Vec<String> = words
            .map(|word| word.to_string_lossy().into_owned())
            .collect();
        print_data(&plugin::completions(&words))
    } else {
        run(name == plugin::PLUGIN_NAME)
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprint_failure(&failure);
            ExitCode::from(failure.code())
        }
    }
}

fn run(is_plugin: bool) -> Outcome {
    let mut command = Arguments::command();
    if is_plugin {
        command = command.bin_name("kubectl maille");
    }
    let parsed = line::parse(&groups::with_grouped_help(command), std::env::args_os());
    let mut arguments = parsed.unwrap_or_else(|error| error.exit());
    arguments.global.cluster.is_requested = is_plugin || arguments.command.needs_kubernetes();
    // One thread suffices, because the CLI mostly waits. Demo applications start any others they
    // need.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(maille::run(arguments))
}
