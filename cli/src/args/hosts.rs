//! The arguments of `maille maintenance`, and the terms of a join token.

use std::time::Duration;

use clap::{Args, Subcommand};
use cli_core::args::duration;

/// `maille maintenance`
#[derive(Args, Debug)]
pub struct Maintenance {
    #[command(subcommand)]
    pub action: MaintenanceAction,
}

/// The subcommands of `maille maintenance`.
#[derive(Debug, Subcommand)]
pub enum MaintenanceAction {
    /// Take a host out of its Services, and wait until its requests and connections have ended.
    Start {
        #[command(flatten)]
        host: HostName,
        /// The reason, which `maille get`, `maille why` and the dashboard show.
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Put a host back into its Services.
    End {
        #[command(flatten)]
        host: HostName,
    },
}

/// The host of a maintenance command.
#[derive(Args, Debug)]
pub struct HostName {
    /// The host's workload name, as shown by `maille get workloads`.
    pub name: String,
    /// The host's namespace [default: that of the kubeconfig context when connecting through
    /// Kubernetes, otherwise `default`]
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub namespace: String,
    /// How long to wait for the proxies and for open requests. 0s does not wait.
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = duration::or_zero)]
    pub wait: Duration,
}

/// The conditions under which a join token admits hosts.
#[derive(Args, Debug)]
#[group(id = "terms", multiple = true, conflicts_with = "controller")]
pub struct JoinTerms {
    /// Admit many hosts, such as those of an autoscaling group. Needs `--label`.
    #[arg(long, requires = "labels")]
    pub reusable: bool,
    /// The number of hosts that a reusable token admits over its lifetime.
    #[arg(
        long,
        default_value_t = 10_000,
        value_name = "COUNT",
        requires = "reusable",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub max_hosts: u32,
    /// A label that every host gets. Hosts can add no others. Can be repeated. Without any, a host
    /// keeps the labels with which it first registers.
    #[arg(short = 'l', long = "label", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub labels: Vec<(String, String)>,
    /// A network from which hosts may join, as the controllers see it. Can be repeated.
    #[arg(long = "network", value_name = "CIDR", value_delimiter = ',')]
    pub networks: Vec<String>,
    /// Also require a JWT with this `iss`, which a host reads from its `joinJwtFile`.
    #[arg(long, value_name = "URL", requires_all = ["reusable", "jwt_audience", "jwt_claims"])]
    pub jwt_issuer: Option<String>,
    /// The JWT's audience.
    #[arg(long, value_name = "TEXT", requires = "jwt_issuer")]
    pub jwt_audience: Option<String>,
    /// A claim that names the group of hosts. Can be repeated, and all must match.
    #[arg(
        long = "jwt-claim",
        value_name = "NAME=VALUE",
        requires = "jwt_issuer",
        value_parser = parse_pair
    )]
    pub jwt_claims: Vec<(String, String)>,
    /// The URL of the issuer's JWK Set [default: by OpenID Connect discovery]
    #[arg(long, value_name = "URL", requires = "jwt_issuer")]
    pub jwks_url: Option<String>,
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text
        .split_once('=')
        .ok_or("expected a name, `=` and a value")?;
    Ok((key.to_owned(), value.to_owned()))
}
