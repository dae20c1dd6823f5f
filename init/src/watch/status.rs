//! The watcher's reports: its status to the proxy, and its readiness to systemd.

use std::{
    env, io,
    io::Write,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram, UnixListener},
    },
    sync::{Arc, Mutex, PoisonError},
    thread,
};

use xds_api::{port_set::PortSet, redirection::RulesScope};

use crate::{
    args::{Args, Ipv6},
    plan::{Family, Mode, PortRange, RedirectSettings},
};

/// An abstract name, so the socket belongs to the network namespace and ends with the process.
const SOCKET_NAME: &str = "maille-init";

/// A fault of the rules. The proxy knows the names from `xds_api::redirection`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The rules cannot be installed or verified.
    Missing,
    /// Another rule forwards connections to an application's port, past the proxy.
    Forwarded,
    /// The rules use NAT, which overrides the firewall, and the user has not confirmed that.
    Nat,
    /// The rules, or the outbound ones, were removed on request.
    Stopped,
    /// The rules were lost recently, and are back.
    Restored,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Forwarded => "forwarded",
            Self::Nat => "nat",
            Self::Stopped => "stopped",
            Self::Restored => "restored",
        }
    }
}

/// Sends each client the lines that `xds_api::redirection::STATUS_SOCKET` describes.
#[derive(Debug)]
pub(super) struct StatusServer(Arc<Mutex<String>>);

impl StatusServer {
    pub(super) fn start() -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(SOCKET_NAME)?)?;
        let shared = Arc::new(Mutex::new(String::new()));
        let current = Arc::clone(&shared);
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let status = current
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .clone();
                // The client may be gone. So few bytes never block.
                client.write_all(status.as_bytes()).ok();
            }
        });
        Ok(Self(shared))
    }

    pub(super) fn set(&self, fault: Option<Fault>, installed: Option<(&Args, &RedirectSettings)>) {
        let scope = installed.map(|(args, settings)| scope(args, settings));
        let scope = serde_json::to_string(&scope.unwrap_or_default()).unwrap_or_default();
        // A client in a skipped network, or with IPv6 off, reaches the application on every port.
        let installed = installed
            .filter(|(args, _)| args.ipv6 != Ipv6::Off && args.skip_sources.is_empty())
            .map(|(_, settings)| settings);
        let [redirected, skipped] = installed.map_or_else(Default::default, |it| match it.mode {
            Mode::Pod => [format!("1-{}", u16::MAX), port_list(&it.skip_inbound)],
            Mode::Host => [port_list(&it.inbound), port_list(&it.skip_inbound)],
        });
        let status = format!(
            "{}\n{redirected}\n{skipped}\n{scope}\n",
            fault.map_or("", Fault::name)
        );
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = status;
    }
}

fn scope(args: &Args, settings: &RedirectSettings) -> RulesScope {
    let has_all_networks = [Family::V4, Family::V6].into_iter().all(|family| {
        let mut networks = settings.outbound_networks.iter();
        networks.any(|network| family.contains(network) && network.prefix_len() == 0)
    });
    match settings.mode {
        Mode::Pod => RulesScope {
            covered_ports: PortSet::all(),
            explicit_ports: PortSet::all().without(&port_set(&settings.skip_inbound)),
            redirects_egress: settings.redirects_outbound,
        },
        Mode::Host => RulesScope {
            covered_ports: port_set(&[&settings.inbound[..], &settings.skip_inbound].concat()),
            explicit_ports: port_set(&args.inbound_ports)
                .without(&port_set(&settings.skip_inbound)),
            redirects_egress: settings.redirects_outbound && has_all_networks,
        },
    }
}

fn port_set(ranges: &[PortRange]) -> PortSet {
    ranges.iter().flat_map(|it| it.first..=it.last).collect()
}

fn port_list(ranges: &[PortRange]) -> String {
    let ranges = ranges.iter().map(|it| format!("{}-{}", it.first, it.last));
    ranges.collect::<Vec<_>>().join(",")
}

/// Notifies systemd, if it has started this process (sd_notify(3)). systemd logs a timeout if this
/// fails.
pub(super) fn notify_ready() {
    if let (Some(path), Ok(socket)) = (env::var_os("NOTIFY_SOCKET"), UnixDatagram::unbound()) {
        socket.send_to(b"READY=1", path).ok();
    }
}
