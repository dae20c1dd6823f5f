//! Reads an agent's configuration, as `maille-proxy check-config` resolves it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::failure::{Exit, Failure, FailureContext, Outcome};
use crate::util::binaries;

/// The parts of the resolved configuration that an Envoy or a proxyless gRPC app needs.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AgentSettings {
    /// The workload that the agent serves.
    pub(crate) workload: WorkloadSection,
    /// How to reach the agent.
    pub agent: AgentSection,
    /// The agent's listen addresses.
    pub listen: ListenSection,
    /// The path of the join token, if any.
    pub join_token_file: Option<PathBuf>,
}

/// Detects a multi-workload configuration, which an agent cannot use.
#[derive(Deserialize)]
struct MultiWorkloadProbe {
    workloads: Option<serde::de::IgnoredAny>,
}

/// The `workload` section.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub(crate) struct WorkloadSection {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// `<region>/<zone>`, or empty.
    pub(crate) locality: String,
}

/// The `agent` section.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct AgentSection {
    /// A path, or `@` and the name of an abstract socket.
    pub socket: PathBuf,
    pub(crate) kind: AgentKind,
    /// The directory with a proxyless gRPC app's certificate files.
    pub files: Option<PathBuf>,
    /// An additional port on 127.0.0.1 on which the agent listens.
    pub(crate) port: Option<u16>,
}

impl AgentSection {
    /// Returns the socket's name if it is an abstract socket.
    pub(crate) fn abstract_socket(&self) -> Option<&str> {
        self.socket.to_str()?.strip_prefix('@')
    }
}

/// The kind of xDS client that an agent serves.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum AgentKind {
    Envoy,
    Grpc,
}

impl AgentKind {
    /// Returns the name used in the configuration.
    fn name(self) -> &'static str {
        match self {
            AgentKind::Envoy => "envoy",
            AgentKind::Grpc => "grpc",
        }
    }
}

/// The `listen` section.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct ListenSection {
    pub admin: SocketAddr,
}

impl AgentSettings {
    /// Loads and resolves a configuration file.
    ///
    /// # Errors
    /// The configuration is invalid, or is for another kind of agent.
    pub async fn load(config: &Path, kind: AgentKind) -> Outcome<AgentSettings> {
        let context = || format!("cannot load {}", config.display());
        let output = Command::new(binaries::locate("maille-proxy")?)
            .args(["check-config", "--config"])
            .arg(config)
            .stdin(Stdio::null())
            .output()
            .await
            .context("cannot start maille-proxy")?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let message = format!("{}: {}", context(), stderr.trim());
            return Err(Failure::new(Exit::Refused, message));
        }
        AgentSettings::read(&String::from_utf8_lossy(&output.stdout), config, kind)
    }

    /// Parses the output of `check-config`.
    fn read(text: &str, config: &Path, expected: AgentKind) -> Outcome<AgentSettings> {
        let probe: MultiWorkloadProbe = parse_yaml(text)?;
        if probe.workloads.is_some() {
            let config = config.display();
            let message =
                format!("{config}: workloads: only a sidecar can serve several workloads");
            let next = "give each Envoy and each proxyless gRPC app its own configuration file, with `workload`";
            return Err(Failure::new(Exit::Refused, message).hint(next));
        }
        let mut settings: AgentSettings = parse_yaml(text)?;
        if settings.agent.kind != expected {
            let (kind, expected) = (settings.agent.kind.name(), expected.name());
            let message = format!("{}: agent.kind is {kind}, not {expected}", config.display());
            return Err(Failure::new(Exit::Refused, message));
        }
        // The client may have another working directory than the agent.
        if settings.agent.abstract_socket().is_none() {
            settings.agent.socket = absolute("agent.socket", &settings.agent.socket)?;
        }
        if let Some(files) = &mut settings.agent.files {
            *files = absolute("agent.files", files)?;
        }
        Ok(settings)
    }

    /// Builds the xDS node, in the same format as the sidecar.
    pub(crate) fn node(&self, service_account: &str) -> Value {
        let workload = &self.workload;
        let mut node = json!({
            "id": format!("{}/{}", workload.namespace, workload.name),
            "cluster": service_account,
        });
        let locality = workload.locality.as_str();
        let (region, zone) = locality.split_once('/').unwrap_or((locality, ""));
        if !locality.is_empty() {
            node["locality"] = json!({"region": region, "zone": zone});
        }
        node
    }
}

fn parse_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Outcome<T> {
    serde_saphyr::from_str(text).map_err(|error| {
        Failure::failed("cannot parse the output of `maille-proxy check-config`")
            .caused_by(error)
            .hint("check that maille-proxy has the same version as maille")
    })
}

fn absolute(field: &str, path: &Path) -> Outcome<PathBuf> {
    std::path::absolute(path).context(format!("cannot resolve {field} to an absolute path"))
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub(crate) const RESOLVED: &str = "
controllers: [c1:4700]
joinTokenFile: /etc/maille/token
dataDir: /data
trustDomain: null
workload: {namespace: shop, name: web-1, labels: {}, addresses: ['10.0.0.1'], locality: eu/a, ports: []}
listen: {outbound: [], mesh: ['0.0.0.0:4743'], dns: [], admin: 127.0.0.1:4790, metrics: []}
agent: {socket: /data/agent.sock, kind: envoy, files: null}
";

    pub(crate) fn settings() -> AgentSettings {
        AgentSettings::read(RESOLVED, Path::new("web.yaml"), AgentKind::Envoy).unwrap()
    }

    pub(crate) fn for_grpc() -> AgentSettings {
        let text = RESOLVED.replace("kind: envoy, files: null", "kind: grpc, files: /data/files");
        let text = text.replace("/data/agent.sock", "'@maille-shop.web-1-00'");
        AgentSettings::read(&text, Path::new("web.yaml"), AgentKind::Grpc).unwrap()
    }

    #[test]
    fn a_resolved_configuration_is_read() {
        let settings = settings();
        assert_eq!(settings.workload.locality, "eu/a");
        assert_eq!(settings.agent.socket, Path::new("/data/agent.sock"));
        assert_eq!(settings.listen.admin.to_string(), "127.0.0.1:4790");
    }

    #[test]
    fn a_configuration_for_another_kind_is_rejected() {
        let grpc = RESOLVED.replace("kind: envoy", "kind: grpc");
        let error =
            AgentSettings::read(&grpc, Path::new("web.yaml"), AgentKind::Envoy).unwrap_err();
        assert_eq!(error.to_string(), "web.yaml: agent.kind is grpc, not envoy");
        assert_eq!(error.exit(), Exit::Refused);
    }

    #[test]
    fn a_multi_workload_configuration_is_rejected() {
        let several = "controllers: [c1:4700]\nworkloads: [{namespace: shop, name: a}]\n";
        let error =
            AgentSettings::read(several, Path::new("host.yaml"), AgentKind::Envoy).unwrap_err();
        let message = error.to_string();
        let prefix = "host.yaml: workloads: only a sidecar can serve several workloads";
        assert!(message.starts_with(prefix), "{message}");
        assert_eq!(error.exit(), Exit::Refused);
    }
}
