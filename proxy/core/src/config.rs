//! The proxy's configuration: one strictly parsed YAML file. All validation errors are reported
//! together, and the resolved config can be printed.

mod agent;
mod dns_server;
mod gateway;
mod health;
mod workloads;
mod listen;
mod node;
mod pod;
mod probes;
mod errors;
#[cfg(test)]
mod tests;
mod traffic;
mod users;
mod values;
mod workload;
mod workload_api;

pub use agent::{AgentConfig, AgentKind};
pub use dns_server::DnsServerConfig;
pub use errors::InvalidConfig;
pub use gateway::{GatewayConfig, KeyStorage};
pub use health::{HealthCheck, HealthProbe};
pub use listen::{BindAddress, ListenConfig};
pub use node::NodeProxyConfig;
pub use pod::PodConfig;
pub use probes::{ContainerProbe, HttpGetAction, ProbeAction, ProbeKind, ProbeScheme};
pub use proxy_rules::host_port::HostPort;
pub use traffic::{ClientAddress, HttpLimits, TcpLimits};
pub use users::UidSet;
pub use values::{DnsLabel, DnsSubdomain, Egress, ProtocolSetting, Redirection};
pub use workload::{PortConfig, WorkloadConfig};
pub use workload_api::WorkloadApiConfig;
pub use workloads::ProxyConfig;

use ipnet::IpNet;
use maille_process::config::FieldReader;
use maille_process::logging::{FilterRules, LogError, LogFormat};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use xds_api::ports;

/// The default directory for the key, the certificate and the last good snapshot.
const DATA_DIRECTORY: &str = "/var/lib/maille-proxy";
/// A sidecar rarely gets more cores than this, and each worker has its own connection pools.
const WORKERS: RangeInclusive<usize> = 1..=64;
/// After an hour, the host's supervisor will have killed the process anyway.
const DRAIN_TIMEOUT: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(3_600);
/// The delay only has to let peers learn of the withdrawal. More just slows shutdown.
const DRAIN_DELAY: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(60);
/// The defaults of `MeshSettings.vipRange`.
const VIRTUAL_RANGES: [&str; 2] = ["240.0.0.0/4", "fd4d:6169:6c6c:65::/64"];
/// More than the members of any cluster, including learners.
const MAX_CONTROLLERS: usize = 64;

/// The complete configuration for one workload, with defaults applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// The controllers' xDS and identity addresses. If empty, those in the join token are used.
    pub controllers: Vec<HostPort>,
    /// DNS servers for resolving the controllers' names. If empty, the system resolver is used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub controller_resolvers: Vec<SocketAddr>,
    /// The token for the first certificate. If `None`, `data_directory` must already hold a
    /// certificate.
    #[serde(flatten)]
    pub join_token: Option<JoinTokenSource>,
    /// The file with the JWT that the join token requires. It is read at each attempt to join.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_jwt_file: Option<PathBuf>,
    /// The credentials of a Kubernetes pod. A pod does not register, because the control plane
    /// learns of it from Kubernetes.
    #[serde(flatten)]
    pub pod: Option<PodConfig>,
    /// The directory for the key, certificate and last good snapshot. Created with mode 0700.
    #[serde(rename = "dataDir")]
    pub data_directory: PathBuf,
    /// The control plane's expected trust domain. If `None`, the join token's is used.
    pub trust_domain: Option<String>,
    /// The workload behind the proxy.
    pub workload: WorkloadConfig,
    /// The proxy's listen addresses.
    pub listen: ListenConfig,
    /// The settings advertised to peers.
    pub advertise: Advertise,
    /// The policy for destinations outside the mesh.
    pub egress: Egress,
    /// Virtual IP ranges, which are never dialled directly. They must contain
    /// `MeshSettings.vipRange` for each redirected IP family.
    pub virtual_ranges: Vec<IpNet>,
    /// Whether to verify at startup that traffic is redirected to the proxy.
    pub redirection: Redirection,
    /// Upstream DNS servers for other names. If empty, `/etc/resolv.conf` is used.
    pub resolvers: Vec<SocketAddr>,
    /// The DNS listener for other hosts, if it is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_server: Option<DnsServerConfig>,
    /// Limits on HTTP messages and streams.
    pub http: HttpLimits,
    /// Limits on TCP connections.
    pub tcp: TcpLimits,
    /// How the application learns the address of its client.
    pub client_address: ClientAddress,
    /// The number of data path threads.
    pub workers: usize,
    /// The time from the end of `drain_delay` until remaining connections are closed.
    #[serde(serialize_with = "values::duration_text")]
    pub drain_timeout: Duration,
    /// The time from withdrawal until the listeners close, so that peers learn of it first.
    #[serde(serialize_with = "values::duration_text")]
    pub drain_delay: Duration,
    /// Log filter directives, such as `info` or `info,maille_proxy::xds=debug`.
    pub log: String,
    pub log_format: LogFormat,
    /// The kubelet probes that the proxy runs for the pod's other containers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<ContainerProbe>,
    /// The agent's settings, which a sidecar ignores.
    pub agent: AgentConfig,
    /// The SPIFFE Workload API for the application, if it is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload_api: Option<WorkloadApiConfig>,
    /// Present if the node daemon runs the proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeProxyConfig>,
    /// The Gateway that the proxy serves, if it is an ingress gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<GatewayConfig>,
}

/// The source of the join token.
#[derive(Clone, PartialEq, Eq)]
pub enum JoinTokenSource {
    /// The token is in the configuration file.
    Inline(String),
    /// The token is in a separate file, which is read when a certificate is needed.
    File(PathBuf),
}

impl Serialize for JoinTokenSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        match self {
            Self::Inline(_) => map.serialize_entry("joinToken", "(redacted)")?,
            Self::File(path) => map.serialize_entry("joinTokenFile", path)?,
        }
        map.end()
    }
}

impl std::fmt::Debug for JoinTokenSource {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Inline(_) => out.write_str("Inline(…)"),
            Self::File(path) => out.debug_tuple("File").field(path).finish(),
        }
    }
}

/// The values advertised to peers, if they differ from the bound ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Advertise {
    /// The port at which other proxies reach this one.
    pub mesh_port: u16,
}

impl Config {
    /// Renders the resolved config as YAML, with the join token redacted.
    pub fn to_yaml(&self) -> String {
        render_yaml(self)
    }
}

impl FromStr for Config {
    type Err = InvalidConfig;

    fn from_str(text: &str) -> Result<Self, InvalidConfig> {
        text.parse::<ProxyConfig>()?.into_single()
    }
}

fn render_yaml(value: &impl Serialize) -> String {
    serde_saphyr::to_string(value).expect("strings, numbers and lists always serialize to YAML")
}

/// The settings that differ between workloads.
struct PerWorkload {
    join_token: Option<JoinTokenSource>,
    data_directory: PathBuf,
    workload: WorkloadConfig,
    agent: AgentConfig,
    workload_api: Option<WorkloadApiConfig>,
}

/// Parses and validates the top-level fields of a configuration file.
fn read_config(mut fields: FieldReader) -> Option<ProxyConfig> {
    let multiple = has_multiple_workloads(&fields);
    let is_gateway = fields.has("gateway");
    let controllers = read_controllers(&mut fields);
    let controller_resolvers = read_resolvers(&mut fields, "controllerResolvers");
    let join_token = read_join_token(&mut fields);
    let join_jwt_file: Option<PathBuf> = fields.string("joinJwtFile");
    let pod = PodConfig::read(&mut fields);
    if multiple {
        workloads::validate_join(&fields, &controllers, join_token.as_ref());
    } else if pod.is_none() && controllers.is_empty() && join_token.is_none() {
        let text = "is missing; list the controllers, or provide a join token that contains them";
        fields.error("controllers", text);
    }
    let data_directory = read_data_directory(&mut fields, is_gateway);
    let trust_domain: Option<String> = fields.string("trustDomain");
    let mut workload = read_workload(&mut fields, multiple, pod.is_some());
    if let Some(pod) = &pod {
        pod.validate(
            &fields,
            &controllers,
            join_token.as_ref(),
            trust_domain.is_some(),
            multiple,
        );
    }
    let listed = workloads::read(&mut fields, &data_directory);
    let listen = ListenConfig::read(fields.mapping("listen"), is_gateway);
    let advertise = read_advertise(fields.mapping("advertise"), &listen);
    let egress = fields.keyword("egress").unwrap_or_default();
    let virtual_ranges = fields.strings("virtualRanges");
    let redirection = fields.keyword("redirection").unwrap_or_default();
    let resolvers = read_resolvers(&mut fields, "resolvers");
    let dns_server = fields
        .optional_mapping("dnsServer")
        .map(DnsServerConfig::read);
    let http = HttpLimits::read(fields.mapping("http"));
    let tcp = TcpLimits::read(fields.mapping("tcp"));
    let client_address = ClientAddress::read(fields.mapping("clientAddress"));
    let workers = fields.number("workers", WORKERS).unwrap_or(1);
    let drain_timeout = fields.duration("drainTimeout", DRAIN_TIMEOUT);
    let drain_delay = fields.duration("drainDelay", DRAIN_DELAY);
    let log = read_log(&mut fields);
    let log_format = fields.keyword("logFormat").unwrap_or_default();
    let probes = probes::read(&mut fields);
    if multiple && fields.has("agent") {
        let text = "requires a single workload; remove agent, or use workload instead of workloads";
        fields.error("agent", text);
    }
    let agent = AgentConfig::read(
        fields.mapping("agent"),
        &data_directory,
        workload.as_ref().filter(|_| !multiple),
    );
    let workload_api = read_workload_api(&mut fields, multiple, is_gateway);
    // Not a setting for users, so an error does not list it.
    let node = (pod.is_some() && fields.has("node")).then(|| fields.mapping("node"));
    let node = node.map(NodeProxyConfig::read);
    let gateway = fields.optional_mapping("gateway");
    let gateway = gateway.and_then(GatewayConfig::read);
    if let (Some(gateway), Some(workload)) = (&gateway, &mut workload) {
        gateway.apply_account(&fields, workload);
    }
    if is_gateway {
        gateway::reject_sidecar_settings(&fields, multiple, redirection, &client_address);
    }
    if let Some(workload) = &workload {
        validate_workload(&fields, "workload", workload, &listen, redirection);
    }
    for (index, entry) in listed.iter().enumerate() {
        let path = format!("workloads[{index}]");
        validate_workload(&fields, &path, &entry.workload, &listen, redirection);
    }
    fields.finish();
    let virtual_ranges = virtual_ranges.unwrap_or_else(default_ranges);
    let drain_timeout = drain_timeout.unwrap_or(Duration::from_secs(30));
    let drain_delay = drain_delay.unwrap_or(default_drain_delay(is_gateway, pod.is_some()));
    let build = |entry: PerWorkload| Config {
        controllers: controllers.clone(),
        controller_resolvers: controller_resolvers.clone(),
        join_token: entry.join_token,
        join_jwt_file: join_jwt_file.clone(),
        pod: pod.clone(),
        data_directory: entry.data_directory,
        trust_domain: trust_domain.clone(),
        workload: entry.workload,
        listen: listen.clone(),
        advertise: advertise.clone(),
        egress,
        virtual_ranges: virtual_ranges.clone(),
        redirection,
        resolvers: resolvers.clone(),
        dns_server: dns_server.clone(),
        http,
        tcp,
        client_address: client_address.clone(),
        workers,
        drain_timeout,
        drain_delay,
        log: log.clone(),
        log_format,
        probes: probes.clone(),
        agent: entry.agent,
        workload_api: entry.workload_api,
        node: node.clone(),
        gateway: gateway.clone(),
    };
    if multiple {
        let workloads = listed.into_iter().map(build).collect();
        return Some(ProxyConfig::Multiple(data_directory.clone(), workloads));
    }
    let entry = PerWorkload {
        join_token,
        data_directory: data_directory.clone(),
        workload: workload?,
        agent,
        workload_api,
    };
    Some(ProxyConfig::Single(Box::new(build(entry))))
}

/// Returns whether the file uses `workloads`. It must have either that or `workload`.
fn has_multiple_workloads(fields: &FieldReader) -> bool {
    let multiple = fields.has("workloads");
    fields.at_most_one_of(&["workloads", "workload"]);
    if !multiple {
        fields.require("workload");
    }
    multiple
}

fn read_workload(fields: &mut FieldReader, multiple: bool, is_pod: bool) -> Option<WorkloadConfig> {
    let workload = fields.optional_mapping("workload").filter(|_| !multiple)?;
    let layout = if is_pod {
        workloads::WorkloadLayout::Pod
    } else {
        workloads::WorkloadLayout::Single
    };
    WorkloadConfig::read(workload, layout).map(|read| read.workload)
}

fn read_workload_api(
    fields: &mut FieldReader,
    multiple: bool,
    is_gateway: bool,
) -> Option<WorkloadApiConfig> {
    let config = WorkloadApiConfig::read(fields, &UidSet::default())?;
    if is_gateway {
        fields.error("workloadApi", "cannot be combined with gateway; remove it");
    } else if multiple {
        fields.error("workloadApi", "must be set per workload");
    }
    Some(config)
}

fn read_data_directory(fields: &mut FieldReader, is_gateway: bool) -> PathBuf {
    let default = if is_gateway {
        gateway::DATA_DIRECTORY
    } else {
        DATA_DIRECTORY
    };
    fields.string("dataDir").unwrap_or_else(|| default.into())
}

fn default_drain_delay(is_gateway: bool, is_pod: bool) -> Duration {
    if is_gateway {
        return gateway::DRAIN_DELAY;
    }
    // A pod's peers already know that it is terminating when its sidecar gets the signal.
    Duration::from_secs(u64::from(!is_pod))
}

fn read_log(fields: &mut FieldReader) -> String {
    let log = fields.string("log").unwrap_or_else(|| "info".to_owned());
    match FilterRules::default().check(&log) {
        Ok(_) => {}
        Err(LogError::Level { source, .. }) => fields.error("log", format!("{log:?}: {source}")),
        Err(error) => fields.error("log", error.to_string()),
    }
    log
}

fn read_controllers(fields: &mut FieldReader) -> Vec<HostPort> {
    let controllers: Vec<HostPort> = fields.strings("controllers").unwrap_or_default();
    fields.limit_entries("controllers", controllers.len(), MAX_CONTROLLERS);
    controllers
}

fn read_join_token(fields: &mut FieldReader) -> Option<JoinTokenSource> {
    let inline: Option<String> = fields.string("joinToken");
    let file: Option<PathBuf> = fields.string("joinTokenFile");
    if inline.is_some() && file.is_some() {
        let text = "cannot be combined with joinTokenFile; remove one of them";
        fields.error("joinToken", text);
    }
    inline
        .map(JoinTokenSource::Inline)
        .or(file.map(JoinTokenSource::File))
}

fn read_advertise(mut fields: FieldReader, listen: &ListenConfig) -> Advertise {
    let mesh_port = fields.number("meshPort", workload::PORT);
    fields.finish();
    let bound = listen.mesh.first().map(|bind| bind.address.port());
    Advertise {
        mesh_port: mesh_port.or(bound).unwrap_or(ports::MESH),
    }
}

fn default_ranges() -> Vec<IpNet> {
    let range = |text: &str| text.parse().expect("the default ranges are valid");
    VIRTUAL_RANGES.map(range).into()
}

/// A DNS server address. The port defaults to 53.
struct ResolverAddress(SocketAddr);

impl FromStr for ResolverAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let default_port = |ip: IpAddr| SocketAddr::new(ip, 53);
        text.parse()
            .or_else(|_| text.parse().map(default_port))
            .map(Self)
            .map_err(|_| "must be an IP address, or address:port")
    }
}

fn read_resolvers(fields: &mut FieldReader, name: &'static str) -> Vec<SocketAddr> {
    let resolvers: Vec<ResolverAddress> = fields.strings(name).unwrap_or_default();
    resolvers.into_iter().map(|resolver| resolver.0).collect()
}

/// Validates a workload against the other settings. `path` is the workload's field path.
fn validate_workload(
    fields: &FieldReader,
    path: &str,
    workload: &WorkloadConfig,
    listen: &ListenConfig,
    redirection: Redirection,
) {
    if redirection == Redirection::Required && workload.addresses.is_empty() {
        let text = "is missing; redirection: required needs the addresses to know which IP families to check";
        fields.error(&format!("{path}.addresses"), text);
    }
    if listen.mesh.is_empty() && !workload.ports.is_empty() {
        let text = format!("must not be empty when {path}.ports is set");
        fields.error("listen.mesh", text);
    }
    for port in &workload.ports {
        let is_own = |address: &SocketAddr| listen.mesh.iter().any(|it| it.address == *address);
        if let Some(address) = port.application.filter(is_own) {
            let text = format!("application {address} is the proxy's own listen address");
            fields.error(&format!("{path}.ports"), text);
        }
    }
}
