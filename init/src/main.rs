//! The `maille-init` binary. Runs one action or CNI call, and exits with a documented code.

use std::{
    env,
    fmt::Display,
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use clap::{CommandFactory, Parser};
use maille_init::{
    apply,
    args::{Command, CommandLine},
    cni,
    error::InitError,
    ready,
};

/// How often to log why the proxy is not ready.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let env_var = |name: &str| env::var(name).ok();
    // A CNI plugin gets no arguments.
    if let Some(command) = env_var(cni::COMMAND) {
        let outcome = cni::handle(&command, env_var, io::stdin());
        write_output(io::stdout(), outcome.stdout);
        return ExitCode::from(outcome.code);
    }
    let cli = CommandLine::parse();
    let log = |text: &str| write_output(io::stderr(), format!("maille-init: {text}\n"));
    let result = match &cli.command {
        Some(Command::Cni(node)) => cni::installer::run(node, log),
        Some(Command::Man { directory }) => write_man_pages(directory),
        None => apply::run(&cli.args),
    };
    match result {
        Ok(outcome) => {
            for note in &outcome.notes {
                log(note);
            }
            write_output(io::stdout(), &outcome.stdout);
            if cli.await_proxy {
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, cli.args.metrics_port));
                ready::wait_until_ready(address, LOG_INTERVAL, log);
            }
            ExitCode::from(outcome.code)
        }
        Err(error) => {
            log(&format!("{error}\n{}", error.hint()));
            ExitCode::from(error.exit_code())
        }
    }
}

fn write_man_pages(directory: &Path) -> Result<apply::Outcome, InitError> {
    let context = format!("cannot write the man pages to {}", directory.display());
    clap_mangen::generate_to(CommandLine::command(), directory).map_err(InitError::io(context))?;
    Ok(apply::Outcome::default())
}

/// Ignores write errors, so that a closed pipe keeps the exit code. `print!` would panic.
fn write_output(mut out: impl Write, text: impl Display) {
    let _ignored = write!(out, "{text}");
}
