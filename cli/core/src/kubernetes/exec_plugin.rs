//! Runs a kubeconfig's exec credential plugin.
//!
//! kube can do that too, but it runs the plugin three times for each client, and its errors quote
//! the plugin's arguments, environment and output. Errors here name only the command.

use std::io::{ErrorKind, IsTerminal};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::Mutex;

/// The most output that is read from a plugin. A certificate chain and its key take a few KiB.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// How long a failed run stands for further ones, so that the clients and requests of one command
/// do not each prompt the user. A long-running command then notices a new login.
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);

/// The result of a run. An error is a message that contains no secrets.
type RunResult = Result<Arc<Credential>, String>;

/// The last run. One command may open several clients, and a plugin may be slow or prompt the user.
static LAST_RUN: Mutex<Option<PluginRun>> = Mutex::const_new(None);

struct PluginRun {
    input: Value,
    result: RunResult,
    finished_at: Instant,
}

impl PluginRun {
    fn is_current(&self, now: Instant) -> bool {
        match &self.result {
            Ok(credential) => !credential.needs_renewal(),
            Err(_) => now < self.finished_at + FAILURE_LIFETIME,
        }
    }
}

/// The `status` of an `ExecCredential`. It is not `Debug`, so that it cannot be printed.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Credential {
    pub(super) token: Option<String>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
    expiration_timestamp: Option<Timestamp>,
    #[serde(skip)]
    is_rejected: AtomicBool,
}

#[derive(Deserialize)]
struct ExecCredential {
    status: Credential,
}

impl Credential {
    /// Returns whether the credential has expired or was rejected.
    pub(super) fn needs_renewal(&self) -> bool {
        let expiry = self.expiration_timestamp;
        self.is_rejected.load(Ordering::Relaxed)
            || expiry.is_some_and(|expiry| expiry <= Timestamp::now())
    }

    /// Records that the API server has responded with 401.
    pub(super) fn mark_rejected(&self) {
        self.is_rejected.store(true, Ordering::Relaxed);
    }
}

/// Returns the plugin's credential. Runs the plugin only if the last result is outdated.
pub(super) async fn credential(plugin: &ExecConfig) -> RunResult {
    let input = json!([plugin, plugin.cluster]);
    let mut last_run = LAST_RUN.lock().await;
    if let Some(last) = &*last_run
        && last.input == input
        && last.is_current(Instant::now())
    {
        return last.result.clone();
    }
    let name = plugin.command.as_deref().unwrap_or_default();
    let result = run(name, plugin).await.map(Arc::new);
    let result =
        result.map_err(|reason| format!("the kubeconfig's credential plugin `{name}` {reason}"));
    *last_run = Some(PluginRun {
        input,
        result: result.clone(),
        finished_at: Instant::now(),
    });
    result
}

async fn run(name: &str, plugin: &ExecConfig) -> Result<Credential, String> {
    let mut child = command(name, plugin)?.spawn().map_err(|error| {
        match (error.kind(), &plugin.install_hint) {
            (ErrorKind::NotFound, Some(hint)) => format!("is not installed\n{}", hint.trim_end()),
            (ErrorKind::NotFound, None) => "is not installed".to_owned(),
            _ => format!("cannot be started: {error}"),
        }
    })?;
    let failed = |error: std::io::Error| format!("failed: {error}");
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        let mut stdout = stdout.take(MAX_OUTPUT_BYTES);
        stdout.read_to_end(&mut output).await.map_err(failed)?;
    }
    let status = child.wait().await.map_err(failed)?;
    if !status.success() {
        return Err(format!("failed ({status})"));
    }
    // kubectl accepts YAML too. The parser's error is dropped, because it quotes the output.
    let parsed = serde_saphyr::from_slice::<ExecCredential>(&output).ok();
    let is_complete = |credential: &Credential| {
        let has_certificate = credential.client_certificate_data.is_some();
        has_certificate == credential.client_key_data.is_some()
            && (has_certificate || credential.token.is_some())
    };
    let credential = parsed.map(|parsed| parsed.status).filter(is_complete);
    credential.ok_or_else(|| "printed no ExecCredential with a token or a certificate".to_owned())
}

/// Prepares the process. As with kubectl, its standard error goes to the user.
fn command(name: &str, plugin: &ExecConfig) -> Result<Command, String> {
    // Standard input that is not a terminal may be the manifests of `apply -f -`.
    let has_terminal = std::io::stdin().is_terminal();
    let is_interactive = match plugin.interactive_mode {
        Some(ExecInteractiveMode::Never) => false,
        Some(ExecInteractiveMode::Always) if !has_terminal => {
            return Err("needs a terminal on standard input".to_owned());
        }
        _ => has_terminal,
    };
    let mut info = json!({
        "apiVersion": plugin.api_version,
        "kind": "ExecCredential",
        "spec": {"interactive": is_interactive},
    });
    if plugin.provide_cluster_info {
        info["spec"]["cluster"] = json!(plugin.cluster);
    }
    let variables = plugin.env.iter().flatten();
    let mut command = Command::new(name);
    command
        .args(plugin.args.iter().flatten())
        .envs(variables.filter_map(|entry| entry.get("name").zip(entry.get("value"))))
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    if !is_interactive {
        command.stdin(Stdio::null());
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_failure_is_reused_briefly_and_a_credential_until_it_is_rejected() {
        let now = Instant::now();
        let later = now + FAILURE_LIFETIME;
        let finished = |result| PluginRun {
            input: Value::Null,
            result,
            finished_at: now,
        };
        let failure = finished(Err("failed".to_owned()));
        assert!(failure.is_current(now) && !failure.is_current(later));

        let credential: Credential = serde_json::from_value(json!({"token": "a"})).unwrap();
        let credential = Arc::new(credential);
        let success = finished(Ok(Arc::clone(&credential)));
        assert!(success.is_current(later));
        credential.mark_rejected();
        assert!(!success.is_current(now));
    }
}
