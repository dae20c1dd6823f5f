//! The arguments of `maille envoy`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cli_core::args::duration;

/// `maille envoy`
#[derive(Args, Debug)]
pub struct Envoy {
    #[command(subcommand)]
    pub action: EnvoyAction,
}

/// The subcommands of `maille envoy`.
#[derive(Debug, Subcommand)]
pub enum EnvoyAction {
    /// Print the Envoy bootstrap configuration.
    ///
    /// Envoy uses it to join the mesh through a running `maille-proxy agent`. The output is YAML,
    /// or JSON with `-o json`.
    Bootstrap(EnvoyBootstrap),
    /// Run Envoy in the mesh.
    ///
    /// Starts the agent, then starts Envoy once the agent has a certificate. Exits with Envoy's
    /// exit code.
    Run(Run),
}

/// The inputs of the bootstrap config.
#[derive(Args, Clone, Debug)]
pub struct EnvoyBootstrap {
    /// The sidecar or agent configuration file (YAML).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The service account of the workload's identity [default: from the running agent's
    /// certificate, or from the join token]
    #[arg(long, value_name = "NAME")]
    pub service_account: Option<String>,
    /// The loopback port for Envoy's readiness and statistics.
    #[arg(long, default_value_t = 4792, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub admin_port: u16,
}

/// `maille envoy run`
#[derive(Args, Clone, Debug)]
pub struct Run {
    #[command(flatten)]
    pub bootstrap: EnvoyBootstrap,
    /// The Envoy binary [default: `envoy` from $PATH]
    #[arg(long, value_name = "PATH")]
    pub envoy: Option<PathBuf>,
    /// How long connections may drain after a configuration change, a revocation or a shutdown
    /// signal, such as 10s or 2m.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = seconds)]
    pub drain_time: Duration,
    /// Number of Envoy worker threads.
    #[arg(long, default_value_t = 1, value_name = "THREADS", value_parser = clap::value_parser!(u32).range(1..))]
    pub concurrency: u32,
    /// Extra arguments for Envoy. They override the arguments that Maille sets.
    #[arg(last = true, value_name = "ARGUMENT")]
    pub arguments: Vec<OsString>,
}

/// Parses a drain time. Envoy takes whole seconds.
fn seconds(text: &str) -> Result<Duration, String> {
    /// Envoy's own default. A longer time would only keep revoked connections open.
    const MAX_SECONDS: u32 = 600;
    match duration::seconds(text)? {
        seconds @ 1..=MAX_SECONDS => Ok(Duration::from_secs(seconds.into())),
        _ => Err("must be from 1s to 10m".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_time_is_whole_seconds() {
        for (text, expected) in [
            ("10s", Some(10)),
            ("2m", Some(120)),
            ("5", Some(5)),
            ("0s", None),
            ("11m", None),
            ("1.5s", Some(2)),
            ("s", None),
            ("500ms", Some(1)),
        ] {
            let found = seconds(text).ok().map(|found| found.as_secs());
            assert_eq!(found, expected, "{text}");
        }
    }
}
