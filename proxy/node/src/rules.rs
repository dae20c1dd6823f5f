//! A pod's redirection at each step of its enrolment, which `maille-init` installs.

use super::sandbox::Sandbox;
use anyhow::{Context, ensure};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;
use xds_api::maille::v1::Enrolment;

pub(super) const INIT: &str = "/usr/bin/maille-init";
/// It takes a tenth of a second, unless it waits for the lock of iptables.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The exit code of `--check` if the installed rules differ.
const EXIT_DIFFERS: i32 = 1;
const SKIP_INBOUND: &str = "--skip-inbound-ports=1-65535";
const SKIP_OUTBOUND: &str = "--skip-outbound-ports=1-65535";

/// Returns the arguments for a step, or `None` if the pod needs no rules. Rules that exist are
/// disabled and not removed, because the connections that they redirected would stall.
pub(super) fn arguments(
    enrolled: &[String],
    step: Enrolment,
    has_rules: bool,
) -> Option<Vec<String>> {
    let skipped: &[&str] = match step {
        Enrolment::Enrolled => &[],
        Enrolment::Outbound => &[SKIP_INBOUND],
        Enrolment::Standby | Enrolment::Leaving if has_rules => &[SKIP_INBOUND, SKIP_OUTBOUND],
        Enrolment::Standby | Enrolment::Leaving => return None,
    };
    let skipped = skipped.iter().map(ToString::to_string);
    Some(enrolled.iter().cloned().chain(skipped).collect())
}

/// Returns whether these arguments are those of an enrolled pod. Only the last one tells, because
/// the pod's own settings may skip all ports too.
pub(super) fn is_complete(arguments: &[String]) -> bool {
    arguments
        .last()
        .is_some_and(|it| it != SKIP_INBOUND && it != SKIP_OUTBOUND)
}

/// Installs the rules, or with `None` removes them.
pub(super) async fn apply(sandbox: &Sandbox, arguments: Option<&[String]>) -> anyhow::Result<()> {
    let remove = ["--remove".to_owned()];
    ensure_success(&run(sandbox, arguments.unwrap_or(&remove)).await?)
}

/// Returns whether the installed rules are those that these arguments install.
pub(super) async fn are_intact(sandbox: &Sandbox, arguments: &[String]) -> anyhow::Result<bool> {
    let output = run(sandbox, &[arguments, &["--check".to_owned()]].concat()).await?;
    if output.status.code() == Some(EXIT_DIFFERS) {
        return Ok(false);
    }
    ensure_success(&output).map(|()| true)
}

async fn run(sandbox: &Sandbox, arguments: &[String]) -> anyhow::Result<Output> {
    let mut command = Command::new(INIT);
    command
        .arg("--netns")
        .arg(sandbox.netns_path())
        .args(arguments);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(TIMEOUT, output).await;
    output
        .context("maille-init timed out")?
        .context("cannot run maille-init")
}

fn ensure_success(output: &Output) -> anyhow::Result<()> {
    let message = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
    ensure!(output.status.success(), "{}", message.trim());
    Ok(())
}
