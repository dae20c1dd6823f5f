//! The `maille-init` binary. Runs one action or CNI call, and exits with a documented code.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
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
    namespace, ready, sandbox, watch,
};
use signal_hook::consts::SIGTERM;
use signal_hook::flag::register_conditional_shutdown;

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
    exit_on_sigterm();
    let cli = CommandLine::parse();
    let log = |text: &str| write_output(io::stderr(), format!("maille-init: {text}\n"));
    let proxy = SocketAddr::from((Ipv4Addr::LOCALHOST, cli.args.metrics_port));
    let result = match &cli.command {
        Some(Command::Cni(node)) => cni::installer::run(node, log),
        Some(Command::CniRepair) => cni::repair::run(log),
        Some(Command::Watch) => Err(watch::run(log)),
        Some(Command::Man { directory }) => write_man_pages(directory),
        Some(Command::Gate { labels }) => {
            ready::wait_at_gate(proxy, labels, LOG_INTERVAL, log);
            Ok(apply::Outcome::default())
        }
        Some(Command::Sandbox(args)) => Err(sandbox::run(args)),
        None => enter_namespace(cli.netns.as_deref())
            .and_then(|()| watch::run_and_record(cli.args.clone(), log)),
    };
    match result {
        Ok(outcome) => {
            for note in &outcome.notes {
                log(note);
            }
            write_output(io::stdout(), &outcome.stdout);
            if cli.await_proxy {
                ready::wait_until_ready(proxy, LOG_INTERVAL, log);
            }
            ExitCode::from(outcome.code)
        }
        Err(error) => {
            log(&format!("{error}\n{}", error.hint()));
            ExitCode::from(error.exit_code())
        }
    }
}

/// A container's first process ignores a signal without a handler, so a pod that is deleted while it
/// waits for its proxy would use up its grace period.
fn exit_on_sigterm() {
    let always = Arc::new(AtomicBool::new(true));
    register_conditional_shutdown(SIGTERM, 128 + SIGTERM, always).ok();
}

fn enter_namespace(path: Option<&Path>) -> Result<(), InitError> {
    let Some(path) = path else { return Ok(()) };
    let context = format!("cannot enter the network namespace {}", path.display());
    namespace::enter(path).map_err(InitError::io(context))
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
