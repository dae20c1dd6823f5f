//! A file comes to one workload's configuration, or to one for each of several that share the host's sidecar.

use super::errors::ConfigErrors;
use super::fields::FieldReader;
use super::{
    AgentConfig, Config, FieldError, HostPort, InvalidConfig, JoinTokenSource, PerWorkload,
    WorkloadConfig, render_yaml,
};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Each has a key, a stream and checks of its own; a host with more is better off with containers.
const MAX_WORKLOADS: usize = 64;

/// How a file names its workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkloadLayout {
    /// `workload`.
    Single,
    /// `workload`, which is a Kubernetes pod.
    Pod,
    /// `workloads`.
    Multiple,
}

/// What a file comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyConfig {
    /// The proxy stands beside one workload: whatever leaves the host through it is its own.
    Single(Box<Config>),
    /// Beside several: each with a complete configuration, equal but for what is its own. The directory is that in which
    /// theirs lie where nothing else is said.
    Multiple(PathBuf, Vec<Config>),
}

impl ProxyConfig {
    /// Reads and checks a file.
    pub fn load(path: &Path) -> Result<Self, InvalidConfig> {
        let text = xds_api::yaml::read_file(path).map_err(|error| InvalidConfig {
            errors: vec![FieldError {
                path: String::new(),
                message: format!("cannot read {}: {error}", path.display()),
            }],
        })?;
        text.parse()
    }

    /// The only workload's. An agent has one: a program beside it is one workload.
    pub fn into_single(self) -> Result<Config, InvalidConfig> {
        match self {
            Self::Single(config) => Ok(*config),
            Self::Multiple(..) => Err(InvalidConfig {
                errors: vec![FieldError {
                    path: "workloads".to_owned(),
                    message: "only a sidecar can serve several workloads; give each agent its own configuration file with a single workload".to_owned(),
                }],
            }),
        }
    }

    /// Each workload's configuration.
    pub fn workloads(&self) -> &[Config] {
        match self {
            Self::Single(config) => std::slice::from_ref(config),
            Self::Multiple(_, workloads) => workloads,
        }
    }

    /// The resolved value as YAML; join tokens are left out.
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
        let problems = ConfigErrors::default();
        let config = match xds_api::yaml::parse_one(text) {
            Ok(root) => super::read_config(FieldReader::root(root.to_json(), &problems)),
            Err(error) => {
                problems.add("", format!("invalid YAML: {error}"));
                None
            }
        };
        problems.into_result(config)
    }
}

/// Several workloads as the file has them: what they share once.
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
}

impl<'a> ResolvedView<'a> {
    fn new(data_directory: &'a Path, first: &Config, workloads: &'a [Config]) -> Self {
        let mut shared = serde_json::to_value(first).expect(
            "a configuration is made of texts, numbers and lists, which JSON can always hold",
        );
        if let Some(fields) = shared.as_object_mut() {
            for key in ["workload", "joinToken", "joinTokenFile", "dataDir", "agent"] {
                fields.remove(key);
            }
        }
        let workload = |config: &'a Config| WorkloadView {
            workload: &config.workload,
            join_token: config.join_token.as_ref(),
            data_directory: &config.data_directory,
        };
        Self {
            data_directory,
            workloads: workloads.iter().map(workload).collect(),
            shared,
        }
    }
}

/// How several workloads come to the control plane: each by a token of its own, all at the same controllers. Those that a
/// token names would be gone with the token.
pub(super) fn validate_join(
    fields: &FieldReader<'_>,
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

/// Reads `workloads`, and checks what they must not share.
pub(super) fn read(fields: &mut FieldReader<'_>, data_directory: &Path) -> Vec<PerWorkload> {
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

/// What two workloads of one host must not have in common. Each says both names, and what to do.
fn conflicts(first: &PerWorkload, second: &PerWorkload) -> Vec<String> {
    let (a, b) = (first.workload.node(), second.workload.node());
    let mut errors = Vec::new();
    if a == b {
        errors.push(format!("{a} is listed twice"));
        return errors;
    }
    if first.data_directory == second.data_directory {
        let directory = first.data_directory.display();
        errors.push(format!(
            "{a} and {b} have the same dataDir {directory}; give each its own"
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

/// Each port, and where its application listens as far as peers are sent there first.
fn ports(entry: &PerWorkload) -> impl Iterator<Item = (u16, SocketAddr)> {
    entry.workload.ports.iter().map(|port| {
        let default = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port.port);
        (port.port, port.application.unwrap_or(default))
    })
}
