//! `maille-proxy`: the sidecar, and the agent beside an Envoy or a gRPC program.

use clap::{Args, CommandFactory, Parser, Subcommand};
use maille_proxy::app::{self, Registered};
use maille_proxy::config::{Hosted, InvalidConfig};
use maille_proxy::net::Kept;
use std::fmt::{self, Display};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use xds_api::{duration, stderr};

/// The system's allocator keeps what thousands of connections have left behind; this one gives it back within seconds. Its
/// settings stand in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The configuration cannot be used.
const EXIT_CONFIG: u8 = 2;

/// The sidecar proxy of the Maille service mesh.
#[derive(Debug, Parser)]
#[command(name = "maille-proxy", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the sidecar proxy.
    ///
    /// On SIGTERM or SIGINT, the proxy drains its connections and exits. A second signal makes it
    /// exit immediately.
    Run(Settings),
    /// Run the agent for an Envoy or a proxyless gRPC application.
    ///
    /// The agent does not proxy application traffic. It provides the workload's certificate and
    /// relays xDS requests to the control plane. It listens on the Unix socket agent.socket and on
    /// agent.port, both set in the configuration. It runs until SIGTERM or SIGINT. A second signal
    /// makes it exit immediately.
    Agent {
        #[command(flatten)]
        settings: Settings,
        /// Address of Envoy's admin interface, whose statistics the agent exports at /metrics.
        #[arg(long, default_value = "127.0.0.1:4792", value_name = "ADDRESS")]
        envoy_admin: SocketAddr,
    },
    /// Validate a configuration and print it with defaults applied.
    ///
    /// If the configuration is invalid, prints all errors and exits with code 2.
    CheckConfig(Settings),
    /// Wait until the local sidecar is ready.
    ///
    /// On a host, also waits up to 5 seconds until the workload is registered as healthy, so that
    /// callers can reach it. On timeout, prints what the sidecar is still waiting for and
    /// exits with code 1.
    Await {
        /// How long to wait, such as 500ms, 1.5s or 1m30s.
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::parse)]
        timeout: Duration,
        /// Address of the sidecar's /ready endpoint.
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:4791")]
        address: SocketAddr,
    },
    /// Print the version.
    Version,
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Man {
        /// The directory, which must exist.
        directory: PathBuf,
    },
}

/// The source of the configuration.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Settings {
    /// Path of the YAML configuration file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// YAML configuration as a string, instead of a file. Do not include a join token: every user
    /// on the host can read the command line.
    #[arg(long, value_name = "TEXT")]
    inline: Option<String>,
}

impl Settings {
    fn read(&self) -> Result<Hosted, InvalidConfig> {
        match (&self.config, &self.inline) {
            (Some(path), _) => Hosted::load(path),
            (None, text) => text.as_deref().unwrap_or_default().parse(),
        }
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.config {
            Some(path) => write!(out, "{}", path.display()),
            None => out.write_str("--inline"),
        }
    }
}

fn main() -> ExitCode {
    xds_api::host_names::by_files_and_dns();
    match Arguments::parse().command {
        Command::Run(settings) => {
            // First of all: nobody is to wait for a sidecar whose configuration cannot be used.
            let kept = Kept::take();
            with_config(&settings, Ok, |hosted| {
                ended(app::run_sidecar(hosted, kept))
            })
        }
        Command::Agent {
            settings,
            envoy_admin,
        } => with_config(&settings, Hosted::alone, |config| {
            ended(app::run_agent(config, envoy_admin))
        }),
        Command::CheckConfig(settings) => with_config(&settings, Ok, |hosted| {
            say(io::stdout(), hosted.resolved());
            ExitCode::SUCCESS
        }),
        Command::Await { timeout, address } => match app::wait_until_ready(address, timeout) {
            Ok(Registered::Yes) => ExitCode::SUCCESS,
            Ok(Registered::NotYet) => {
                let warning = "maille-proxy: warning: the sidecar is ready, but its workload is \
                               not registered as healthy yet; check that the application \
                               listens and that a controller is reachable\n";
                say(io::stderr(), warning);
                ExitCode::SUCCESS
            }
            Err(late) => failed(late.into()),
        },
        Command::Man { directory } => {
            let written = clap_mangen::generate_to(Arguments::command(), directory);
            written.map_or_else(|error| failed(error.into()), |()| ExitCode::SUCCESS)
        }
        Command::Version => {
            let version = concat!("maille-proxy ", env!("CARGO_PKG_VERSION"), "\n");
            say(io::stdout(), version);
            ExitCode::SUCCESS
        }
    }
}

fn with_config<T>(
    settings: &Settings,
    take: impl FnOnce(Hosted) -> Result<T, InvalidConfig>,
    act: impl FnOnce(T) -> ExitCode,
) -> ExitCode {
    match settings.read().and_then(take) {
        Ok(config) => act(config),
        Err(invalid) => {
            let text = format!("maille-proxy: invalid configuration in {settings}:\n{invalid}\n");
            say(io::stderr(), text);
            ExitCode::from(EXIT_CONFIG)
        }
    }
}

fn ended(outcome: anyhow::Result<()>) -> ExitCode {
    outcome.map_or_else(failed, |()| {
        stderr::flush();
        ExitCode::SUCCESS
    })
}

fn failed(error: anyhow::Error) -> ExitCode {
    stderr::say_last(&format!("maille-proxy: {error:#}\n"));
    ExitCode::FAILURE
}

/// The exit code holds where nobody reads: `println!` and `eprintln!` would panic.
fn say(mut out: impl Write, text: impl Display) {
    let _nobody_to_tell = write!(out, "{text}");
}
