//! Chooses between TPROXY and NAT for a host's inbound connections.
//!
//! Only TPROXY lets the firewall see the application's port. It needs a transparent listener, which
//! Envoy and unprivileged sidecars lack, so the choice follows the proxy that is running.

use crate::{
    args::{Args, InterceptionMode},
    plan::{Interception, RedirectSettings},
    routing::{self, Link},
    sockets, system,
};

/// The switches with which `br_netfilter` runs the IP rules inside a bridge.
const BRIDGE_SYSCTLS: [&str; 2] = [
    "/proc/sys/net/bridge/bridge-nf-call-iptables",
    "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
];

/// Settings with the interception that suits this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// The settings to install.
    pub settings: RedirectSettings,
    /// Why other hosts' connections use NAT, unless they do not or the user has asked for it.
    pub nat_reason: Option<String>,
}

impl Choice {
    /// Chooses NAT although the user has not asked for it, and drops the listed ports. NAT would
    /// open them although the firewall closes them, and Envoy would lead them to loopback.
    pub fn nat(mut settings: RedirectSettings, reason: String) -> Self {
        settings.interception = Interception::Redirect;
        let listed = std::mem::take(&mut settings.listed);
        settings.inbound.retain(|range| !listed.contains(range));
        let nat_reason = (!settings.inbound.is_empty()).then_some(reason);
        Self {
            settings,
            nat_reason,
        }
    }

    /// Returns the warning that the firewall is overridden, if it is.
    pub fn warning(&self) -> Option<String> {
        let reason = self.nat_reason.as_ref()?;
        Some(format!(
            "the firewall's rules for the application's ports do not apply, because connections are redirected with NAT: {reason}. \
             Restrict these ports with strict mTLS or an authorization policy, and pass --interception=redirect to confirm"
        ))
    }
}

/// What is known of the proxy while it does not listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastProxy {
    /// Nothing.
    Unknown,
    /// It used TPROXY.
    Transparent,
    /// It needed NAT.
    NotTransparent,
}

/// Completes `settings`.
pub fn choose(args: &Args, mut settings: RedirectSettings, last: LastProxy) -> Choice {
    settings.lacks_ipv4_address = !system::has_ipv4_network();
    let mut nat_reason = None;
    if !settings.inbound.is_empty() && args.interception != InterceptionMode::Redirect {
        if let Some(reason) = obstacle(args, last) {
            return Choice::nat(settings, reason);
        }
        let links = filtering_links();
        nat_reason = uplink_bridge(&links)
            .map(|name| format!("TPROXY does not work on the bridge {name} with br_netfilter"));
        let nat_interfaces = bridges(&links).map(str::to_owned).collect();
        settings.interception = Interception::Tproxy { nat_interfaces };
    }
    Choice {
        settings,
        nat_reason,
    }
}

/// Returns why TPROXY cannot be chosen.
fn obstacle(args: &Args, last: LastProxy) -> Option<String> {
    let port = args.mesh_port;
    if args.interception == InterceptionMode::Tproxy {
        return None;
    }
    if args.preserve_source {
        // The caller's connection and the proxy's could have the same addresses and ports.
        return Some("TPROXY does not work with --preserve-source".to_owned());
    }
    let was_transparent = (last != LastProxy::Unknown).then_some(last == LastProxy::Transparent);
    match sockets::has_transparent_listeners(port).map(|it| it.or(was_transparent)) {
        Ok(Some(true)) => None,
        Ok(Some(false)) => Some(format!(
            "TPROXY needs Linux 5.10 and a native sidecar with CAP_NET_RAW on port {port}"
        )),
        // The watcher switches to NAT if the proxy turns out to need it.
        Ok(None) if args.watched => None,
        Ok(None) => Some(format!(
            "no proxy listens on port {port} yet, so run this command again once one does"
        )),
        Err(error) => Some(format!("cannot inspect the proxy's listener: {error}")),
    }
}

/// Lists the interfaces if bridges run the IP rules. The kernel then discards the socket that
/// TPROXY has assigned. If the list is unavailable, the guard chain drops those connections.
fn filtering_links() -> Vec<Link> {
    let is_on = |path: &&str| std::fs::read_to_string(path).is_ok_and(|text| text.trim() == "1");
    if BRIDGE_SYSCTLS.iter().any(is_on) {
        routing::links().unwrap_or_default()
    } else {
        Vec::new()
    }
}

/// Returns the bridges whose names are safe to put in a rule.
fn bridges(links: &[Link]) -> impl Iterator<Item = &str> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    let bridges = links.iter().filter(|it| it.kind == "bridge");
    let names = bridges.map(|link| link.name.as_str());
    names.filter(move |name| name.chars().all(is_plain))
}

/// Returns a bridge that leads to other hosts, and not just to local containers or guests.
fn uplink_bridge(links: &[Link]) -> Option<&str> {
    let is_local = |link: &Link| matches!(link.kind.as_str(), "veth" | "tun");
    bridges(links).find(|name| {
        let index = links.iter().find(|it| it.name == *name).map(|it| it.index);
        let mut ports = links.iter().filter(|it| it.master == index);
        ports.any(|port| !is_local(port))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bridge_with_a_physical_port_leads_to_other_hosts() {
        let links = [
            (2, "docker0", None, "bridge"),
            (3, "veth1", Some(2), "veth"),
            (4, "br0", None, "bridge"),
            (5, "eth0", Some(4), ""),
        ];
        let links = links.map(|(index, name, master, kind)| Link {
            index,
            name: name.to_owned(),
            master,
            kind: kind.to_owned(),
            is_up: true,
        });
        assert_eq!(bridges(&links).collect::<Vec<_>>(), ["docker0", "br0"]);
        assert_eq!(uplink_bridge(&links), Some("br0"));
        assert_eq!(uplink_bridge(&links[..2]), None);
    }
}
