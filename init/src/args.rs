//! Command-line parsing and validation. All conflicts are reported at once.

use std::{net::IpAddr, path::PathBuf};

use clap::{ArgAction, Parser, Subcommand, ValueEnum};
use ipnet::IpNet;

use crate::{
    error::InitError,
    plan::{DNS_PORT, Dns, Mode, PortRange, ProxyOwner, ProxyPorts, RedirectSettings},
};

/// The proxy's default user ID.
const DEFAULT_PROXY_UID: u32 = 2740;
/// The default virtual IPv4 range.
const DEFAULT_VIRTUAL_V4: &str = "240.0.0.0/4";
/// The default virtual IPv6 range.
const DEFAULT_VIRTUAL_V6: &str = "fd4d:6169:6c6c:65::/64";
/// The host's name resolution config.
const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";

/// Whether to redirect IPv6 traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Ipv6 {
    /// Redirect IPv6 if it is in use. Fail if it is in use but cannot be redirected.
    Auto,
    /// Always redirect IPv6. Fail if that is not possible.
    On,
    /// Never redirect IPv6. Existing IPv6 rules are not changed.
    Off,
}

/// The firewall backend that holds the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Backend {
    /// Use the backend that already has Maille's rules, otherwise iptables. Fall back to the other
    /// backend if a program or a kernel module is missing.
    Auto,
    /// Use iptables, which needs the kernel's xtables modules.
    Iptables,
    /// Use native nftables, through the program `nft`.
    Nftables,
}

/// The iptables variant to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum IptablesVariant {
    /// Use the variant that already has Maille's rules, otherwise the first that works of
    /// `iptables`, `iptables-nft` and `iptables-legacy`.
    Auto,
    /// Use `iptables-nft`.
    Nft,
    /// Use `iptables-legacy`.
    Legacy,
}

/// Which DNS queries are redirected to the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DnsMode {
    /// Do not redirect DNS queries.
    Off,
    /// Redirect queries to the name servers in --resolv-conf. A local resolver's upstream queries
    /// are not redirected.
    Servers,
    /// Redirect all DNS queries.
    All,
}

const EXIT_CODES: &str = "\
Exit codes:
  0  success; with --check, no differences
  1  --check found differences (printed to stdout), or --verify found no redirection
  2  invalid arguments
  3  permission denied: requires root, or the capabilities NET_ADMIN and NET_RAW
  4  a required program (iptables, nft or ip) is not installed
  5  the kernel lacks a required iptables or nftables feature
  6  any other failure";

/// Install the firewall rules that redirect traffic to the Maille sidecar, then exit.
///
/// Run this command in the network namespace whose traffic you want to redirect. It is idempotent.
/// The rules are installed in one transaction per table and IP family.
#[derive(Debug, Parser)]
#[command(name = "maille-init", version, after_help = EXIT_CODES, args_conflicts_with_subcommands = true)]
pub struct CommandLine {
    /// What is done where no command is named.
    #[command(flatten)]
    pub args: Args,
    /// Install the rules, then wait without a timeout until the proxy is ready. Logs the reason for
    /// waiting every 10 seconds.
    #[arg(long, group = "action")]
    pub await_proxy: bool,
    /// Something else.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// What else there is to do than to redirect.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Install maille-init as a chained CNI plugin on this node, and reinstall it whenever the CNI
    /// configuration changes.
    Cni(Cni),
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Man {
        /// The directory, which must exist.
        directory: PathBuf,
    },
}

/// `maille-init cni`
#[derive(Debug, Clone, clap::Args)]
pub struct Cni {
    /// The container runtime's CNI plugin directory.
    #[arg(long, value_name = "DIR", default_value = "/opt/cni/bin")]
    pub bin_dir: PathBuf,

    /// The container runtime's CNI configuration directory. The first file in name order is used.
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    pub conf_dir: PathBuf,

    /// Remove the plugin from the CNI configuration, and keep it removed.
    #[arg(long)]
    pub remove: bool,

    /// Exit once the plugin is installed or removed, instead of watching for changes.
    #[arg(long)]
    pub once: bool,
}

/// What is redirected, and how.
#[derive(Debug, Clone, Parser)]
#[command(name = "maille-init")]
pub struct Args {
    /// Which traffic to redirect. pod: all inbound and outbound TCP. host: only outbound traffic to
    /// virtual IPs and inbound traffic to --inbound-ports.
    #[arg(long, value_enum, default_value = "pod")]
    pub mode: Mode,

    /// The proxy's user ID. Its traffic is never redirected. Defaults to 2740 unless --proxy-gid is
    /// set.
    #[arg(long, value_name = "UID")]
    pub proxy_uid: Option<u32>,

    /// The proxy's group ID. Its traffic is never redirected.
    #[arg(long, value_name = "GID")]
    pub proxy_gid: Option<u32>,

    /// The proxy's port for outbound connections.
    #[arg(long, value_name = "PORT", default_value_t = 4740, value_parser = clap::value_parser!(u16).range(1..))]
    pub outbound_port: u16,

    /// The proxy's mesh port, which also receives redirected inbound connections.
    #[arg(long, value_name = "PORT", default_value_t = 4743, value_parser = clap::value_parser!(u16).range(1..))]
    pub mesh_port: u16,

    /// The proxy's port for probes and metrics. It is not redirected.
    #[arg(long, value_name = "PORT", default_value_t = 4791, value_parser = clap::value_parser!(u16).range(1..))]
    pub metrics_port: u16,

    /// The proxy's DNS port.
    #[arg(long, value_name = "PORT", default_value_t = 4753, value_parser = clap::value_parser!(u16).range(1..))]
    pub dns_port: u16,

    /// Which DNS queries (port 53, UDP and TCP) to redirect to the proxy.
    #[arg(long, value_enum, default_value = "off")]
    pub dns: DnsMode,

    /// The file that lists the name servers for --dns=servers.
    #[arg(long, value_name = "FILE", default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,

    /// Virtual IP ranges, IPv4 or IPv6. They are redirected in both modes and routed to the
    /// loopback interface.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', default_values = [DEFAULT_VIRTUAL_V4, DEFAULT_VIRTUAL_V6])]
    pub virtual_range: Vec<IpNet>,

    /// Host mode: application ports whose inbound traffic is redirected, for example
    /// 8080,9000-9010.
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    pub inbound_ports: Vec<PortRange>,

    /// Inbound ports that bypass the proxy.
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    pub skip_inbound_ports: Vec<PortRange>,

    /// Pod mode: outbound ports that bypass the proxy. Traffic to virtual IPs is still redirected.
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    pub skip_outbound_ports: Vec<PortRange>,

    /// Destination networks whose outbound traffic bypasses the proxy.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub skip_destinations: Vec<IpNet>,

    /// Source networks whose inbound traffic bypasses the proxy.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub skip_sources: Vec<IpNet>,

    /// Whether to redirect IPv6 traffic.
    #[arg(long, value_enum, default_value = "auto")]
    pub ipv6: Ipv6,

    /// The firewall backend to use. Maille's rules are removed from the other backend.
    #[arg(long, value_enum, default_value = "auto")]
    pub backend: Backend,

    /// The iptables variant to use. `nft` and `legacy` imply --backend=iptables.
    #[arg(long, value_enum, default_value = "auto")]
    pub iptables: IptablesVariant,

    /// Do not add routes for the virtual IP ranges.
    #[arg(long)]
    pub no_routes: bool,

    /// Route the application's replies back to the proxy when the proxy connects from the caller's
    /// address. Required by the sidecar setting clientAddress.preservePorts.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false, action = ArgAction::Set)]
    pub preserve_source: bool,

    /// Print the rules and routes for a machine that has none of Maille's yet, in iptables syntax
    /// unless --backend=nftables is set. Changes nothing and needs no privileges.
    #[arg(long, group = "action")]
    pub simulate: bool,

    /// Compare the installed rules and routes with these options, and print the differences to
    /// stdout. Changes nothing.
    #[arg(long, group = "action")]
    pub check: bool,

    /// Fail unless a test connection is redirected to the proxy's port. Changes nothing and needs
    /// no privileges. Run it before the proxy starts, as a different user.
    #[arg(long, group = "action")]
    pub verify: bool,

    /// Remove all of Maille's rules and routes, regardless of the options they were installed with.
    #[arg(long, group = "action")]
    pub remove: bool,
}

impl Args {
    /// Validates the arguments, and returns the settings or all errors.
    pub fn settings(&self) -> Result<RedirectSettings, InitError> {
        let mut errors = Vec::new();
        self.check_ports(&mut errors);
        self.check_mode(&mut errors);
        if self.backend == Backend::Nftables && self.iptables != IptablesVariant::Auto {
            errors.push(
                "--iptables selects an iptables variant, but --backend is nftables: remove one of the two".to_owned(),
            );
        }
        if let Some(range) = self
            .virtual_range
            .iter()
            .find(|range| range.prefix_len() == 0)
        {
            errors.push(format!(
                "--virtual-range {range} covers all addresses: use --mode=pod to redirect all traffic"
            ));
        }
        let dns = self.dns_servers(&mut errors)?;
        if !errors.is_empty() {
            return Err(InitError::Usage(errors));
        }
        Ok(RedirectSettings {
            mode: self.mode,
            owner: self.owner(),
            ports: ProxyPorts {
                outbound: self.outbound_port,
                mesh: self.mesh_port,
                metrics: self.metrics_port,
                dns: self.dns_port,
            },
            dns,
            virtual_ranges: self.virtual_range.clone(),
            inbound: self.inbound_ports.clone(),
            skip_inbound: self.skip_inbound_ports.clone(),
            skip_outbound: self.skip_outbound_ports.clone(),
            skip_destinations: self.skip_destinations.clone(),
            skip_sources: self.skip_sources.clone(),
            routes: !self.no_routes,
            preserve_source: self.preserve_source,
        })
    }

    /// Returns warnings about settings that are valid but probably unintended.
    pub fn warnings(&self) -> Vec<String> {
        let owner = self.owner();
        let mut warnings = Vec::new();
        if owner.uid == Some(0) || owner.gid == Some(0) {
            warnings.push(
                "the proxy's user or group is root: traffic from processes that run as root will not be redirected".to_owned(),
            );
        }
        let redirects_servers = self.mode == Mode::Host && self.dns == DnsMode::Servers;
        if redirects_servers
            && std::fs::read_to_string(NSSWITCH_CONF).is_ok_and(|text| prefers_resolved(&text))
        {
            warnings.push(format!(
                "applications on this host cannot resolve mesh names: they query systemd-resolved (`resolve` in {NSSWITCH_CONF}), \
                 not the name servers in {}. See docs/guides/install-hosts.md",
                self.resolv_conf.display()
            ));
        }
        warnings
    }

    fn owner(&self) -> ProxyOwner {
        match (self.proxy_uid, self.proxy_gid) {
            (None, None) => ProxyOwner {
                uid: Some(DEFAULT_PROXY_UID),
                gid: None,
            },
            (uid, gid) => ProxyOwner { uid, gid },
        }
    }

    fn check_ports(&self, errors: &mut Vec<String>) {
        let ports = [
            ("--outbound-port", self.outbound_port),
            ("--mesh-port", self.mesh_port),
            ("--metrics-port", self.metrics_port),
            ("--dns-port", self.dns_port),
        ];
        for (index, (flag, port)) in ports.iter().enumerate() {
            if let Some((other, _)) = ports[..index].iter().find(|(_, taken)| taken == port) {
                errors.push(format!(
                    "{other} and {flag} are both {port}: each listener needs its own port"
                ));
            }
            if self.inbound_ports.iter().any(|range| range.contains(*port)) {
                errors.push(format!(
                    "--inbound-ports includes {port}, which the proxy uses ({flag}): remove it"
                ));
            }
        }
    }

    fn check_mode(&self, errors: &mut Vec<String>) {
        match self.mode {
            Mode::Pod if !self.inbound_ports.is_empty() => {
                errors.push("--inbound-ports requires --mode=host: pod mode redirects all ports except --skip-inbound-ports".to_owned());
            }
            Mode::Host if !self.skip_outbound_ports.is_empty() => {
                errors.push("--skip-outbound-ports requires --mode=pod: host mode redirects outbound traffic only to virtual IPs".to_owned());
            }
            Mode::Pod | Mode::Host => {}
        }
        if self.dns != DnsMode::Off
            && self
                .skip_outbound_ports
                .iter()
                .any(|range| range.contains(DNS_PORT))
        {
            errors.push(format!("--skip-outbound-ports includes {DNS_PORT}, which --dns redirects: remove one of the two"));
        }
    }

    fn dns_servers(&self, errors: &mut Vec<String>) -> Result<Dns, InitError> {
        match self.dns {
            DnsMode::Off => return Ok(Dns::Off),
            DnsMode::All => return Ok(Dns::All),
            DnsMode::Servers => {}
        }
        let text = std::fs::read_to_string(&self.resolv_conf).map_err(|source| InitError::Io {
            context: format!(
                "cannot read the name servers from {}",
                self.resolv_conf.display()
            ),
            source,
        })?;
        let servers = name_servers(&text);
        if servers.is_empty() {
            errors.push(format!(
                "{} lists no name server: add one, or use --dns=all",
                self.resolv_conf.display()
            ));
        }
        Ok(Dns::Servers(servers))
    }
}

/// Returns the distinct `nameserver` addresses of a resolv.conf(5), without `%` zones, which rules
/// do not need.
fn name_servers(text: &str) -> Vec<IpAddr> {
    let mut servers = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let address = (words.next() == Some("nameserver"))
            .then(|| words.next())
            .flatten();
        let parsed = address
            .and_then(|text| text.split('%').next())
            .and_then(|text| text.parse::<IpAddr>().ok());
        if let Some(ip) = parsed.filter(|ip| !servers.contains(ip)) {
            servers.push(ip);
        }
    }
    servers
}

/// Returns whether an nsswitch.conf(5) queries systemd-resolved before DNS.
fn prefers_resolved(text: &str) -> bool {
    let hosts = text
        .lines()
        .find_map(|line| line.trim_start().strip_prefix("hosts:"));
    let mut services = hosts.unwrap_or_default().split_whitespace();
    services.find(|service| matches!(*service, "dns" | "resolve")) == Some("resolve")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(line: &str) -> Args {
        Args::try_parse_from(std::iter::once("maille-init").chain(line.split_whitespace())).unwrap()
    }

    fn check(line: &str, errors: &[&str]) {
        let found = match parse(line).settings() {
            Ok(_) => Vec::new(),
            Err(InitError::Usage(found)) => found,
            Err(other) => panic!("`{line}`: {other}"),
        };
        assert_eq!(found.len(), errors.len(), "`{line}` gave {found:?}");
        for (found, expected) in found.iter().zip(errors) {
            assert!(
                found.contains(expected),
                "`{line}` gave {found:?}, not {expected:?}"
            );
        }
    }

    #[test]
    fn all_conflicts_are_reported_at_once() {
        check("", &[]);
        check("--mode host --inbound-ports 8080,9000-9010", &[]);
        check("--backend iptables --iptables nft", &[]);
        check(
            "--backend nftables --iptables nft",
            &["--backend is nftables"],
        );
        check("--inbound-ports 8080", &["--mode=host"]);
        check("--mode host --skip-outbound-ports 22", &["--mode=pod"]);
        check(
            "--mode host --inbound-ports 4700-4800 --dns-port 4743",
            &[
                "includes 4740",
                "includes 4743",
                "includes 4791",
                "both 4743",
                "includes 4743",
            ],
        );
        check("--skip-outbound-ports 50-60 --dns all", &["includes 53"]);
        check("--virtual-range 0.0.0.0/0", &["--mode=pod"]);
        check(
            "--dns servers --resolv-conf /dev/null",
            &["lists no name server"],
        );
    }

    #[test]
    fn the_proxy_uid_defaults_to_2740() {
        let owner = |line: &str| parse(line).settings().unwrap().owner;
        assert_eq!(
            owner(""),
            ProxyOwner {
                uid: Some(2740),
                gid: None
            }
        );
        assert_eq!(
            owner("--proxy-gid 7"),
            ProxyOwner {
                uid: None,
                gid: Some(7)
            }
        );
        assert_eq!(
            owner("--proxy-gid 7 --proxy-uid 8"),
            ProxyOwner {
                uid: Some(8),
                gid: Some(7)
            }
        );
    }

    #[test]
    fn preserve_source_takes_an_optional_value() {
        for (line, expected) in [
            ("", false),
            ("--preserve-source", true),
            ("--preserve-source=true", true),
            ("--preserve-source=false", false),
        ] {
            assert_eq!(parse(line).preserve_source, expected, "`{line}`");
        }
    }

    #[test]
    fn invalid_ports_and_networks_are_rejected() {
        for (line, expected) in [
            ("--skip-inbound-ports 0", "is not a port"),
            (
                "--skip-inbound-ports 90-80",
                "the first port is greater than the last",
            ),
            ("--skip-sources 10.0.0.0/33", "invalid"),
            ("--mesh-port 0", "0 is not in 1..=65535"),
            ("--check --remove", "cannot be used with"),
        ] {
            let error =
                Args::try_parse_from(std::iter::once("maille-init").chain(line.split_whitespace()))
                    .unwrap_err()
                    .to_string();
            assert!(error.contains(expected), "`{line}` gave: {error}");
        }
    }

    #[test]
    fn await_proxy_conflicts_with_other_actions() {
        let read = |line: &str| CommandLine::try_parse_from(line.split_whitespace());
        assert!(!read("maille-init").unwrap().await_proxy);
        assert!(read("maille-init --await-proxy").unwrap().await_proxy);
        for other in ["check", "simulate", "verify", "remove"] {
            let error = read(&format!("maille-init --await-proxy --{other}")).unwrap_err();
            assert!(error.to_string().contains("cannot be used with"), "{error}");
        }
    }

    #[test]
    fn systemd_resolved_is_detected_from_nsswitch_conf() {
        let fedora = "passwd: files\nhosts:      files myhostname resolve [!UNAVAIL=return] dns\n";
        assert!(prefers_resolved(fedora));
        for text in [
            "hosts: files dns",
            "hosts: files dns resolve",
            "#hosts: resolve dns",
            "",
        ] {
            assert!(!prefers_resolved(text), "{text}");
        }
    }

    #[test]
    fn name_servers_are_parsed_from_resolv_conf() {
        let text = "# a comment\nsearch a.example\nnameserver 127.0.0.53\nnameserver fe80::1%eth0\n nameserver  127.0.0.53\nnameserver x\n";
        assert_eq!(
            name_servers(text),
            [
                "127.0.0.53".parse::<IpAddr>().unwrap(),
                "fe80::1".parse().unwrap()
            ]
        );
    }
}
