//! The command-line definition. Each flag's help text is also its reference documentation.

mod validate;

use std::path::PathBuf;

use clap::{ArgAction, Parser, Subcommand, ValueEnum};
use ipnet::IpNet;

use crate::plan::{Mode, PortRange};

/// The default virtual IPv4 range.
const DEFAULT_VIRTUAL_V4: &str = "240.0.0.0/4";
/// The default virtual IPv6 range.
const DEFAULT_VIRTUAL_V6: &str = "fd4d:6169:6c6c:65::/64";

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

/// How a host's inbound connections reach the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InterceptionMode {
    /// Use TPROXY if the proxy and the kernel support it. Otherwise use NAT, and warn.
    Auto,
    /// Use TPROXY, so that the firewall's rules for the application's ports apply. Needs a native
    /// sidecar that starts with CAP_NET_RAW.
    Tproxy,
    /// Use NAT, so that the firewall sees the mesh port instead of the application's.
    Redirect,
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
  4  a required program (iptables or nft) is not installed
  5  the kernel lacks a required iptables or nftables feature
  6  any other failure";

/// Install the firewall rules that redirect traffic to the Maille sidecar, then exit.
///
/// Run this command in the network namespace whose traffic you want to redirect. It is idempotent.
/// The rules are installed in one transaction per table and IP family.
#[derive(Debug, Parser)]
#[command(name = "maille-init", version, after_help = EXIT_CODES, args_conflicts_with_subcommands = true)]
pub struct CommandLine {
    /// The options for redirecting traffic, which is the default action.
    #[command(flatten)]
    pub args: Args,
    /// Install the rules, then wait without a timeout until the proxy is ready. Logs the reason for
    /// waiting every 10 seconds.
    #[arg(long, group = "action")]
    pub await_proxy: bool,
    /// Act on this network namespace instead of the current one.
    #[arg(long, value_name = "FILE")]
    pub netns: Option<PathBuf>,

    /// A subcommand to run instead of redirecting traffic.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// The subcommands of `maille-init`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Install maille-init as a chained CNI plugin on this node, and reinstall it whenever the CNI
    /// configuration changes.
    Cni(Cni),
    /// Maintain the rules that were installed with --watched: restore them if they are lost, and
    /// follow changes of the proxy and the name servers. Runs until it is stopped.
    Watch,
    /// Redirect the pods that were created before the CNI plugin was installed, and wait for it.
    #[command(hide = true)]
    CniRepair,
    /// Wait until the node daemon has started this pod's proxy, unless the pod has left the mesh.
    #[command(hide = true)]
    Gate {
        /// The pod's labels, from the downward API.
        labels: PathBuf,
    },
    /// Run a program in a sandbox, for the node daemon.
    #[command(hide = true)]
    Sandbox(crate::sandbox::SandboxArgs),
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

/// The options that select the traffic to redirect and the firewall backend.
#[derive(Debug, Clone, Parser)]
#[command(name = "maille-init")]
pub struct Args {
    /// Which traffic to redirect. pod: all inbound and outbound TCP. host: only outbound traffic to
    /// virtual IPs and --outbound-networks, and inbound traffic to the ports of --proxy-config and
    /// --inbound-ports.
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

    /// Host mode: the sidecar's configuration file. Inbound traffic to the ports of its workloads
    /// is redirected if TPROXY is used, except SSH and the mesh's own ports. No user but root may
    /// have write access to it [default: /etc/maille/proxy.yaml, on a watched host]
    #[arg(long, value_name = "FILE")]
    pub proxy_config: Option<PathBuf>,

    /// The ports that were read from `proxy_config`.
    #[arg(skip)]
    pub listed_ports: Vec<u16>,

    /// Host mode: further ports whose inbound traffic is redirected, for example 8080,9000-9010.
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    pub inbound_ports: Vec<PortRange>,

    /// Host mode: networks whose outbound traffic is redirected too, so that calls to other meshed
    /// hosts by name or address use mTLS. SSH and the mesh's own ports are left alone.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub outbound_networks: Vec<IpNet>,

    /// Host mode: how inbound connections reach the proxy.
    #[arg(long, value_enum, default_value = "auto")]
    pub interception: InterceptionMode,

    /// Leave the rules to `maille-init watch`, so that the proxy and the name servers may appear
    /// later.
    #[arg(long)]
    pub watched: bool,

    /// Inbound ports that bypass the proxy.
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    pub skip_inbound_ports: Vec<PortRange>,

    /// Outbound ports that bypass the proxy, in pod mode or for --outbound-networks. Traffic to
    /// virtual IPs is still redirected.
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

    /// Pod mode: leave the connections that are already open as they are, for a pod that is running.
    #[arg(long)]
    pub keep_connections: bool,

    /// Pod mode: inbound ports that are redirected only while the application listens on them, so
    /// that TCP probes give true results.
    #[arg(long, value_name = "PORTS", value_delimiter = ',')]
    pub probe_ports: Vec<PortRange>,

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

    /// Remove the outbound and DNS rules and the routes that were installed with --watched. The
    /// inbound rules stay, so the application's ports are closed while no proxy runs.
    #[arg(long, conflicts_with_all = ["simulate", "check", "verify", "remove"])]
    pub stop: bool,

    /// Whether to reach nftables through netlink instead of `nft`, as the CNI plugin does.
    #[arg(skip)]
    pub uses_netlink: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub(super) fn parse(line: &str) -> Args {
        Args::try_parse_from(std::iter::once("maille-init").chain(line.split_whitespace())).unwrap()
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
}
