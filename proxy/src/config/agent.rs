//! The agent's part: how an Envoy or a gRPC program that stands beside it gets its certificate and its configuration.

use super::WorkloadConfig;
use super::fields::FieldReader;
use super::workload::PORT;
use aws_lc_rs::digest::{SHA256, digest};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// What the kernel takes as the address of a Unix socket, less the zero at its end.
const MAX_SOCKET_PATH: usize = 107;
/// In the data directory.
const SOCKET_FILE: &str = "agent.sock";
/// What an abstract name begins with: it stands in no file system.
const ABSTRACT_PREFIX: char = '@';
/// How much of `<namespace>.<workload>` a person finds in the name; the hash behind it tells agents apart.
const MAX_READABLE_LEN: usize = 72;

/// What `maille-proxy agent` does beside what a sidecar does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentConfig {
    /// The Unix socket on which secrets and the controllers' services are reached. `@<name>` is an abstract one.
    pub socket: PathBuf,
    /// What stands beside it.
    pub kind: AgentKind,
    /// Where key, certificate and roots are kept as files. None: nowhere.
    pub files: Option<PathBuf>,
    /// The port of 127.0.0.1 on which the same is reached. None: on none.
    pub port: Option<u16>,
}

/// What an agent stands beside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AgentKind {
    /// An Envoy: it takes its certificate from the socket.
    #[default]
    Envoy,
    /// A program with gRPC's xDS in it: it takes its certificate from files.
    Grpc,
}

impl FromStr for AgentKind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "envoy" => Ok(Self::Envoy),
            "grpc" => Ok(Self::Grpc),
            _ => Err("must be envoy or grpc"),
        }
    }
}

impl AgentConfig {
    /// What a sidecar's configuration holds that has no agent: a host's with several workloads.
    pub(super) fn placeholder(data_directory: &Path) -> Self {
        Self {
            socket: data_directory.join(SOCKET_FILE),
            kind: AgentKind::Envoy,
            files: None,
            port: None,
        }
    }

    pub(super) fn read(
        mut fields: FieldReader<'_>,
        data_directory: &Path,
        workload: Option<&WorkloadConfig>,
    ) -> Self {
        let kind: AgentKind = fields.string("kind").unwrap_or_default();
        let socket: Option<PathBuf> = fields.string("socket");
        let socket = socket.unwrap_or_else(|| match kind {
            AgentKind::Envoy => data_directory.join(SOCKET_FILE),
            AgentKind::Grpc => abstract_name(data_directory, workload),
        });
        for text in validate_socket(&socket, kind) {
            fields.error("socket", text);
        }
        let files: Option<PathBuf> = fields.string("files");
        if files.is_some() && kind == AgentKind::Envoy {
            let text =
                "is only valid with kind grpc; Envoy gets its certificate from the socket (SDS)";
            fields.error("files", text);
        }
        let port = fields.number("port", PORT);
        if port.is_some() && kind == AgentKind::Envoy {
            fields.error(
                "port",
                "is only valid with kind grpc; Envoy connects to the socket",
            );
        }
        let grpc = kind == AgentKind::Grpc;
        let default = || grpc.then(|| data_directory.join("certificates"));
        fields.finish();
        Self {
            socket,
            kind,
            files: files.or_else(default),
            port: port.and_then(|port| port.try_into().ok()),
        }
    }

    /// The name of the socket, where it is an abstract one.
    pub fn abstract_socket(&self) -> Option<&str> {
        self.socket.to_str()?.strip_prefix(ABSTRACT_PREFIX)
    }
}

/// The same for the same workload with the same directory, and for no other agent of the network namespace.
fn abstract_name(data_directory: &Path, workload: Option<&WorkloadConfig>) -> PathBuf {
    let label = workload.map(|w| format!("{}.{}", w.namespace, w.name));
    // Without a workload the configuration is refused anyway.
    let label = label.unwrap_or_default();
    let directory = std::path::absolute(data_directory);
    let directory = directory.unwrap_or_else(|_| data_directory.to_owned());
    let hash = digest(
        &SHA256,
        format!("{label}\0{}", directory.display()).as_bytes(),
    );
    let hash = hex::encode(&hash.as_ref()[..8]);
    let readable = &label[..label.len().min(MAX_READABLE_LEN)];
    format!("{ABSTRACT_PREFIX}maille-{readable}-{hash}").into()
}

/// What is wrong with the socket of an agent of this kind.
fn validate_socket(socket: &Path, kind: AgentKind) -> Vec<String> {
    let mut errors = Vec::new();
    let (shown, length) = (socket.display(), socket.as_os_str().len());
    if length > MAX_SOCKET_PATH {
        errors.push(format!(
            "{shown}: is {length} bytes long; the limit for a socket path is {MAX_SOCKET_PATH}"
        ));
    }
    let name = socket
        .to_str()
        .and_then(|text| text.strip_prefix(ABSTRACT_PREFIX));
    match (kind, name) {
        (AgentKind::Envoy, Some(_)) => errors.push(format!(
            "{shown}: an abstract socket is only valid with kind grpc; use a file path"
        )),
        // gRPC's C core sends the path, or the name, as HTTP/2's authority; percent signs and slashes are none.
        (AgentKind::Grpc, None) => errors.push(format!(
            "{shown}: kind grpc requires an abstract socket; use '@<name>', or omit the field"
        )),
        (AgentKind::Grpc, Some(name)) if !is_valid_host(name) => errors.push(format!(
            "{shown}: the name must consist of letters, digits, dots, dashes and underscores"
        )),
        _ => {}
    }
    errors
}

fn is_valid_host(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !name.is_empty() && name.bytes().all(allowed)
}
