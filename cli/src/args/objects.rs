//! The arguments of the commands for mesh objects, such as `apply`, `get`, `delete` and `routes`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, Subcommand, ValueEnum};
use cli_core::args::duration;
use cli_core::args::namespace::NamespaceArgs;
use xds_api::generated::maille::v1 as api;

use super::selection::Selection;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ReadConsistency {
    /// A read confirmed by the leader's lease.
    #[default]
    Default,
    /// A read confirmed by a round trip to a quorum.
    Consistent,
    /// A read of the contacted controller's local state. Its age is reported.
    Stale,
}

impl ReadConsistency {
    /// Converts to the API's enum.
    pub fn to_proto(self) -> api::Consistency {
        match self {
            ReadConsistency::Default => api::Consistency::Default,
            ReadConsistency::Consistent => api::Consistency::Consistent,
            ReadConsistency::Stale => api::Consistency::Stale,
        }
    }
}

/// Whether a write is only simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DryRun {
    /// Write.
    None,
    /// Validate each object on its own. Needs only permission to read the objects.
    Client,
    /// Run all checks of a real write, including those of references between objects.
    Server,
}

/// The files of `apply` and `diff`.
#[derive(Args, Debug)]
pub struct Manifests {
    /// A file, a directory (its *.yaml, *.yml and *.json files, sorted by name), or `-` for
    /// standard input. Can be repeated.
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Also read the subdirectories of the directories given with -f.
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// The namespace of objects that specify none, instead of `default`. Objects that specify
    /// another namespace are rejected.
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub namespace: String,
}

/// `maille apply`
#[derive(Args, Debug)]
pub struct Apply {
    #[command(flatten)]
    pub manifests: Manifests,
    /// Validate the objects and show what would change, without writing anything. `--dry-run` alone
    /// is `--dry-run=server`.
    #[arg(long, value_name = "MODE", value_enum, num_args = 0..=1, require_equals = true, default_value = "none", default_missing_value = "server")]
    pub dry_run: DryRun,
    /// Roll out the change in stages, to these percentages of the affected proxies, such as
    /// 10%,50%,100%. The last stage must be 100%. Each stage starts once all proxies of the
    /// previous stage have acknowledged the change. If a proxy rejects the change, or has not
    /// acknowledged it within the --wait timeout (default 60s), the change is rolled back.
    #[arg(long, value_name = "PERCENTAGES", value_delimiter = ',', value_parser = parse_percent, conflicts_with = "dry_run")]
    pub staged: Vec<u32>,
    #[command(flatten)]
    pub wait: Wait,
}

/// `maille diff`
#[derive(Args, Debug)]
pub struct Diff {
    #[command(flatten)]
    pub manifests: Manifests,
    /// The period whose traffic is evaluated, from 10s to 24h. Flows that are older than 15m have
    /// no method and path.
    #[arg(short = 't', long, value_name = "DURATION", default_value = "15m", value_parser = super::traffic::parse_window)]
    pub time_window: u32,
    /// Also show the changes to each xDS resource. `-o json` always has them.
    #[arg(long)]
    pub xds: bool,
}

/// `maille rollout`
#[derive(Args, Debug)]
pub struct Rollout {
    #[command(subcommand)]
    pub command: Option<RolloutCommand>,
}

/// The subcommands of `maille rollout`. Without one, it shows the rollout in progress.
#[derive(Subcommand, Debug)]
pub enum RolloutCommand {
    /// Wait until the rollout ends. Fails if it is rolled back.
    ///
    /// Waits without a limit, unless --timeout is given.
    Status {
        /// With `--watch=false`, show the current stage and exit.
        #[arg(short, long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true")]
        watch: bool,
    },
    /// Roll out the staged change to all proxies.
    Finish(Wait),
    /// Roll back the staged change.
    Abort(Wait),
}

/// The flag that makes a write wait until the proxies have acknowledged it.
#[derive(Args, Clone, Copy, Debug)]
pub struct Wait {
    /// Wait until every connected or registered proxy has acknowledged the change. Fails with the
    /// proxy's error if one rejects the change, or lists the lagging proxies on timeout. A failed
    /// wait does not undo the change, except with --staged. TIMEOUT is a duration such as 30s or
    /// 1m30s (default 60s), after `=` or a space.
    #[arg(long, value_name = "TIMEOUT", num_args = 0..=1, require_equals = true, default_missing_value = "60s", value_parser = duration::positive)]
    pub wait: Option<Duration>,
}

/// Parses a percentage such as `10%`.
fn parse_percent(text: &str) -> Result<u32, String> {
    let number = text
        .strip_suffix('%')
        .and_then(|digits| digits.parse().ok());
    match number {
        Some(percent) if (1..=100).contains(&percent) => Ok(percent),
        _ => Err(format!(
            "`{text}` is not a valid percentage: use 1% to 100%"
        )),
    }
}

/// `maille get`
#[derive(Args, Debug)]
pub struct Get {
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    /// After listing the objects, print each one again when it changes or is deleted.
    #[arg(short, long)]
    pub watch: bool,
    /// Succeed silently if a named object does not exist.
    #[arg(long)]
    pub ignore_not_found: bool,
    /// The consistency level of the read.
    #[arg(long, value_enum, default_value_t)]
    pub consistency: ReadConsistency,
}

/// `maille describe`
#[derive(Args, Debug)]
pub struct Describe {
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub scope: NamespaceArgs,
}

/// `maille explain`
#[derive(Args, Debug)]
pub struct Explain {
    /// A kind, optionally followed by the path of a field, such as `httproute.spec.rules`.
    #[arg(value_name = "KIND[.FIELD]...")]
    pub path: String,
    /// List the names and types of all nested fields, without their descriptions.
    #[arg(long)]
    pub recursive: bool,
}

/// `maille delete`
#[derive(Args, Debug)]
pub struct Delete {
    #[command(flatten)]
    pub selection: Selection,
    /// The namespace [default: that of the kubeconfig context when connecting through Kubernetes,
    /// otherwise `default`]
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub namespace: String,
    /// Show what would be deleted, without deleting anything. `client` and `server` both run all
    /// checks of a real deletion.
    #[arg(long, value_name = "MODE", value_enum, hide_possible_values = true, num_args = 0..=1, require_equals = true, default_value = "none", default_missing_value = "server")]
    pub dry_run: DryRun,
    /// Skip objects that do not exist, instead of failing.
    #[arg(long)]
    pub ignore_not_found: bool,
    #[command(flatten)]
    pub wait: Wait,
}

/// `maille routes`
#[derive(Args, Debug)]
pub struct Routes {
    /// Show only the routes of this service: `api` or `svc/api`. Use `<namespace>/<service>` for a
    /// service in another namespace.
    #[arg(value_name = "SERVICE")]
    pub service: Option<String>,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    /// Group all requests by gRPC method or path template, instead of listing rules.
    #[arg(long)]
    pub by_path: bool,
    #[command(flatten)]
    pub window: super::traffic::WindowArgs,
}
