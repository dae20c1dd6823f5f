//! Command lines about the mesh's objects: `apply`, `get`, `delete`, `routes`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use xds_api::generated::maille::v1 as api;

/// Which namespace is meant.
#[derive(Args, Clone, Debug)]
pub struct Scope {
    /// The namespace [default: that of the kubeconfig context when connecting through Kubernetes,
    /// otherwise `default`]
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME",
        conflicts_with = "all_namespaces"
    )]
    pub namespace: String,
    /// Include all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

impl Scope {
    /// Where was looked, in a sentence.
    pub fn place(&self) -> &str {
        match self.all_namespaces {
            true => "any namespace",
            false => &self.namespace,
        }
    }

    /// What is said of a list that is empty.
    pub fn nothing(&self) -> String {
        let more = match self.all_namespaces {
            true => "",
            false => "; use -A to search all namespaces",
        };
        format!("nothing found in {}{more}", self.place())
    }
}

/// How fresh an answer must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Freshness {
    /// A read confirmed by the leader's lease.
    #[default]
    Default,
    /// A read confirmed by a round trip to a quorum.
    Consistent,
    /// A read of the contacted controller's local state. Its age is reported.
    Stale,
}

impl Freshness {
    /// The same on the wire.
    pub fn to_wire(self) -> api::Consistency {
        match self {
            Freshness::Default => api::Consistency::Default,
            Freshness::Consistent => api::Consistency::Consistent,
            Freshness::Stale => api::Consistency::Stale,
        }
    }
}

/// `maille apply`
#[derive(Args, Debug)]
pub struct Apply {
    /// A file, a directory (its *.yaml, *.yml and *.json files, sorted by name), or `-` for
    /// standard input. Can be repeated.
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Validate the objects and show what would change, without writing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Roll out the change in stages, to these percentages of the affected proxies, such as
    /// 10%,50%,100%. The last stage must be 100%. Each stage starts once all proxies of the
    /// previous stage have acknowledged the change. If a proxy rejects the change, or has not
    /// acknowledged it within the --wait timeout (default 60s), the change is rolled back.
    #[arg(long, value_name = "PERCENTAGES", value_delimiter = ',', value_parser = share, conflicts_with = "dry_run")]
    pub staged: Vec<u32>,
    #[command(flatten)]
    pub wait: Wait,
}

/// `maille diff`
#[derive(Args, Debug)]
pub struct Diff {
    /// A file, a directory (its *.yaml, *.yml and *.json files, sorted by name), or `-` for
    /// standard input. Can be repeated.
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
}

/// `maille rollout`
#[derive(Args, Debug)]
pub struct Rollout {
    #[command(subcommand)]
    pub command: Option<RolloutCommand>,
}

/// What is done with the rollout that is under way; without one it is shown.
#[derive(Subcommand, Debug)]
pub enum RolloutCommand {
    /// Roll out the staged change to all proxies.
    Finish(Wait),
    /// Roll back the staged change.
    Abort(Wait),
}

/// Whether a write is done when it is agreed, or when it is live.
#[derive(Args, Clone, Copy, Debug)]
pub struct Wait {
    /// Wait until every connected or registered proxy has acknowledged the change. Fails with the
    /// proxy's error if one rejects the change, or lists the lagging proxies on timeout. A failed
    /// wait does not undo the change, except with --staged. TIMEOUT is a number followed by s, m or
    /// h (default 60s).
    #[arg(long, value_name = "TIMEOUT", num_args = 0..=1, require_equals = true, default_missing_value = "60s", value_parser = span)]
    pub wait: Option<Duration>,
}

/// Reads `10%`.
fn share(text: &str) -> Result<u32, String> {
    let number = text
        .strip_suffix('%')
        .and_then(|digits| digits.parse().ok());
    match number {
        Some(share) if (1..=100).contains(&share) => Ok(share),
        _ => Err(format!(
            "`{text}` is not a valid percentage: use 1% to 100%"
        )),
    }
}

/// Reads `90s`, `2m` or `1h`.
pub(super) fn span(text: &str) -> Result<Duration, String> {
    let wrong = || {
        format!(
            "`{text}` is not a valid duration: use a positive number followed by s, m or h, such as 90s"
        )
    };
    let digits = text.trim_end_matches(['s', 'm', 'h']);
    let factor = match &text[digits.len()..] {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        _ => return Err(wrong()),
    };
    // Larger ones could not be added to the time that it is now.
    let number: u32 = digits.parse().map_err(|_| wrong())?;
    match u64::from(number) * factor {
        0 => Err(wrong()),
        seconds => Ok(Duration::from_secs(seconds)),
    }
}

/// `maille get`
#[derive(Args, Debug)]
pub struct Get {
    /// The kind, as a singular, plural or short name (`service`, `services`, `svc`), or `all`.
    /// `svc/web` is the same as `svc web`.
    #[arg(value_name = "KIND")]
    pub kind: String,
    /// The object's name. By default, all objects of the kind are listed.
    #[arg(value_name = "NAME", default_value = "", hide_default_value = true)]
    pub name: String,
    #[command(flatten)]
    pub scope: Scope,
    /// The consistency level of the read.
    #[arg(long, value_enum, default_value_t)]
    pub consistency: Freshness,
}

impl Get {
    /// The kind, and the name or nothing.
    pub fn subject(&self) -> (&str, &str) {
        match self.kind.split_once('/') {
            Some(subject) if self.name.is_empty() => subject,
            _ => (self.kind.as_str(), self.name.as_str()),
        }
    }
}

/// `maille delete`
#[derive(Args, Debug)]
pub struct Delete {
    /// The object's kind.
    #[arg(
        value_name = "KIND",
        required_unless_present = "files",
        requires = "name"
    )]
    pub kind: Option<String>,
    /// The object's name.
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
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
    /// Delete the objects defined in a file, a directory or standard input (`-`).
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with = "kind")]
    pub files: Vec<PathBuf>,
    #[command(flatten)]
    pub wait: Wait,
}

/// `maille routes`
#[derive(Args, Debug)]
pub struct Routes {
    /// Show only the routes of this service. Use `<namespace>/<service>` for a service in another
    /// namespace.
    #[arg(value_name = "SERVICE")]
    pub service: Option<String>,
    #[command(flatten)]
    pub scope: Scope,
}
