//! Validates the arguments and turns them into settings. All conflicts are reported at once.

use std::net::IpAddr;

use xds_api::runtime::resolv_conf;

use super::{Args, Backend, DnsMode, InterceptionMode, IptablesVariant};
use crate::{
    error::InitError,
    plan::{
        DNS_PORT, Dns, Interception, MANAGEMENT_PORTS, Mode, PortRange, ProxyOwner, ProxyPorts,
        RedirectSettings,
    },
};

/// The proxy's default user ID.
const DEFAULT_PROXY_UID: u32 = 2740;
/// The host's name resolution config.
const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";

impl Args {
    /// Validates the arguments, and returns the settings or all errors.
    pub fn settings(&self) -> Result<RedirectSettings, InitError> {
        let mut errors = Vec::new();
        self.check_ports(&mut errors);
        self.check_mode(&mut errors);
        self.check_interception(&mut errors);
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
            outbound_networks: self.outbound_networks.clone(),
            lacks_ipv4_address: false,
            redirects_outbound: !self.stop,
            inbound: [self.inbound_ports.clone(), self.listed()].concat(),
            listed: self.listed(),
            interception: self.assumed_interception(),
            skip_inbound: self.skip_inbound_ports.clone(),
            skip_outbound: self.skip_outbound_ports.clone(),
            skip_destinations: self.skip_destinations.clone(),
            skip_sources: self.skip_sources.clone(),
            routes: !self.no_routes && !self.stop,
            preserve_source: self.preserve_source,
            keep_connections: self.keep_connections,
            probe_ports: self.probe_ports.clone(),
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
                 not the name servers in {}. See docs/reference/hosts.md",
                self.resolv_conf.display()
            ));
        }
        warnings
    }

    /// Returns the listed ports that are redirected besides `--inbound-ports`. SSH is not among
    /// them, so that listing its port does not lock the administrator out.
    fn listed(&self) -> Vec<PortRange> {
        if self.interception == InterceptionMode::Redirect || self.preserve_source {
            return Vec::new();
        }
        let proxy_ports = self.proxy_ports().map(|(_, port)| PortRange::single(port));
        let excluded = [
            &MANAGEMENT_PORTS[..],
            &proxy_ports,
            &self.skip_inbound_ports,
            &self.inbound_ports,
        ]
        .concat();
        let mut listed = Vec::new();
        for &port in &self.listed_ports {
            if !excluded.iter().any(|range| range.contains(port)) {
                listed.push(PortRange::single(port));
            }
        }
        listed
    }

    /// Returns the interception for a machine on which no proxy listens yet.
    fn assumed_interception(&self) -> Interception {
        let uses_tproxy = match self.interception {
            InterceptionMode::Auto => self.watched && !self.preserve_source,
            InterceptionMode::Tproxy => true,
            InterceptionMode::Redirect => false,
        };
        if uses_tproxy && !(self.inbound_ports.is_empty() && self.listed().is_empty()) {
            Interception::Tproxy {
                nat_interfaces: Vec::new(),
            }
        } else {
            Interception::Redirect
        }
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

    /// Returns the proxy's ports, each with its flag.
    fn proxy_ports(&self) -> [(&'static str, u16); 4] {
        [
            ("--outbound-port", self.outbound_port),
            ("--mesh-port", self.mesh_port),
            ("--metrics-port", self.metrics_port),
            ("--dns-port", self.dns_port),
        ]
    }

    fn check_ports(&self, errors: &mut Vec<String>) {
        let ports = self.proxy_ports();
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
            Mode::Pod if self.proxy_config.is_some() => {
                errors.push("--proxy-config requires --mode=host: pod mode redirects all ports except --skip-inbound-ports".to_owned());
            }
            Mode::Pod if !self.outbound_networks.is_empty() => {
                errors.push("--outbound-networks requires --mode=host: pod mode redirects all networks except --skip-destinations".to_owned());
            }
            Mode::Host
                if !self.skip_outbound_ports.is_empty() && self.outbound_networks.is_empty() =>
            {
                errors.push("--skip-outbound-ports requires --mode=pod or --outbound-networks: otherwise only traffic to virtual IPs is redirected".to_owned());
            }
            Mode::Host if self.keep_connections || !self.probe_ports.is_empty() => {
                errors.push("--keep-connections and --probe-ports require --mode=pod".to_owned());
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

    fn check_interception(&self, errors: &mut Vec<String>) {
        let is_tproxy = self.interception == InterceptionMode::Tproxy;
        if self.mode == Mode::Pod && is_tproxy {
            errors.push("--interception=tproxy requires --mode=host".to_owned());
        }
        if is_tproxy && self.preserve_source {
            errors.push(
                "--interception=tproxy does not work with --preserve-source: remove one of the two"
                    .to_owned(),
            );
        }
    }

    fn dns_servers(&self, errors: &mut Vec<String>) -> Result<Dns, InitError> {
        match self.dns {
            DnsMode::Off => return Ok(Dns::Off),
            DnsMode::All => return Ok(Dns::All),
            DnsMode::Servers => {}
        }
        let path = self.resolv_conf.display();
        let context = format!("cannot read the name servers from {path}");
        let text = std::fs::read_to_string(&self.resolv_conf);
        if self.watched {
            // At boot, the inbound rules must not wait for the resolver.
            return Ok(Dns::Servers(name_servers(&text.unwrap_or_default())));
        }
        let servers = name_servers(&text.map_err(InitError::io(context))?);
        if servers.is_empty() {
            errors.push(format!(
                "{path} lists no name server: add one, or use --dns=all"
            ));
        }
        Ok(Dns::Servers(servers))
    }
}

/// Returns the distinct `nameserver` addresses of a resolv.conf(5), without `%` zones, which rules
/// do not need.
fn name_servers(text: &str) -> Vec<IpAddr> {
    let mut servers = Vec::new();
    for server in resolv_conf::name_servers(text) {
        if !servers.contains(&server.address) {
            servers.push(server.address);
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
    use crate::args::tests::parse;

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
        check("--interception tproxy", &["--mode=host"]);
        check(
            "--mode host --interception tproxy --preserve-source",
            &["--preserve-source"],
        );
        check(
            "--mode host --watched --dns servers --resolv-conf /nowhere",
            &[],
        );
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

    #[test]
    fn listed_ports_are_redirected_except_ssh_and_the_ports_of_the_mesh() {
        for (options, expected) in [
            ("", "80,8080"),
            ("--skip-inbound-ports 70-90", "8080"),
            ("--interception redirect --inbound-ports 81", "81"),
            ("--inbound-ports 22,8000-8100", "22,8000:8100,80"),
        ] {
            let args = Args {
                listed_ports: vec![22, 80, 4701, 4743, 4791, 8080],
                ..parse(&format!("--mode host {options}"))
            };
            let inbound = args.settings().unwrap().inbound;
            let inbound = Vec::from_iter(inbound.iter().map(ToString::to_string));
            assert_eq!(inbound.join(","), expected, "{options}");
        }
    }
}
