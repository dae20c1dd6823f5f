//! Runs a kubeconfig's exec credential plugin.
//!
//! kube can do that too, but it runs the plugin three times for each client, and its errors quote
//! the plugin's arguments, environment and output. Errors here name only the command.

use std::io::{ErrorKind, IsTerminal};
use std::process::Stdio;
use std::sync::Arc;

use jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::Mutex;

/// The most output that is read from a plugin. A certificate chain and its key take a few KiB.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// The result of a run. An error is a message that contains no secrets.
type RunResult = Result<Arc<Credential>, String>;

/// The last run and its input. One command may open several clients, and a plugin may be slow or
/// prompt the user.
static LAST_RUN: Mutex<Option<(Value, RunResult)>> = Mutex::const_new(None);

/// The `status` of an `ExecCredential`. It is not `Debug`, so that it cannot be printed.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Credential {
    pub(super) token: Option<String>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
    expiration_timestamp: Option<Timestamp>,
}

#[derive(Deserialize)]
struct ExecCredential {
    status: Credential,
}

impl Credential {
    pub(super) fn is_expired(&self) -> bool {
        let expiry = self.expiration_timestamp;
        expiry.is_some_and(|expiry| expiry <= Timestamp::now())
    }
}

/// Returns the plugin's credential. Runs the plugin again only if the credential has expired.
pub(super) async fn credential(plugin: &ExecConfig) -> RunResult {
    let input = json!([plugin, plugin.cluster]);
    let mut last_run = LAST_RUN.lock().await;
    if let Some((last_input, result)) = &*last_run
        && *last_input == input
        && !result
            .as_ref()
            .is_ok_and(|credential| credential.is_expired())
    {
        return result.clone();
    }
    let name = plugin.command.as_deref().unwrap_or_default();
    let result = run(name, plugin).await.map(Arc::new);
    let result =
        result.map_err(|reason| format!("the kubeconfig's credential plugin `{name}` {reason}"));
    *last_run = Some((input, result.clone()));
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
