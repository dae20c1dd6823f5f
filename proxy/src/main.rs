//! `maille-proxy`: the sidecar proxy, the ingress gateway, and the agent for Envoy and proxyless
//! gRPC applications.

use clap::{Args, CommandFactory, Parser, Subcommand};
use maille_proxy::app::{self, HostStartup, Registered};
use proxy_core::config::{InvalidConfig, ProxyConfig};
use proxy_core::util::handover::{self, Detached, StartupGuard};
use std::fmt::{self, Display};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use xds_api::{duration, runtime::stderr};

/// jemalloc returns the memory of thousands of closed connections within seconds, which the system
/// allocator retains. It is configured in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The exit code for an invalid configuration.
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
    Run {
        #[command(flatten)]
        settings: ConfigArgs,
        /// Replace the sidecar that runs with the same dataDir, without refusing a connection.
        ///
        /// This process takes over the listening sockets once it is ready. The other one serves its
        /// open connections for up to an hour, and exits. If this process is not ready within 20
        /// seconds, it exits with code 1 and the other one keeps serving.
        #[arg(long)]
        take_over: bool,
        /// Return once the sidecar has taken over, and leave it running in the background.
        ///
        /// It keeps logging to this command's output, so redirect that to a file.
        #[arg(long, requires = "take_over")]
        background: bool,
    },
    /// Run an ingress gateway.
    ///
    /// The proxy serves the listeners of the Gateway that gateway.name selects in the
    /// configuration. On SIGTERM or SIGINT, it reports that it is not ready, keeps accepting
    /// connections for drainDelay, drains them and exits. A second signal makes it exit
    /// immediately.
    Gateway {
        #[command(flatten)]
        settings: ConfigArgs,
        /// Replace the gateway that runs with the same dataDir, without refusing a connection.
        ///
        /// This process takes over the listening sockets once it is ready, and the other one drains
        /// and exits. If this process is not ready within 20 seconds, it exits with code 1 and the
        /// other one keeps serving. The PID is ignored.
        #[arg(long, value_name = "PID", require_equals = true, value_parser = clap::value_parser!(i32).range(1..))]
        take_over: Option<Option<i32>>,
        /// Return once the gateway has taken over, and leave it running in the background.
        ///
        /// It keeps logging to this command's output, so redirect that to a file.
        #[arg(long, requires = "take_over")]
        background: bool,
    },
    /// Run the agent for an Envoy or a proxyless gRPC application.
    ///
    /// The agent does not proxy application traffic. It provides the workload's certificate and
    /// relays xDS requests to the control plane. It listens on the Unix socket agent.socket and on
    /// agent.port, both set in the configuration. It runs until SIGTERM or SIGINT. A second signal
    /// makes it exit immediately.
    Agent {
        #[command(flatten)]
        settings: ConfigArgs,
        /// Address of Envoy's admin interface, whose statistics the agent exports at /metrics.
        #[arg(long, default_value = "127.0.0.1:4792", value_name = "ADDRESS")]
        envoy_admin: SocketAddr,
    },
    /// Run the node daemon. The chart maille-node does this.
    #[command(hide = true)]
    Node(proxy_node::NodeArgs),
    /// Validate a configuration and print it with defaults applied.
    ///
    /// If the configuration is invalid, prints all errors and exits with code 2.
    CheckConfig(ConfigArgs),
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
struct ConfigArgs {
    /// Path of the YAML configuration file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// YAML configuration as a string, instead of a file. Do not include a join token: every user
    /// on the host can read the command line.
    #[arg(long, value_name = "TEXT")]
    inline: Option<String>,
}

impl ConfigArgs {
    fn read(&self) -> Result<ProxyConfig, InvalidConfig> {
        match (&self.config, &self.inline) {
            (Some(path), _) => ProxyConfig::load(path),
            (None, text) => text.as_deref().unwrap_or_default().parse(),
        }
    }
}

impl fmt::Display for ConfigArgs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.config {
            Some(path) => write!(out, "{}", path.display()),
            None => out.write_str("--inline"),
        }
    }
}

fn main() -> ExitCode {
    xds_api::runtime::nss::use_files_and_dns();
    match Arguments::parse().command {
        Command::Run {
            settings,
            take_over,
            background,
        } => run_proxy(
            &settings,
            ProxyConfig::without_gateway,
            take_over,
            background,
        ),
        Command::Gateway {
            settings,
            take_over,
            background,
        } => {
            let convert = |it: ProxyConfig| Ok(ProxyConfig::Single(it.into_gateway()?.into()));
            run_proxy(&settings, convert, take_over.is_some(), background)
        }
        Command::Agent {
            settings,
            envoy_admin,
        } => {
            let convert = |config: ProxyConfig| config.without_gateway()?.into_single();
            with_config(&settings, convert, |config| {
                exit_code(app::run_agent(config, envoy_admin))
            })
        }
        Command::Node(args) => exit_code(proxy_node::run(&args)),
        Command::CheckConfig(settings) => with_config(&settings, Ok, |config| {
            print(io::stdout(), config.to_yaml());
            ExitCode::SUCCESS
        }),
        Command::Await { timeout, address } => match app::wait_until_ready(address, timeout) {
            Ok(Registered::Yes) => ExitCode::SUCCESS,
            Ok(Registered::NotYet) => {
                let warning = "maille-proxy: warning: the sidecar is ready, but its workload is \
                               not registered as healthy yet; check that the application \
                               listens and that a controller is reachable\n";
                print(io::stderr(), warning);
                ExitCode::SUCCESS
            }
            Err(error) => report_error(error.into()),
        },
        Command::Man { directory } => {
            let result = clap_mangen::generate_to(Arguments::command(), directory);
            result.map_or_else(|error| report_error(error.into()), |()| ExitCode::SUCCESS)
        }
        Command::Version => {
            let version = concat!("maille-proxy ", env!("CARGO_PKG_VERSION"), "\n");
            print(io::stdout(), version);
            ExitCode::SUCCESS
        }
    }
}

fn run_proxy(
    settings: &ConfigArgs,
    convert: fn(ProxyConfig) -> Result<ProxyConfig, InvalidConfig>,
    take_over: bool,
    background: bool,
) -> ExitCode {
    let report = match background.then(handover::detach).transpose() {
        Ok(None) => None,
        Ok(Some(Detached::Daemon(report))) => Some(report),
        Ok(Some(Detached::Parent { is_success: true })) => return ExitCode::SUCCESS,
        Ok(Some(Detached::Parent { is_success: false })) => return ExitCode::FAILURE,
        Err(error) => {
            return report_error(anyhow::Error::new(error).context("cannot run in the background"));
        }
    };
    let startup = HostStartup {
        take_over,
        report,
        guard: StartupGuard::from_env(),
    };
    with_config(settings, convert, |config| {
        exit_code(app::run_proxy(config, startup))
    })
}

fn with_config<T>(
    settings: &ConfigArgs,
    convert: impl FnOnce(ProxyConfig) -> Result<T, InvalidConfig>,
    run: impl FnOnce(T) -> ExitCode,
) -> ExitCode {
    match settings.read().and_then(convert) {
        Ok(config) => run(config),
        Err(invalid) => {
            let text = format!("maille-proxy: invalid configuration in {settings}:\n{invalid}\n");
            print(io::stderr(), text);
            ExitCode::from(EXIT_CONFIG)
        }
    }
}

fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    result.map_or_else(report_error, |()| {
        stderr::flush();
        ExitCode::SUCCESS
    })
}

fn report_error(error: anyhow::Error) -> ExitCode {
    stderr::write_final(&format!("maille-proxy: {error:#}\n"));
    ExitCode::FAILURE
}

/// Writes `text` and ignores errors. On a closed pipe `println!` would panic and change the exit
/// code.
fn print(mut out: impl Write, text: impl Display) {
    let _ignored = write!(out, "{text}");
}
