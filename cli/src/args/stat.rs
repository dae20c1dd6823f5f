//! The arguments of `maille stat`.

use clap::Args;

use super::duration;
use super::objects::NamespaceArgs;

/// The range of time windows that controllers support, in seconds.
const WINDOW: std::ops::RangeInclusive<u32> = 10..=300;

/// `maille stat`
#[derive(Args, Debug)]
pub struct Stat {
    /// Group by `service` (the requests it receives) or by `workload` (the requests it sends).
    /// Append `/NAME` to show only one.
    #[arg(value_name = "KIND[/NAME]", default_value = "service", value_parser = parse_target)]
    pub what: StatTarget,
    #[command(flatten)]
    pub scope: NamespaceArgs,
    /// Show only requests from this workload. Use `<namespace>/<workload>` for a workload in
    /// another namespace.
    #[arg(long, value_name = "WORKLOAD")]
    pub from: Option<String>,
    /// Show only requests to this service. Use `<namespace>/<service>` for a service in another
    /// namespace.
    #[arg(long, value_name = "SERVICE")]
    pub to: Option<String>,
    /// The time window, from 10s to 5m.
    #[arg(short = 't', long, value_name = "DURATION", default_value = "1m", value_parser = parse_window)]
    pub time_window: u32,
}

/// The side of the traffic by which rows are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatKind {
    /// The destination service.
    Service,
    /// The client workload.
    Workload,
}

/// A kind with an optional name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatTarget {
    pub kind: StatKind,
    pub name: Option<String>,
}

fn parse_window(text: &str) -> Result<u32, String> {
    let seconds = Some(duration::seconds(text)?).filter(|seconds| WINDOW.contains(seconds));
    seconds.ok_or_else(|| "the window must be from 10s to 5m".to_owned())
}

fn parse_target(text: &str) -> Result<StatTarget, String> {
    let (word, name) = match text.split_once('/') {
        Some((_, "")) => return Err("missing name after `/`".to_owned()),
        Some((word, name)) => (word, Some(name.to_owned())),
        None => (text, None),
    };
    let kind = match word.to_ascii_lowercase().as_str() {
        "service" | "services" | "svc" => StatKind::Service,
        "workload" | "workloads" => StatKind::Workload,
        _ => {
            return Err(format!(
                "unknown kind {word:?}; use `service` or `workload` (a pod on Kubernetes), optionally followed by `/NAME`"
            ));
        }
    };
    Ok(StatTarget { kind, name })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_may_be_followed_by_a_name() {
        let what = |kind, name: Option<&str>| {
            Ok(StatTarget {
                kind,
                name: name.map(str::to_owned),
            })
        };
        assert_eq!(parse_target("service"), what(StatKind::Service, None));
        assert_eq!(
            parse_target("svc/web"),
            what(StatKind::Service, Some("web"))
        );
        assert_eq!(
            parse_target("Workload/w-1"),
            what(StatKind::Workload, Some("w-1"))
        );
        assert!(parse_target("service/").is_err());
        assert!(parse_target("pod/web").is_err_and(|error| error.contains("use `service`")));
    }
}
