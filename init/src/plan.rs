//! The redirection plan: turns settings into rule chains and routes. Pure, and independent of
//! firewall syntax.

mod source;
mod tproxy;

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    str::FromStr,
};

use ipnet::{IpNet, Ipv4Net};

pub use source::{PolicyRule, SOURCE_CHAIN, ZONE_CHAIN};
pub use tproxy::TPROXY_PURPOSE;

/// The chain that OUTPUT jumps to.
pub const OUTBOUND_CHAIN: &str = "MAILLE_OUTBOUND";
/// The chain that PREROUTING jumps to.
pub const INBOUND_CHAIN: &str = "MAILLE_INBOUND";
/// The chain that INPUT jumps to, in the `filter` table.
pub const GUARD_CHAIN: &str = "MAILLE_GUARD";
/// The chain that OUTPUT jumps to, in the `filter` table.
pub const OUTBOUND_GUARD_CHAIN: &str = "MAILLE_OUTBOUND_GUARD";
/// The standard DNS port.
pub const DNS_PORT: u16 = 53;
/// SSH, the controllers' ports and the mesh port. Administration and Raft must not depend on a
/// sidecar.
pub(crate) const MANAGEMENT_PORTS: [PortRange; 3] = [
    PortRange {
        first: 22,
        last: 22,
    },
    PortRange {
        first: 4700,
        last: 4705,
    },
    PortRange {
        first: 4743,
        last: 4743,
    },
];
/// A multiport match takes fifteen ports; a range counts twice (iptables-extensions(8)).
const MULTIPORT_SLOTS: usize = 15;

/// IPv4 or IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Family::V4 => "IPv4",
            Family::V6 => "IPv6",
        })
    }
}

impl Family {
    /// Returns whether a network belongs to this family.
    pub fn contains(self, net: &IpNet) -> bool {
        matches!(
            (self, net),
            (Family::V4, IpNet::V4(_)) | (Family::V6, IpNet::V6(_))
        )
    }
}

/// How much is redirected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// Redirect all inbound and outbound TCP traffic.
    Pod,
    /// Redirect only outbound traffic to virtual IPs and listed networks, and inbound traffic to
    /// registered ports. SSH and Raft traffic is not affected.
    Host,
}

/// How a host's inbound connections reach the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interception {
    /// NAT rewrites the port, so the host's firewall sees the mesh port.
    Redirect,
    /// TPROXY leaves the packet unchanged, so the host's firewall sees the application's port. The
    /// proxy's listener must be transparent.
    Tproxy {
        /// The interfaces on which TPROXY does not work, and NAT is used instead.
        nat_interfaces: Vec<String>,
    },
}

/// An inclusive port range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    /// The first port; never 0.
    pub first: u16,
    /// The last port, not below the first.
    pub last: u16,
}

impl PortRange {
    /// Creates a range of one port.
    pub fn single(port: u16) -> Self {
        PortRange {
            first: port,
            last: port,
        }
    }

    /// Returns whether the range contains a port.
    pub fn contains(&self, port: u16) -> bool {
        (self.first..=self.last).contains(&port)
    }

    fn slots(&self) -> usize {
        if self.first == self.last { 1 } else { 2 }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}:{}", self.first, self.last)
        }
    }
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let port = |t: &str| match t.trim().parse::<u16>() {
            Ok(0) | Err(_) => Err(format!(
                "`{t}` is not a port: use 1 to 65535, or a range such as 8000-8010"
            )),
            Ok(port) => Ok(port),
        };
        match text.split_once(['-', ':']) {
            None => port(text).map(PortRange::single),
            Some((first, last)) => {
                let range = PortRange {
                    first: port(first)?,
                    last: port(last)?,
                };
                if range.first > range.last {
                    return Err(format!(
                        "invalid port range `{text}`: the first port is greater than the last"
                    ));
                }
                Ok(range)
            }
        }
    }
}

/// Which DNS queries are redirected to the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Dns {
    /// None.
    Off,
    /// Queries to these servers. A local resolver's upstream queries stay direct, because they
    /// would otherwise loop through the proxy.
    Servers(Vec<IpAddr>),
    /// All.
    All,
}

/// The IDs that identify the proxy's own traffic. At least one is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxyOwner {
    /// The user that the proxy runs as.
    pub uid: Option<u32>,
    /// The group that the proxy runs as.
    pub gid: Option<u32>,
}

/// The proxy's listening ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxyPorts {
    /// Outbound connections of the application.
    pub outbound: u16,
    /// The mesh port, which also accepts redirected inbound connections.
    pub mesh: u16,
    /// Probes and metrics.
    pub metrics: u16,
    /// DNS.
    pub dns: u16,
}

/// The input of a plan, validated by `args`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedirectSettings {
    /// Pod or host mode.
    pub mode: Mode,
    /// The proxy's user or group.
    pub owner: ProxyOwner,
    /// The proxy's listeners.
    pub ports: ProxyPorts,
    /// Which DNS queries are redirected.
    pub dns: Dns,
    /// The virtual IP ranges of both families.
    pub virtual_ranges: Vec<IpNet>,
    /// Further destinations that are redirected, host mode only.
    pub outbound_networks: Vec<IpNet>,
    /// Whether the host has no IPv4 address, so that only a loopback source works.
    pub lacks_ipv4_address: bool,
    /// Whether any outbound traffic or DNS query is redirected.
    pub redirects_outbound: bool,
    /// Registered ports, host mode only.
    pub inbound: Vec<PortRange>,
    /// The entries of `inbound` that come from the sidecar's file. They need TPROXY.
    pub listed: Vec<PortRange>,
    /// How connections to the registered ports reach the proxy.
    pub interception: Interception,
    /// Application ports that bypass the proxy.
    pub skip_inbound: Vec<PortRange>,
    /// Destination ports that bypass the proxy. Does not apply to the virtual ranges.
    pub skip_outbound: Vec<PortRange>,
    /// Destination networks that bypass the proxy.
    pub skip_destinations: Vec<IpNet>,
    /// Source networks that bypass the proxy.
    pub skip_sources: Vec<IpNet>,
    /// Whether to add routes for the virtual ranges.
    pub routes: bool,
    /// Whether the proxy may connect to the application from the caller's address.
    pub preserve_source: bool,
    /// Whether the application may already have outbound connections, which must not break.
    pub keep_connections: bool,
    /// Inbound ports that are redirected only while the application listens on them.
    pub probe_ports: Vec<PortRange>,
}

impl RedirectSettings {
    /// Returns whether a host's inbound connections to this port go to the proxy.
    pub fn intercepts_port(&self, port: u16) -> bool {
        let has_port = |ranges: &[PortRange]| ranges.iter().any(|range| range.contains(port));
        has_port(&self.inbound) && !has_port(&self.skip_inbound)
    }
}

/// TCP or UDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// The action for a matching packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// Leaves the chain without redirecting.
    Return,
    /// Redirects to this local port.
    Redirect(u16),
    /// Delivers the packet unchanged to the transparent listener on this address.
    Tproxy(SocketAddr),
    /// Maps the destination to itself, which ends the evaluation of all NAT rules.
    KeepDestination,
    /// Jumps to one of Maille's chains.
    Jump(&'static str),
    /// Drops the packet silently.
    Drop,
    /// Sets the connection's mark, and continues with the next rule.
    MarkConnection(u32),
    /// Sets the packet's mark, and continues with the next rule.
    MarkPacket(u32),
    /// Tracks the connection's original direction in this conntrack zone.
    Zone(u16),
}

/// A property of a packet's conntrack entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tracked {
    /// The packet travels towards the side that opened the connection.
    Reply,
    /// NAT has changed the connection's destination.
    Dnat,
}

/// A firewall rule. Unset conditions match every packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The rule's comment, for operators who inspect the firewall.
    pub purpose: &'static str,
    /// The packet's source.
    pub source: Option<IpNet>,
    /// The packet's destination.
    pub destination: Option<IpNet>,
    /// Matches packets that leave through the loopback interface.
    pub loopback: bool,
    /// Matches packets that arrived on a non-loopback interface.
    pub from_outside: bool,
    /// The interface on which the packet arrived.
    pub interface: Option<String>,
    /// TCP or UDP.
    pub transport: Option<Transport>,
    /// Destination ports, or empty for any. Requires a transport.
    pub ports: Vec<PortRange>,
    /// The sender's user.
    pub uid: Option<u32>,
    /// The sender's group.
    pub gid: Option<u32>,
    /// Matches the SYN that opens a TCP connection.
    pub syn: bool,
    /// Matches local destinations, which excludes forwarded traffic.
    pub local_destination: bool,
    /// Matches packets for which a local socket exists.
    pub has_socket: bool,
    /// Matches packets that belong to a transparent socket.
    pub has_transparent_socket: bool,
    /// A property of the packet's connection.
    pub tracked: Option<Tracked>,
    /// The source is not an address of this host.
    pub foreign_source: bool,
    /// The mark of the packet's connection.
    pub connection_mark: Option<u32>,
    /// The action for matching packets.
    pub target: Target,
}

impl Rule {
    fn new(purpose: &'static str, target: Target) -> Self {
        Rule {
            purpose,
            source: None,
            destination: None,
            loopback: false,
            from_outside: false,
            interface: None,
            transport: None,
            ports: Vec::new(),
            uid: None,
            gid: None,
            syn: false,
            local_destination: false,
            has_socket: false,
            has_transparent_socket: false,
            tracked: None,
            foreign_source: false,
            connection_mark: None,
            target,
        }
    }

    fn tcp(purpose: &'static str, target: Target) -> Self {
        Rule {
            transport: Some(Transport::Tcp),
            ..Rule::new(purpose, target)
        }
    }
}

/// One of Maille's chains, with the jump to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The chain's name.
    pub name: &'static str,
    /// The built-in chain that jumps to it.
    pub hook: &'static str,
    /// The rule in the built-in chain.
    pub jump: Rule,
    /// The rules, in evaluation order.
    pub rules: Vec<Rule>,
}

/// The local address of an application's connections to a virtual IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteSource {
    /// The loopback address, by which a pod's sidecar recognizes the redirection.
    Loopback,
    /// A current address of the host, which the kernel picks. Applications announce it to others.
    Host,
}

/// The desired state of one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The address family.
    pub family: Family,
    /// The chains. A direction that redirects nothing has none.
    pub chains: Vec<Chain>,
    /// Networks that need a route via loopback. Without any route, a connect fails before it can be
    /// redirected.
    pub routes: Vec<IpNet>,
    /// The source address of those routes.
    pub route_source: RouteSource,
    /// The routing policy rules that return the application's replies to the proxy.
    pub policy_rules: Vec<PolicyRule>,
}

/// Plans one family.
pub fn plan(settings: &RedirectSettings, family: Family) -> Plan {
    let inbound = inbound(settings, family);
    let guarded = inbound.as_ref().filter(|_| settings.mode == Mode::Pod);
    let guard = guarded.map(guard);
    let outbound = outbound(settings, family);
    let guarded = outbound.as_ref().filter(|_| settings.keep_connections);
    let outbound_guard = guarded.map(outbound_guard);
    let chains = [outbound, inbound, guard, outbound_guard]
        .into_iter()
        .flatten()
        .chain(tproxy::chains(settings, family))
        .chain(source::chains(settings))
        .collect();
    let routes = if settings.routes {
        of_family(&settings.virtual_ranges, family)
            .map(route_prefix)
            .collect()
    } else {
        Vec::new()
    };
    Plan {
        family,
        chains,
        routes,
        route_source: match settings.mode {
            Mode::Pod => RouteSource::Loopback,
            Mode::Host if family == Family::V4 && settings.lacks_ipv4_address => {
                RouteSource::Loopback
            }
            Mode::Host => RouteSource::Host,
        },
        policy_rules: source::policy_rules(settings, family),
    }
}

fn of_family(nets: &[IpNet], family: Family) -> impl Iterator<Item = IpNet> + '_ {
    nets.iter()
        .filter(move |net| family.contains(net))
        .map(IpNet::trunc)
}

/// Returns the prefix to route for a virtual range. That is only the first half if the range
/// includes 255.255.255.255, which applications use for local discovery. Virtual IPs are allocated
/// from the start, and those in the second half are still redirected if there is a default route.
fn route_prefix(range: IpNet) -> IpNet {
    match range {
        IpNet::V4(net) if net.broadcast() == Ipv4Addr::BROADCAST => {
            let half = Ipv4Net::new(net.network(), net.prefix_len() + 1);
            half.unwrap_or(net).into()
        }
        _ => range,
    }
}

/// Plans the outbound chain. Order matters: the proxy is exempted first, to prevent a loop. DNS and
/// the virtual ranges precede the loopback rule, because the resolver may be on loopback and the
/// virtual ranges are routed there.
fn outbound(settings: &RedirectSettings, family: Family) -> Option<Chain> {
    if !settings.redirects_outbound {
        return None;
    }
    let to_proxy = Target::Redirect(settings.ports.outbound);
    let mut rules = Vec::new();
    rules.extend(settings.owner.uid.map(|uid| Rule {
        uid: Some(uid),
        ..Rule::new("proxy-user", Target::Return)
    }));
    rules.extend(settings.owner.gid.map(|gid| Rule {
        gid: Some(gid),
        ..Rule::new("proxy-group", Target::Return)
    }));
    let exempt = rules.len();
    rules.extend(dns(settings, family));
    rules.extend(
        of_family(&settings.skip_destinations, family).map(|net| Rule {
            destination: Some(net),
            ..Rule::tcp("skip-destination", Target::Return)
        }),
    );
    rules.extend(of_family(&settings.virtual_ranges, family).map(|net| Rule {
        destination: Some(net),
        ..Rule::tcp("virtual-range", to_proxy.clone())
    }));
    let networks: Vec<IpNet> = of_family(&settings.outbound_networks, family).collect();
    if settings.mode == Mode::Pod || !networks.is_empty() {
        rules.push(Rule {
            loopback: true,
            ..Rule::new("own-loopback", Target::Return)
        });
        rules.extend(ports(
            "skip-outbound-ports",
            &settings.skip_outbound,
            Target::Return,
        ));
    }
    if !networks.is_empty() {
        rules.extend(ports("management", &MANAGEMENT_PORTS, Target::Return));
        rules.extend(networks.into_iter().map(|network| Rule {
            destination: Some(network),
            // The host may have open connections that conntrack has not seen.
            syn: true,
            ..Rule::tcp("outbound-network", to_proxy.clone())
        }));
    }
    if settings.mode == Mode::Pod {
        rules.push(Rule {
            // Conntrack would take the next packet of an open connection for a new one.
            syn: settings.keep_connections,
            ..Rule::tcp("outbound", to_proxy)
        });
    }
    let redirects = rules
        .iter()
        .skip(exempt)
        .any(|rule| matches!(rule.target, Target::Redirect(_)));
    let jump = Rule::new("outbound", Target::Jump(OUTBOUND_CHAIN));
    redirects.then_some(Chain {
        name: OUTBOUND_CHAIN,
        hook: "OUTPUT",
        jump,
        rules,
    })
}

fn dns(settings: &RedirectSettings, family: Family) -> Vec<Rule> {
    let servers: Vec<Option<IpNet>> = match &settings.dns {
        Dns::Off => Vec::new(),
        Dns::All => vec![None],
        Dns::Servers(servers) => servers
            .iter()
            .map(|ip| IpNet::from(*ip))
            .filter(|net| family.contains(net))
            .map(Some)
            .collect(),
    };
    let rule = |destination: Option<IpNet>, transport| Rule {
        destination,
        transport: Some(transport),
        ports: vec![PortRange::single(DNS_PORT)],
        ..Rule::new("dns", Target::Redirect(settings.ports.dns))
    };
    servers
        .into_iter()
        .flat_map(|server| [rule(server, Transport::Udp), rule(server, Transport::Tcp)])
        .collect()
}

fn inbound(settings: &RedirectSettings, family: Family) -> Option<Chain> {
    let to_proxy = Target::Redirect(settings.ports.mesh);
    let mut rules = Vec::new();
    if settings.mode == Mode::Pod {
        let proxy_ports = [
            PortRange::single(settings.ports.mesh),
            PortRange::single(settings.ports.metrics),
        ];
        rules.extend(ports("proxy-ports", &proxy_ports, Target::Return));
    }
    rules.extend(skipped_inbound(settings, family));
    // Without a listener, the kernel refuses the connection as it would without the mesh.
    let probed = ports("probe-ports", &settings.probe_ports, to_proxy.clone());
    rules.extend(probed.into_iter().map(|rule| Rule {
        has_socket: true,
        ..rule
    }));
    rules.extend(ports(
        "closed-probe-ports",
        &settings.probe_ports,
        Target::Return,
    ));
    match settings.mode {
        Mode::Pod => rules.push(Rule::tcp("inbound", to_proxy)),
        Mode::Host if settings.inbound.is_empty() => return None,
        Mode::Host => match &settings.interception {
            Interception::Redirect => {
                rules.extend(ports("registered-ports", &settings.inbound, to_proxy));
            }
            Interception::Tproxy { nat_interfaces } => {
                rules.extend(tproxy::nat_rules(settings, nat_interfaces));
            }
        },
    }
    let jump = Rule {
        // A pod's proxy may already have connections. Without rules, conntrack has not tracked
        // them, and would redirect their next packet as a new connection, which would break them.
        syn: settings.mode == Mode::Pod,
        local_destination: true,
        ..Rule::tcp("inbound", Target::Jump(INBOUND_CHAIN))
    };
    Some(Chain {
        name: INBOUND_CHAIN,
        hook: "PREROUTING",
        jump,
        rules,
    })
}

/// Plans the rules for the inbound traffic that bypasses the proxy.
fn skipped_inbound(settings: &RedirectSettings, family: Family) -> Vec<Rule> {
    let mut rules = ports("skip-inbound-ports", &settings.skip_inbound, Target::Return);
    rules.extend(of_family(&settings.skip_sources, family).map(|net| Rule {
        source: Some(net),
        ..Rule::tcp("skip-source", Target::Return)
    }));
    rules
}

/// Plans a chain that drops connections that escaped redirection. NAT decides on the first packet
/// of a flow. If that is not a SYN, it skips the inbound chain, and a later SYN would bypass the
/// proxy.
fn guard(inbound: &Chain) -> Chain {
    Chain {
        name: GUARD_CHAIN,
        hook: "INPUT",
        jump: Rule {
            from_outside: true,
            syn: true,
            ..Rule::tcp("guard", Target::Jump(GUARD_CHAIN))
        },
        rules: dropping(inbound).collect(),
    }
}

/// Plans the same for outbound connections, if only SYNs are redirected.
fn outbound_guard(outbound: &Chain) -> Chain {
    // Some kernels still show the original interface here.
    let redirected = Rule {
        local_destination: true,
        ..Rule::new("redirected", Target::Return)
    };
    Chain {
        name: OUTBOUND_GUARD_CHAIN,
        hook: "OUTPUT",
        jump: Rule {
            syn: true,
            ..Rule::tcp("guard", Target::Jump(OUTBOUND_GUARD_CHAIN))
        },
        rules: [redirected].into_iter().chain(dropping(outbound)).collect(),
    }
}

/// Returns a chain's rules, but drops the packets that it would redirect.
fn dropping(chain: &Chain) -> impl Iterator<Item = Rule> {
    chain.rules.iter().map(|rule| Rule {
        target: match rule.target {
            Target::Redirect(_) => Target::Drop,
            _ => rule.target.clone(),
        },
        ..rule.clone()
    })
}

/// Packs port ranges into as few rules as the multiport match allows.
fn ports(purpose: &'static str, ranges: &[PortRange], target: Target) -> Vec<Rule> {
    let mut groups: Vec<Vec<PortRange>> = Vec::new();
    let mut free = 0;
    for range in ranges {
        match groups.last_mut() {
            Some(group) if free >= range.slots() => group.push(*range),
            _ => {
                groups.push(vec![*range]);
                free = MULTIPORT_SLOTS;
            }
        }
        free -= range.slots();
    }
    groups
        .into_iter()
        .map(|ports| Rule {
            ports,
            ..Rule::tcp(purpose, target.clone())
        })
        .collect()
}
