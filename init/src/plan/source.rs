//! Source address preservation: the proxy connects to the local application from the caller's
//! address (`IP_TRANSPARENT`), and these rules return the application's replies to the proxy.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use super::{Chain, Family, Mode, PortRange, RedirectSettings, Rule, Target};

/// The chain that marks the proxy's transparent connections and their packets.
pub const SOURCE_CHAIN: &str = "MAILLE_SOURCE";
/// The chain that assigns transparent connections to their own conntrack zone.
pub const ZONE_CHAIN: &str = "MAILLE_ZONE";

/// The connection mark and packet mark. It is always compared as a whole, because a single bit
/// would also match the marks of other software. Marked packets never leave the host.
const MARK: u32 = 74;
/// The conntrack zone. The number is arbitrary, and equals the proxy's default user ID.
const ZONE: u16 = 2740;
/// The kernel rejects a policy rule whose port range includes 65535.
const LAST_RULE_PORT: u16 = u16::MAX - 1;
const LOOPBACK: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8));

/// A routing policy rule that delivers the matching packets locally, whatever their destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyRule {
    /// Matches packets with this mark.
    Marked(u32),
    /// Matches TCP packets that this host sends from a network.
    From {
        /// The source network.
        network: IpNet,
        /// The source ports. `None` matches all.
        ports: Option<PortRange>,
    },
}

/// Plans the firewall chains.
pub(super) fn chains(settings: &RedirectSettings) -> Vec<Chain> {
    if settings.preserve_source {
        vec![zone_chain(), source_chain(settings)]
    } else {
        Vec::new()
    }
}

/// The caller's own connection can have the same addresses and ports as the proxy's. In one zone,
/// conntrack would treat the two as one connection, and the later one would hang.
///
/// The rule cannot match the owner: the last packets of a closed socket have none.
fn zone_chain() -> Chain {
    Chain {
        name: ZONE_CHAIN,
        hook: "OUTPUT",
        jump: Rule {
            loopback: true,
            foreign_source: true,
            ..Rule::tcp("preserve-source", Target::Jump(ZONE_CHAIN))
        },
        rules: vec![Rule::new("separate-from-caller", Target::Zone(ZONE))],
    }
}

fn source_chain(settings: &RedirectSettings) -> Chain {
    let opens = |purpose| Rule {
        loopback: true,
        syn: true,
        foreign_source: true,
        ..Rule::tcp(purpose, Target::MarkConnection(MARK))
    };
    let by_user = settings.owner.uid.map(|uid| Rule {
        uid: Some(uid),
        ..opens("proxy-user")
    });
    let by_group = settings.owner.gid.map(|gid| Rule {
        gid: Some(gid),
        ..opens("proxy-group")
    });
    let reply = Rule {
        connection_mark: Some(MARK),
        ..Rule::new("return-to-proxy", Target::MarkPacket(MARK))
    };
    Chain {
        name: SOURCE_CHAIN,
        hook: "OUTPUT",
        jump: Rule::tcp("preserve-source", Target::Jump(SOURCE_CHAIN)),
        rules: by_user.into_iter().chain(by_group).chain([reply]).collect(),
    }
}

/// Plans the routing policy rules.
pub(super) fn policy_rules(settings: &RedirectSettings, family: Family) -> Vec<PolicyRule> {
    let mut rules = Vec::new();
    if settings.preserve_source {
        rules.push(PolicyRule::Marked(MARK));
        if family == Family::V4 {
            rules.extend(loopback_rules(settings));
        }
    }
    rules
}

/// The kernel finds no route from 127.0.0.1 to another host, so the replies of an application that
/// listens there fail before the firewall can mark them. IPv6 has no such check.
///
/// On a host, other software may rely on `route_localnet` to send from these addresses. There, the
/// rules therefore match only the application's ports.
fn loopback_rules(settings: &RedirectSettings) -> Vec<PolicyRule> {
    let from = |ports| PolicyRule::From {
        network: LOOPBACK,
        ports,
    };
    if settings.mode == Mode::Pod {
        return vec![from(None)];
    }
    let clamped = settings.inbound.iter().map(|range| PortRange {
        first: range.first,
        last: range.last.min(LAST_RULE_PORT),
    });
    let mut ranges: Vec<PortRange> = clamped.filter(|range| range.first <= range.last).collect();
    // The kernel rejects duplicate rules.
    ranges.sort_unstable();
    ranges.dedup();
    ranges.into_iter().map(Some).map(from).collect()
}
