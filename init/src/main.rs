//! `maille-init`: reads the command line, does one thing, and ends with a documented exit code. A container runtime calls it as a plugin.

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
    error::Failure,
    ready,
};

/// How often it is said why the proxy is not ready.
const INTERVAL: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    let variable = |name: &str| env::var(name).ok();
    // Plugins have no arguments.
    if let Some(command) = variable(cni::COMMAND) {
        let answer = cni::answer(&command, variable, io::stdin());
        say(io::stdout(), answer.data);
        return ExitCode::from(answer.code);
    }
    let line = CommandLine::parse();
    let tell = |text: &str| say(io::stderr(), format!("maille-init: {text}\n"));
    let done = match &line.command {
        Some(Command::Cni(node)) => cni::installer::run(node, tell),
        Some(Command::Man { directory }) => write_man_pages(directory),
        None => apply::run(&line.args),
    };
    match done {
        Ok(outcome) => {
            for note in &outcome.notes {
                tell(note);
            }
            say(io::stdout(), &outcome.data);
            if line.await_proxy {
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, line.args.metrics_port));
                ready::wait_until_ready(address, INTERVAL, tell);
            }
            ExitCode::from(outcome.code)
        }
        Err(failure) => {
            tell(&format!("{failure}\n{}", failure.remedy()));
            ExitCode::from(failure.exit_code())
        }
    }
}

fn write_man_pages(directory: &Path) -> Result<apply::Outcome, Failure> {
    clap_mangen::generate_to(CommandLine::command(), directory).map_err(|source| Failure::Io {
        what: format!("cannot write the man pages to {}", directory.display()),
        source,
    })?;
    Ok(apply::Outcome::default())
}

/// The exit code holds where nobody reads: `print!` and `eprintln!` would panic.
fn say(mut out: impl Write, text: impl Display) {
    let _nobody_to_tell = write!(out, "{text}");
}
