//! The agent's configuration: how an Envoy or a proxyless gRPC app gets its certificate and xDS.

use super::WorkloadConfig;
use super::workload::PORT;
use aws_lc_rs::digest::{SHA256, digest};
use maille_process::config::FieldReader;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The kernel's limit on a Unix socket path, excluding the trailing NUL.
pub(super) const MAX_SOCKET_PATH: usize = 107;
/// The default socket name in the data directory.
const SOCKET_FILE: &str = "agent.sock";
/// The prefix of an abstract socket name, which has no file.
const ABSTRACT_PREFIX: char = '@';
/// The bytes of `<namespace>.<workload>` kept in a default socket name. A hash makes it unique.
const MAX_READABLE_LEN: usize = 72;

/// The settings specific to `maille-proxy agent`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentConfig {
    /// The Unix socket that serves SDS and relays to the controllers. `@<name>` is an abstract
    /// socket.
    pub socket: PathBuf,
    /// The kind of client that the agent serves.
    pub kind: AgentKind,
    /// The directory for the key, certificate and roots as files, if any.
    pub files: Option<PathBuf>,
    /// A port on 127.0.0.1 with the same services as the socket, if any.
    pub port: Option<u16>,
}

/// The kind of client that an agent serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AgentKind {
    /// An Envoy, which gets its certificate by SDS.
    #[default]
    Envoy,
    /// A proxyless gRPC app, which reads its certificate from files.
    Grpc,
}

impl AgentConfig {
    /// Returns unused default settings, for a sidecar with several workloads.
    pub(super) fn placeholder(data_directory: &Path) -> Self {
        Self {
            socket: data_directory.join(SOCKET_FILE),
            kind: AgentKind::Envoy,
            files: None,
            port: None,
        }
    }

    pub(super) fn read(
        mut fields: FieldReader,
        data_directory: &Path,
        workload: Option<&WorkloadConfig>,
    ) -> Self {
        let kind: AgentKind = fields.keyword("kind").unwrap_or_default();
        let socket: Option<PathBuf> = fields.string("socket");
        let socket = socket.unwrap_or_else(|| match kind {
            AgentKind::Envoy => data_directory.join(SOCKET_FILE),
            AgentKind::Grpc => abstract_name(data_directory, workload),
        });
        validate_socket(&fields, &socket, kind);
        let files: Option<PathBuf> = fields.string("files");
        if files.is_some() && kind == AgentKind::Envoy {
            let text =
                "is only valid with kind grpc; Envoy gets its certificate from the socket (SDS)";
            fields.error("files", text);
        }
        let port = fields.number("port", PORT);
        if port.is_some() && kind == AgentKind::Envoy {
            let text = "is only valid with kind grpc; Envoy connects to the socket";
            fields.error("port", text);
        }
        let grpc = kind == AgentKind::Grpc;
        let default = || grpc.then(|| data_directory.join("certificates"));
        fields.finish();
        Self {
            socket,
            kind,
            files: files.or_else(default),
            port,
        }
    }

    /// Returns the socket's name if it is abstract.
    pub fn abstract_socket(&self) -> Option<&str> {
        self.socket.to_str()?.strip_prefix(ABSTRACT_PREFIX)
    }
}

/// Derives a socket name that is stable for a workload and data directory, and unique within the
/// network namespace.
fn abstract_name(data_directory: &Path, workload: Option<&WorkloadConfig>) -> PathBuf {
    let label = workload.map(|w| format!("{}.{}", w.namespace, w.name));
    // A configuration without a workload is rejected anyway.
    let label = label.unwrap_or_default();
    let directory = std::path::absolute(data_directory);
    let directory = directory.unwrap_or_else(|_| data_directory.to_owned());
    let input = format!("{label}\0{}", directory.display());
    let hash = hex::encode(&digest(&SHA256, input.as_bytes()).as_ref()[..8]);
    let readable = &label[..label.len().min(MAX_READABLE_LEN)];
    format!("{ABSTRACT_PREFIX}maille-{readable}-{hash}").into()
}

/// Reports the errors of a socket path for an agent of this kind.
fn validate_socket(fields: &FieldReader, socket: &Path, kind: AgentKind) {
    let (shown, length) = (socket.display(), socket.as_os_str().len());
    if length > MAX_SOCKET_PATH {
        let text =
            format!("is {length} bytes long; the limit for a socket path is {MAX_SOCKET_PATH}");
        fields.error("socket", format!("{shown}: {text}"));
    }
    let path = socket.to_str().unwrap_or_default();
    let text = match (kind, path.strip_prefix(ABSTRACT_PREFIX)) {
        (AgentKind::Envoy, Some(_)) => {
            "an abstract socket is only valid with kind grpc; use a file path"
        }
        // gRPC's C core sends the path or name as `:authority`, where `%` and `/` are invalid.
        (AgentKind::Grpc, None) => {
            "kind grpc requires an abstract socket; use '@<name>', or omit the field"
        }
        (AgentKind::Grpc, Some(name)) if !is_valid_host(name) => {
            "the name must consist of letters, digits, dots, dashes and underscores"
        }
        _ => return,
    };
    fields.error("socket", format!("{shown}: {text}"));
}

fn is_valid_host(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !name.is_empty() && name.bytes().all(allowed)
}
