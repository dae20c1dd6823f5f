//! A workload's Envoy, which starts once its agent has a certificate.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::sidecars::agent::settings::{self, AgentSettings};
use cli_core::sidecars::envoy::arguments::arguments;
use cli_core::sidecars::envoy::bootstrap::bootstrap;
use cli_core::util::binaries;

use crate::demo::{DataPlane, Workload};
use crate::process::{Daemon, LaunchSpec};

use super::{DemoContext, PROXY_UID, Sidecar};

/// How long a connection may drain after its config has changed.
const DRAIN_TIME: Duration = Duration::from_secs(5);
/// Worker threads: a machine's few cores are shared by a dozen sidecars.
const CONCURRENCY: u32 = 1;
/// The access log's flush interval. It is short because the checks wait for log lines.
const FLUSH_MILLIS: &str = "100";
/// Envoy exits within milliseconds of SIGTERM.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds Envoy: at `explicit`, else where the tests download it, else in `PATH`. Fails if it is
/// missing.
pub(crate) fn find_binary(explicit: Option<&Path>) -> Outcome<PathBuf> {
    let downloaded = binaries::target_dir().map(|target| target.join("peers/envoy"));
    let candidates = match explicit {
        Some(explicit) => vec![explicit.to_path_buf()],
        None => downloaded.into_iter().chain(on_search_path()).collect(),
    };
    let found = candidates.iter().find(|path| path.is_file());
    let found = found.map(std::path::absolute);
    match found {
        Some(Ok(program)) => Ok(program),
        _ => {
            let message = match explicit {
                Some(explicit) => format!("Envoy was not found at {}", explicit.display()),
                None => "Envoy was not found in target/peers or in PATH".into(),
            };
            Err(Failure::new(Exit::NotFound, message)
                .hint("run `tests/peers/fetch envoy` in a source checkout to download it"))
        }
    }
}

fn on_search_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path);
    dirs.map(|dir| dir.join("envoy")).collect()
}

impl DemoContext {
    /// Prepares the Envoy that runs beside a workload's agent.
    pub(super) async fn prepare_envoy(
        &self,
        workload: &Workload,
        config: &Path,
    ) -> Outcome<Daemon> {
        let program = self.envoy.clone().ok_or_else(|| {
            Failure::failed(format!(
                "cannot start {}: no Envoy binary is configured",
                workload.name
            ))
        })?;
        let settings = AgentSettings::load(config, settings::AgentKind::Envoy).await?;
        let admin = self.layout.envoy_admin(workload).port();
        let bootstrap = bootstrap(&settings, workload.account, admin).to_string();
        let extra_args = ["--file-flush-interval-msec", FLUSH_MILLIS].map(OsString::from);
        let launch = LaunchSpec {
            name: format!("{}-envoy", workload.name),
            host: workload.name.into(),
            uid: self.layout.has_namespaces().then_some(PROXY_UID),
            program,
            arguments: arguments(&bootstrap, DRAIN_TIME, CONCURRENCY, &extra_args),
        };
        Ok(self.launcher.daemon(launch))
    }

    /// Sums Envoy's counters whose names end with the regex `suffix`. Zero for other sidecars.
    pub(crate) async fn envoy_counter(&self, workload: &Workload, suffix: &str) -> Outcome<u64> {
        if workload.kind != DataPlane::Envoy {
            return Ok(0);
        }
        let address = self.layout.envoy_admin(workload);
        let path = format!("/stats?filter={suffix}$");
        let stats = self.fetch(workload.name, address, &path, Duration::ZERO);
        Ok(sum(&stats.await?))
    }
}

impl Sidecar {
    /// Counts an identity's closed opaque connections in Envoy's access log. Zero for other
    /// sidecars.
    pub(crate) fn envoy_logged(&self, identity: &str) -> u64 {
        let log = self.envoy.as_ref().map(Daemon::log);
        count_opaque(&log.unwrap_or_default(), identity)
    }
}

/// Counts the access log lines for opaque connections of an identity.
fn count_opaque(log: &str, identity: &str) -> u64 {
    let peer = format!("\"peer\":\"{identity}\"");
    let lines = log
        .lines()
        .filter(|line| line.contains("\"protocol\":\"tcp\""));
    lines.filter(|line| line.contains(&peer)).count() as u64
}

/// Sums the values of `name: number` lines.
fn sum(stats: &str) -> u64 {
    let numbers = stats.lines().filter_map(|line| line.rsplit_once(": "));
    numbers
        .filter_map(|(_, number)| number.trim().parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn counters_are_summed() {
        assert_eq!(sum("a.rbac.denied: 3\nb.rbac.denied: 4\n"), 7);
        assert_eq!(sum(""), 0);
    }

    #[test]
    fn opaque_connections_are_counted_by_identity() {
        let line = |peer: &str, protocol: &str| {
            format!(
                "{{\"bytes_in\":2,\"peer\":\"{peer}\",\"protocol\":\"{protocol}\",\"tls\":\"mesh\"}}\n"
            )
        };
        let log = [
            line("spiffe://x/web", "tcp"),
            line("spiffe://x/web-b", "tcp"),
            line("spiffe://x/web", "HTTP/1.1"),
        ];
        assert_eq!(count_opaque(&log.concat(), "spiffe://x/web"), 1);
    }

    #[test]
    fn missing_envoy_error_explains_how_to_get_it() {
        let missing = find_binary(Some(Path::new("/no/envoy"))).unwrap_err();
        let text = missing.to_string();
        assert!(
            text.starts_with("Envoy was not found at /no/envoy"),
            "{text}"
        );
        assert!(text.contains("tests/peers/fetch envoy"), "{text}");
        assert_eq!(missing.exit(), Exit::NotFound);
        let exe = std::env::current_exe().unwrap();
        assert_eq!(find_binary(Some(&exe)).unwrap(), exe);
    }
}
