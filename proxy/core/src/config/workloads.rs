//! A parsed configuration file: either one workload, or several that share the host's sidecar.

use super::errors::WORDING;
use super::{
    AgentConfig, Config, HostPort, InvalidConfig, JoinTokenSource, PerWorkload, WorkloadConfig,
    render_yaml,
};
use maille_process::config::{self, FieldReader};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Each workload has its own key, xDS stream and health checks. Larger hosts should use containers.
const MAX_WORKLOADS: usize = 64;

/// How a file declares its workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkloadLayout {
    /// `workload`.
    Single,
    /// `workload`, for a Kubernetes pod.
    Pod,
    /// `workloads`.
    Multiple,
}

/// A parsed configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyConfig {
    /// A single workload, which owns all of the proxy's outbound traffic.
    Single(Box<Config>),
    /// Several workloads, whose configs differ only in per-workload settings. The path is the
    /// default parent of their data directories.
    Multiple(PathBuf, Vec<Config>),
}

impl ProxyConfig {
    /// Reads and validates a file.
    pub fn load(path: &Path) -> Result<Self, InvalidConfig> {
        let text = xds_api::text::read(path).map_err(|error| {
            InvalidConfig::single("", format!("cannot read {}: {error}", path.display()))
        })?;
        text.parse()
    }

    /// Returns the only workload's config. Fails if there are several, which an agent cannot serve.
    pub fn into_single(self) -> Result<Config, InvalidConfig> {
        match self {
            Self::Single(config) => Ok(*config),
            Self::Multiple(..) => Err(InvalidConfig::single(
                "workloads",
                "only a sidecar can serve several workloads; give each agent its own configuration file with a single workload",
            )),
        }
    }

    /// Returns each workload's config.
    pub fn workloads(&self) -> &[Config] {
        match self {
            Self::Single(config) => std::slice::from_ref(config),
            Self::Multiple(_, workloads) => workloads,
        }
    }

    /// Like [`Self::to_yaml`], but also without the secrets of probes and hooks.
    pub fn to_public_yaml(&self) -> String {
        let mut public = self.clone();
        let configs = match &mut public {
            Self::Single(config) => std::slice::from_mut(&mut **config),
            Self::Multiple(_, configs) => configs,
        };
        for probe in configs.iter_mut().flat_map(|config| &mut config.probes) {
            probe.hide_secrets();
        }
        public.to_yaml()
    }

    /// Renders the resolved config as YAML, with join tokens redacted.
    pub fn to_yaml(&self) -> String {
        match self {
            Self::Single(config) => config.to_yaml(),
            Self::Multiple(directory, workloads) => match workloads.first() {
                Some(first) => render_yaml(&ResolvedView::new(directory, first, workloads)),
                None => String::new(),
            },
        }
    }
}

impl FromStr for ProxyConfig {
    type Err = InvalidConfig;

    fn from_str(text: &str) -> Result<Self, InvalidConfig> {
        let root = xds_api::yaml::parse_one(text)
            .map_err(|error| InvalidConfig::single("", format!("invalid YAML: {error}")))?;
        config::read(root, WORDING, super::read_config).map_err(InvalidConfig::new)
    }
}

/// Several workloads in the layout of the file, with shared settings listed once.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResolvedView<'a> {
    #[serde(rename = "dataDir")]
    data_directory: &'a Path,
    workloads: Vec<WorkloadView<'a>>,
    #[serde(flatten)]
    shared: serde_json::Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WorkloadView<'a> {
    #[serde(flatten)]
    workload: &'a WorkloadConfig,
    #[serde(flatten)]
    join_token: Option<&'a JoinTokenSource>,
    #[serde(rename = "dataDir")]
    data_directory: &'a Path,
    #[serde(skip_serializing_if = "Option::is_none")]
    workload_api: Option<&'a super::WorkloadApiConfig>,
}

impl<'a> ResolvedView<'a> {
    fn new(data_directory: &'a Path, first: &Config, workloads: &'a [Config]) -> Self {
        let mut shared = serde_json::to_value(first)
            .expect("strings, numbers and lists always serialize to JSON");
        if let Some(fields) = shared.as_object_mut() {
            for key in [
                "workload",
                "joinToken",
                "joinTokenFile",
                "dataDir",
                "agent",
                "workloadApi",
            ] {
                fields.remove(key);
            }
        }
        let workload = |config: &'a Config| WorkloadView {
            workload: &config.workload,
            join_token: config.join_token.as_ref(),
            data_directory: &config.data_directory,
            workload_api: config.workload_api.as_ref(),
        };
        Self {
            data_directory,
            workloads: workloads.iter().map(workload).collect(),
            shared,
        }
    }
}

/// Validates the join settings for several workloads. Each needs its own token. The controllers
/// must be configured, because those in a token would be lost with it.
pub(super) fn validate_join(
    fields: &FieldReader,
    controllers: &[HostPort],
    join_token: Option<&JoinTokenSource>,
) {
    if controllers.is_empty() {
        let text = "is missing; it is required with workloads";
        fields.error("controllers", text);
    }
    match join_token {
        None => {}
        Some(JoinTokenSource::Inline(_)) => fields.error("joinToken", "must be set per workload"),
        Some(JoinTokenSource::File(_)) => fields.error("joinTokenFile", "must be set per workload"),
    }
}

/// Reads `workloads` and checks them for conflicts.
pub(super) fn read(fields: &mut FieldReader, data_directory: &Path) -> Vec<PerWorkload> {
    let is_present = fields.has("workloads");
    let entries = fields.mappings("workloads");
    if is_present && entries.is_empty() {
        fields.error("workloads", "must contain at least one workload");
    }
    if entries.len() > MAX_WORKLOADS {
        let text = format!("at most {MAX_WORKLOADS} workloads can share a sidecar");
        fields.error("workloads", text);
    }
    let read = |entry| WorkloadConfig::read(entry, WorkloadLayout::Multiple);
    let build = |read: super::workload::ParsedWorkload| {
        let workload = read.workload;
        let default = || data_directory.join(format!("{}.{}", workload.namespace, workload.name));
        let directory = read.data_directory.unwrap_or_else(default);
        PerWorkload {
            join_token: read.join_token,
            workload_api: read.workload_api,
            agent: AgentConfig::placeholder(&directory),
            data_directory: directory,
            workload,
        }
    };
    let parsed: Vec<PerWorkload> = entries.into_iter().filter_map(read).map(build).collect();
    for (index, later) in parsed.iter().enumerate() {
        for earlier in &parsed[..index] {
            for text in conflicts(earlier, later) {
                fields.error("workloads", text);
            }
        }
    }
    parsed
}

/// Returns the conflicts between two workloads. Each message names both and suggests a fix.
fn conflicts(first: &PerWorkload, second: &PerWorkload) -> Vec<String> {
    let (a, b) = (first.workload.node(), second.workload.node());
    if a == b {
        return vec![format!("{a} is listed twice")];
    }
    let mut errors = Vec::new();
    if first.data_directory == second.data_directory {
        let directory = first.data_directory.display();
        errors.push(format!(
            "{a} and {b} have the same dataDir {directory}; give each its own"
        ));
    }
    if let (Some(first), Some(second)) = (&first.workload_api, &second.workload_api)
        && first.socket == second.socket
    {
        errors.push(format!(
            "{a} and {b} have the same workloadApi.socket; give each its own"
        ));
    }
    if let Some(users) = first.workload.users.first_overlap(&second.workload.users) {
        errors.push(format!(
            "{a} and {b} both list the users {users}; a user can belong to only one workload"
        ));
    }
    let numbers: BTreeMap<u16, _> = ports(second).collect();
    for (number, _) in ports(first).filter(|(number, _)| numbers.contains_key(number)) {
        errors.push(format!(
            "{a} and {b} both use port {number}; change one of the ports, and set its application to the address that the application listens on"
        ));
    }
    for (number, application) in ports(first) {
        let same = |(other, addr): &(&u16, &SocketAddr)| **other != number && **addr == application;
        if let Some((other, _)) = numbers.iter().find(same) {
            errors.push(format!(
                "port {number} of {a} and port {other} of {b} have the same application address {application}; an application can belong to only one workload"
            ));
        }
    }
    errors
}

/// Returns each port with its primary application address.
fn ports(entry: &PerWorkload) -> impl Iterator<Item = (u16, SocketAddr)> {
    entry.workload.ports.iter().map(|port| {
        let default = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port.port);
        (port.port, port.application.unwrap_or(default))
    })
}
