//! Inbound interception with TPROXY, which assigns a packet to the proxy's listener without
//! changing it. The host's firewall then decides on the application's port, as without the mesh.
//!
//! The destinations are local, so these rules need no mark and no policy routing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{
    Chain, Family, GUARD_CHAIN, Interception, RedirectSettings, Rule, SOURCE_CHAIN, Target,
    Tracked, ports, skipped_inbound,
};

/// The comment of the rules that use TPROXY.
pub const TPROXY_PURPOSE: &str = "tproxy";
/// Source preservation is never combined with TPROXY, so they share a chain in the `mangle` table.
const TPROXY_CHAIN: &str = SOURCE_CHAIN;

/// Plans the chains besides NAT.
pub(super) fn chains(settings: &RedirectSettings, family: Family) -> Vec<Chain> {
    match &settings.interception {
        Interception::Tproxy { nat_interfaces } if !settings.inbound.is_empty() => {
            let tproxy = tproxy_chain(settings, family, nat_interfaces);
            vec![tproxy, guard(settings, family)]
        }
        _ => Vec::new(),
    }
}

/// Plans the NAT rules for the registered ports. They keep other NAT rules, such as those for a
/// container's published port, from taking a connection away from the proxy.
pub(super) fn nat_rules(settings: &RedirectSettings, nat_interfaces: &[String]) -> Vec<Rule> {
    let mut rules = Vec::new();
    for name in nat_interfaces {
        let to_proxy = Target::Redirect(settings.ports.mesh);
        let redirected = ports("bridge", &settings.inbound, to_proxy);
        rules.extend(redirected.into_iter().map(|rule| Rule {
            interface: Some(name.clone()),
            ..rule
        }));
    }
    let keep = Target::KeepDestination;
    rules.extend(ports("registered-ports", &settings.inbound, keep));
    rules
}

/// Every packet is intercepted, because the ACK of a SYN cookie also needs the listener.
fn tproxy_chain(settings: &RedirectSettings, family: Family, nat_interfaces: &[String]) -> Chain {
    let any: IpAddr = match family {
        Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
        Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
    };
    let to_proxy = Target::Tproxy(SocketAddr::new(any, settings.ports.mesh));
    let mut rules = skipped_inbound(settings, family);
    // An outgoing connection may have a registered port as its source port.
    rules.push(exempt("outgoing", Tracked::Reply));
    // Connections that NAT redirected before the switch to TPROXY.
    rules.push(exempt("translated", Tracked::Dnat));
    rules.extend(nat_interfaces.iter().map(|name| Rule {
        interface: Some(name.clone()),
        ..Rule::new("bridge", Target::Return)
    }));
    rules.extend(ports(TPROXY_PURPOSE, &settings.inbound, to_proxy));
    // Without a transparent socket, iptables drops the packet, but nftables continues.
    rules.extend(ports("no-proxy", &settings.inbound, Target::Drop));
    Chain {
        name: TPROXY_CHAIN,
        hook: "PREROUTING",
        jump: Rule {
            from_outside: true,
            local_destination: true,
            ..Rule::tcp("inbound", Target::Jump(TPROXY_CHAIN))
        },
        rules,
    }
}

/// Drops a SYN that has lost its assignment, as on a bridge that the plan does not know yet, or
/// that an earlier rule accepted.
fn guard(settings: &RedirectSettings, family: Family) -> Chain {
    let mut rules = skipped_inbound(settings, family);
    rules.push(exempt("translated", Tracked::Dnat));
    rules.push(Rule {
        has_transparent_socket: true,
        ..Rule::new("intercepted", Target::Return)
    });
    rules.extend(ports("registered-ports", &settings.inbound, Target::Drop));
    Chain {
        name: GUARD_CHAIN,
        hook: "INPUT",
        jump: Rule {
            from_outside: true,
            syn: true,
            ..Rule::tcp("guard", Target::Jump(GUARD_CHAIN))
        },
        rules,
    }
}

fn exempt(purpose: &'static str, tracked: Tracked) -> Rule {
    Rule {
        tracked: Some(tracked),
        ..Rule::new(purpose, Target::Return)
    }
}
