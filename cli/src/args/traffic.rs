//! The arguments of the commands that show traffic.

use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};
use cli_core::args::duration;
use cli_core::args::filter::{PeerArgs, StatusFilter, parse_path};
use cli_core::args::namespace::NamespaceArgs;
use cli_core::args::resource::Resource;
use xds_api::traffic::{ERROR_REASONS, HISTORY_SECONDS, MAX_TAP_EVENTS_PER_SECOND};

/// `maille stat`
#[derive(Args, Debug)]
pub struct Stat {
    /// The kind to group by: service, deployment, statefulset, daemonset, job, pod, workload or
    /// namespace. Append `/NAME` to show only one, or give any name that --to accepts.
    #[arg(value_name = "KIND[/NAME]", default_value = "service", value_parser = Resource::parse_target)]
    pub what: Resource,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    #[command(flatten)]
    pub peers: PeerArgs,
    /// Show the traffic that each resource receives or sends [default: outbound for `workload` and
    /// with --to, otherwise inbound]
    #[arg(long)]
    pub direction: Option<Direction>,
    #[command(flatten)]
    pub window: WindowArgs,
}

/// `maille edges`
#[derive(Args, Debug)]
pub struct Edges {
    /// Show only the edges of this resource, such as `deploy/web`. With `pod`, show single pods
    /// instead of their Deployments.
    #[arg(value_name = "RESOURCE", value_parser = Resource::parse_target)]
    pub target: Option<Resource>,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    #[command(flatten)]
    pub peers: PeerArgs,
    /// Show only plaintext traffic to meshed workloads, which strict mTLS rejects.
    #[arg(long)]
    pub plaintext: bool,
    #[command(flatten)]
    pub window: WindowArgs,
}

/// `maille authz`
#[derive(Args, Debug)]
pub struct Authz {
    #[command(subcommand)]
    pub action: Option<AuthzAction>,
    /// Show only traffic to this resource, such as `deploy/api` or `svc/api`.
    #[arg(value_name = "RESOURCE", value_parser = Resource::parse_target)]
    pub target: Option<Resource>,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    /// Show only traffic from this resource: [NAMESPACE/][KIND/]NAME.
    #[arg(long, value_name = "RESOURCE", value_parser = Resource::parse_named)]
    pub from: Option<Resource>,
    #[command(flatten)]
    pub window: WindowArgs,
}

/// The subcommands of `maille authz`.
#[derive(Subcommand, Debug)]
pub enum AuthzAction {
    /// Print the least-privilege policies that admit the observed traffic.
    ///
    /// Traffic that is denied now stays denied. Review the result: a client that was idle during
    /// the window is missing. Example: `maille authz suggest -n shop -t 24h > policies.yaml`
    Suggest(AuthzSuggest),
}

/// `maille authz suggest`
#[derive(Args, Debug)]
pub struct AuthzSuggest {
    /// Suggest policies only for this resource, such as `deploy/api`.
    #[arg(value_name = "RESOURCE", value_parser = Resource::parse_target)]
    pub target: Option<Resource>,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    /// Restrict clients to ports, but not to methods and paths.
    #[arg(long)]
    pub ports_only: bool,
    /// Also admit the observed plaintext traffic. It has no identity, so those rules admit anyone.
    #[arg(long)]
    pub allow_plaintext: bool,
    /// Print the policies in audit mode, in which they deny nothing.
    #[arg(long)]
    pub audit: bool,
    /// The time window, from 10s to 24h. A client that was last seen over 15 minutes ago gets
    /// whole ports, because older traffic has no paths.
    #[arg(short = 't', long, value_name = "DURATION", default_value = "15m", value_parser = parse_window)]
    pub time_window: u32,
}

/// `maille tap`
#[derive(Args, Debug)]
pub struct Tap {
    #[command(flatten)]
    pub selection: TapSelection,
    /// The most events to show each second. Further ones are counted as dropped.
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_TAP_EVENTS_PER_SECOND)))]
    pub max_rps: u32,
    /// Exit after this many events.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
}

/// The traffic that `maille tap` and `maille top` watch.
#[derive(Args, Debug)]
pub struct TapSelection {
    /// The workloads whose sidecars to watch, such as `deploy/web`, or `svc/api` for a Service's
    /// endpoints [default: the whole namespace]
    #[arg(value_name = "RESOURCE", value_parser = Resource::parse_target)]
    pub target: Option<Resource>,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    #[command(flatten)]
    pub peers: PeerArgs,
    /// Watch only one direction [default: outbound with --to, inbound with --from or for a Service,
    /// otherwise both]
    #[arg(long)]
    pub direction: Option<Direction>,
    /// Show only these results, comma-separated: an HTTP status (503), a class (5xx), a gRPC status
    /// (UNAVAILABLE), or `error` for all that `maille stat` lists as errors.
    #[arg(long, value_delimiter = ',', value_parser = StatusFilter::parse)]
    pub status: Vec<StatusFilter>,
    /// Show only traffic that a proxy failed or denied for this reason. For a named resource, also
    /// watches its callers.
    #[arg(long, value_parser = PossibleValuesParser::new(ERROR_REASONS))]
    pub reason: Option<String>,
    /// Show only requests that took at least this long, such as 500ms.
    #[arg(long, value_name = "DURATION", value_parser = duration::positive)]
    pub slower_than: Option<Duration>,
    /// Show only traffic that a policy denied.
    #[arg(long)]
    pub denied: bool,
    /// Show only requests whose path starts with this.
    #[arg(long, value_name = "PREFIX", value_parser = parse_path)]
    pub path: Option<String>,
    /// Show only requests with this method.
    #[arg(long)]
    pub method: Option<String>,
    /// Exit after this time.
    #[arg(long, value_name = "DURATION", value_parser = duration::positive)]
    pub duration: Option<Duration>,
}

/// `maille dashboard`
#[derive(Args, Debug)]
pub struct Dashboard {
    /// The loopback port to listen on [default: a free one]
    #[arg(short, long, default_value_t = 0, hide_default_value = true)]
    pub port: u16,
}

/// The flag that selects a time window.
#[derive(Args, Clone, Copy, Debug)]
pub struct WindowArgs {
    /// The time window, from 10s to 24h.
    #[arg(short = 't', long, value_name = "DURATION", default_value = "1m", value_parser = parse_window)]
    pub time_window: u32,
}

/// The direction of traffic, relative to the selected resources.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Inbound,
    Outbound,
}

pub(super) fn parse_window(text: &str) -> Result<u32, String> {
    let seconds = Some(duration::seconds(text)?).filter(|it| HISTORY_SECONDS.contains(it));
    seconds.ok_or_else(|| "the window must be from 10s to 24h".to_owned())
}
