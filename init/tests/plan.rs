//! Property tests of plans, which evaluate packets against the rules as the kernel would.

#![allow(clippy::unwrap_used)]

use std::net::IpAddr;

use ipnet::IpNet;
use maille_init::plan::{
    Dns, Family, Interception, Mode, Plan, PortRange, ProxyOwner, ProxyPorts, RedirectSettings,
    Rule, Target, Transport, plan,
};
use proptest::prelude::*;

#[derive(Debug, Clone)]
struct Packet {
    source: IpAddr,
    destination: IpAddr,
    transport: Transport,
    port: u16,
    uid: u32,
    gid: u32,
    loopback: bool,
}

fn matches(rule: &Rule, packet: &Packet) -> bool {
    rule.source.is_none_or(|net| net.contains(&packet.source))
        && rule
            .destination
            .is_none_or(|net| net.contains(&packet.destination))
        && (!rule.loopback || packet.loopback)
        && (!rule.from_outside || !packet.loopback)
        && rule
            .transport
            .is_none_or(|transport| transport == packet.transport)
        && (rule.ports.is_empty() || rule.ports.iter().any(|range| range.contains(packet.port)))
        && rule.uid.is_none_or(|uid| uid == packet.uid)
        && rule.gid.is_none_or(|gid| gid == packet.gid)
}

/// Returns the target of the first rule that matches a packet on this hook.
fn target<'a>(plan: &'a Plan, hook: &str, packet: &Packet) -> Option<&'a Target> {
    let chain = plan
        .chains
        .iter()
        .find(|chain| chain.hook == hook && matches(&chain.jump, packet))?;
    let rule = chain.rules.iter().find(|rule| matches(rule, packet))?;
    Some(&rule.target)
}

/// Returns the port to which a packet is redirected, if any.
fn redirect_port(plan: &Plan, hook: &str, packet: &Packet) -> Option<u16> {
    match target(plan, hook, packet)? {
        Target::Redirect(port) => Some(*port),
        _ => None,
    }
}

fn port_ranges() -> impl Strategy<Value = Vec<PortRange>> {
    let range = (1u16..=2000, 0u16..50).prop_map(|(first, more)| PortRange {
        first,
        last: first + more,
    });
    proptest::collection::vec(range, 0..30)
}

fn networks() -> impl Strategy<Value = Vec<IpNet>> {
    let network = (any::<[u8; 4]>(), 1u8..=32)
        .prop_map(|(ip, length)| IpNet::new(IpAddr::from(ip), length).unwrap());
    proptest::collection::vec(network, 0..4)
}

prop_compose! {
    fn settings()(
        pod in any::<bool>(), gid in proptest::option::of(0u32..4), dns in any::<bool>(), inbound in port_ranges(),
        skip_inbound in port_ranges(), skip_outbound in port_ranges(), skip_destinations in networks(), skip_sources in networks(),
    ) -> RedirectSettings {
        RedirectSettings {
            outbound_networks: Vec::new(), lacks_ipv4_address: false,
            mode: if pod { Mode::Pod } else { Mode::Host },
            owner: ProxyOwner { uid: Some(2740), gid },
            ports: ProxyPorts { outbound: 4740, mesh: 4743, metrics: 4791, dns: 4753 },
            dns: if dns { Dns::All } else { Dns::Off },
            virtual_ranges: vec!["240.0.0.0/4".parse().unwrap()],
            inbound: if pod { Vec::new() } else { inbound },
            skip_inbound, skip_outbound, skip_destinations, skip_sources,
            interception: Interception::Redirect,
            redirects_outbound: true,
            listed: Vec::new(),
            routes: true,
            preserve_source: false,
            keep_connections: false,
            probe_ports: Vec::new(),
        }
    }
}

prop_compose! {
    fn packets()(
        source in any::<[u8; 4]>(), destination in any::<[u8; 4]>(), virtual_address in any::<bool>(), udp in any::<bool>(),
        port in prop_oneof![1u16..=2100, Just(53), Just(4743), Just(4791)], uid in prop_oneof![Just(2740u32), Just(1000)], gid in 0u32..4,
        loopback in any::<bool>(),
    ) -> Packet {
        let mut destination = destination;
        if virtual_address {
            destination[0] |= 0xf0;
        }
        Packet {
            source: source.into(), destination: destination.into(), port, uid, gid, loopback,
            transport: if udp { Transport::Udp } else { Transport::Tcp },
        }
    }
}

fn in_any(nets: &[IpNet], ip: &IpAddr) -> bool {
    nets.iter().any(|net| net.contains(ip))
}

fn has(ranges: &[PortRange], port: u16) -> bool {
    ranges.iter().any(|range| range.contains(port))
}

/// An independent model of the documented behaviour for outbound packets.
fn expected_outbound(settings: &RedirectSettings, packet: &Packet) -> Option<u16> {
    if settings.owner.uid == Some(packet.uid) || settings.owner.gid == Some(packet.gid) {
        return None;
    }
    if settings.dns == Dns::All && packet.port == 53 {
        return Some(settings.ports.dns);
    }
    if packet.transport == Transport::Udp
        || in_any(&settings.skip_destinations, &packet.destination)
    {
        return None;
    }
    let is_virtual = in_any(&settings.virtual_ranges, &packet.destination);
    let direct =
        packet.loopback || has(&settings.skip_outbound, packet.port) || settings.mode == Mode::Host;
    (is_virtual || !direct).then_some(settings.ports.outbound)
}

fn expected_inbound(settings: &RedirectSettings, packet: &Packet) -> Option<u16> {
    let skipped =
        has(&settings.skip_inbound, packet.port) || in_any(&settings.skip_sources, &packet.source);
    let selected = match settings.mode {
        Mode::Pod => packet.port != settings.ports.mesh && packet.port != settings.ports.metrics,
        Mode::Host => has(&settings.inbound, packet.port),
    };
    (packet.transport == Transport::Tcp && selected && !skipped).then_some(settings.ports.mesh)
}

proptest! {
    #[test]
    fn every_packet_is_redirected_according_to_the_settings(settings in settings(), packet in packets()) {
        let plan = plan(&settings, Family::V4);
        prop_assert_eq!(redirect_port(&plan, "OUTPUT", &packet), expected_outbound(&settings, &packet));
        prop_assert_eq!(redirect_port(&plan, "PREROUTING", &packet), expected_inbound(&settings, &packet));
    }

    /// Inbound traffic to a pod cannot bypass the proxy.
    #[test]
    fn packets_that_escape_redirection_are_dropped(settings in settings(), packet in packets()) {
        let plan = plan(&settings, Family::V4);
        let is_dropped = target(&plan, "INPUT", &packet) == Some(&Target::Drop);
        let should_drop = settings.mode == Mode::Pod && !packet.loopback && expected_inbound(&settings, &packet).is_some();
        prop_assert_eq!(is_dropped, should_drop);
    }

    #[test]
    fn no_rule_exceeds_the_multiport_limit(settings in settings()) {
        for rule in plan(&settings, Family::V4).chains.iter().flat_map(|chain| &chain.rules) {
            let slots: usize = rule.ports.iter().map(|range| if range.first == range.last { 1 } else { 2 }).sum();
            prop_assert!(slots <= 15, "{:?}", rule.ports);
        }
    }

    /// The limited broadcast address must still reach the host's own network.
    #[test]
    fn no_route_covers_the_limited_broadcast_address(settings in settings()) {
        let routes = plan(&settings, Family::V4).routes;
        let is_routed = |address: [u8; 4]| in_any(&routes, &address.into());
        prop_assert!(is_routed([240, 0, 0, 1]) && !is_routed([255; 4]), "{routes:?}");
    }

    #[test]
    fn a_plan_contains_only_networks_of_its_family(settings in settings()) {
        let plan = plan(&settings, Family::V6);
        prop_assert!(plan.routes.is_empty());
        let nets = plan.chains.iter().flat_map(|chain| &chain.rules).flat_map(|rule| [rule.source, rule.destination]).flatten();
        prop_assert_eq!(nets.count(), 0);
    }
}
