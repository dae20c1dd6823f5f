//! The inbound path: identifies the client, authorizes the connection and forwards it to the
//! application.
//!
//! The mesh port accepts both mTLS from peers, which carries `maille/1`, and connections that were
//! redirected from an application port. The original destination distinguishes them. A redirected
//! connection is plaintext, unless `application_port` finds a peer's ClientHello in it.

mod application_port;
mod authorize;
mod demux;
mod connection;
mod egress;
mod interop;
mod kubelet;
mod mesh;
mod opaque;
mod plain;
mod port;
mod request;

pub use demux::InboundDemux;
pub use kubelet::KubeletProbes;

use crate::auth::{Authenticator, AuthorizerClient};
use crate::connection_span::{ConnectionKind, log_accepted};
use crate::shared::WorkerContext;
use futures_util::future::BoxFuture;
use port::ClientCache;
use proxy_core::config::ClientAddress;
use proxy_core::util::dns_client::HostResolver;
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::net;
use proxy_core::util::net::Dialer;
use proxy_rules::jwt::KeyRefreshQueue;
use proxy_rules::policy::PeerIdentity;
use proxy_rules::snapshot::{InboundResource, Locality};
use proxy_wire::http::HttpClient;
use proxy_wire::tcp::Stream;
use std::collections::HashMap;
use std::io;
use std::iter;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use xds_api::port_set::PortSet;

/// A local application accepts or refuses at once, unless its backlog is full. The kernel then
/// drops the SYN, and retransmits it a few times. The client may have no other endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The error reason for a peer that requests a port of a workload other than the one it verified.
const ANOTHER_WORKLOAD: &str = "another_workload";
/// The error reason for a peer that requests a port which the dialled port does not lead to.
const WRONG_PORT: &str = "wrong_port";

/// The settings of the inbound path.
#[derive(Debug, Clone, Default)]
pub struct InboundSettings {
    /// The workload's ports, each with the application's address if that differs from the port.
    pub applications: HashMap<u16, Option<SocketAddr>>,
    /// The ports that the options of `maille-init` redirect. `None` means all.
    pub explicit_ports: Option<watch::Receiver<PortSet>>,
    /// The addresses at which peers reach the workload.
    pub addresses: Vec<IpAddr>,
    /// The proxy's own listen addresses, which are never forwarded to.
    pub listen_addresses: Vec<SocketAddr>,
    /// Whether the host has other workloads. If so, only this workload's declared ports are
    /// reachable.
    pub multi_workload: bool,
    /// How the application learns the address of its client.
    pub client_address: ClientAddress,
    /// The pod's probes, if they arrive at the application's ports.
    pub kubelet: Option<Arc<KubeletProbes>>,
    /// Rate limit for logging rejections, shared by all workers.
    pub log_throttle: Arc<LogThrottle<String>>,
    /// Receives the issuers of tokens with an unknown key.
    pub key_refresh: KeyRefreshQueue,
    /// This workload's locality, for checks by an authorizer.
    pub locality: Locality,
    /// The resolver of an external authorizer's host.
    pub dns: Arc<HostResolver>,
}

/// How a connection reached the mesh port.
enum InboundKind {
    /// A peer connected directly.
    Mesh(ConnectionAddrs),
    /// The connection was redirected from this application address.
    Redirected(SocketAddr),
}

/// The addresses of a listed port's application that a client may reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// Only the one that it dialled, as without the proxy.
    Dialled,
    /// The port's `application`, or else the one that it dialled.
    Configured,
    /// Loopback too, if nothing listens on the one that it dialled.
    Loopback,
}

/// The client and local addresses of a connection.
#[derive(Debug, Clone, Copy)]
struct ConnectionAddrs {
    client: SocketAddr,
    /// The address at which the connection reached this host.
    local: IpAddr,
    /// The port that the client dialled, unless that is the mesh port.
    application_port: Option<u16>,
}

impl ConnectionAddrs {
    fn new(client: SocketAddr, local: IpAddr) -> Self {
        Self {
            client: SocketAddr::new(client.ip().to_canonical(), client.port()),
            local,
            application_port: None,
        }
    }

    fn redirected(client: SocketAddr, original: SocketAddr) -> Self {
        Self {
            application_port: Some(original.port()),
            ..Self::new(client, original.ip())
        }
    }
}

impl InboundKind {
    fn classify(
        stream: &TcpStream,
        client: SocketAddr,
        listen_addresses: &[SocketAddr],
    ) -> io::Result<Self> {
        let local = stream.local_addr()?;
        let original = net::original_destination(stream)?;
        log_accepted(original);
        // TPROXY changes no address, so its connections have the application's as their local one.
        let is_direct = || local == original && !net::is_transparent(stream);
        Ok(
            if is_proxy_address(listen_addresses, original) || is_direct() {
                Self::Mesh(ConnectionAddrs::new(client, local.ip()))
            } else {
                Self::Redirected(original)
            },
        )
    }
}

/// Returns whether the proxy itself listens on `address`.
fn is_proxy_address(listener: &[SocketAddr], address: SocketAddr) -> bool {
    listener.iter().any(|listener| {
        listener.port() == address.port()
            && (listener.ip() == address.ip() || listener.ip().is_unspecified())
    })
}

/// The inbound side of one worker.
#[derive(Debug)]
pub struct Inbound {
    shared: WorkerContext,
    settings: InboundSettings,
    applications: ClientCache,
    authenticator: Authenticator,
    egress: egress::EgressClients,
}

impl Inbound {
    /// Creates the inbound path without starting it.
    pub fn new(shared: WorkerContext, settings: InboundSettings) -> Arc<Self> {
        let (locality, dns) = (settings.locality.clone(), settings.dns.clone());
        let client = AuthorizerClient::new(shared.clone(), locality, dns);
        Arc::new(Self {
            authenticator: Authenticator::new(shared.clone(), client),
            applications: ClientCache::new(CONNECT_TIMEOUT, shared.limits, shared.tasks.clone()),
            egress: egress::EgressClients::default(),
            shared,
            settings,
        })
    }

    /// Serves the connections of `listener` until the drain begins.
    pub fn run(self: Arc<Self>, listener: TcpListener) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let acceptors = &self.shared.acceptors;
            let (tasks, drain) = (self.shared.tasks.clone(), self.shared.drain.clone());
            let (inbound, draining) = (self.clone(), drain.started());
            let accepting = acceptors.accept_all(
                ConnectionKind::Inbound,
                tasks,
                drain,
                &listener,
                move |stream, client| inbound.clone().serve(stream, client),
            );
            tokio::select! {
                () = accepting => {}
                () = draining => {}
            }
        })
    }

    /// Serves one connection until it closes.
    pub(crate) async fn serve(self: Arc<Self>, stream: TcpStream, client: SocketAddr) {
        match InboundKind::classify(&stream, client, &self.settings.listen_addresses) {
            Ok(InboundKind::Mesh(addrs)) => mesh::serve(self, stream.into(), addrs).await,
            Ok(InboundKind::Redirected(original)) => {
                self.serve_redirected(stream, client, original).await
            }
            Err(error) => tracing::debug!(%error, "connection closed before it could be inspected"),
        }
    }

    /// Serves a connection that was redirected from the application address `original`.
    pub(crate) async fn serve_redirected(
        self: Arc<Self>,
        stream: TcpStream,
        client: SocketAddr,
        original: SocketAddr,
    ) {
        let addrs = ConnectionAddrs::redirected(client, original);
        let plaintext = plain::serve(self.clone(), stream, addrs, original.port());
        if let Some(socket) = plaintext.await.and_then(Stream::into_socket) {
            mesh::serve(self, socket, addrs).await;
        }
    }

    /// Returns whether peers may reach `port` through this workload.
    fn serves_port(&self, port: u16) -> bool {
        !self.settings.multi_workload || self.settings.applications.contains_key(&port)
    }

    /// Returns whether `port` belongs to an application that the mesh exposes on another port.
    fn is_remapped_target(&self, port: u16) -> bool {
        let mut applications = self.settings.applications.values().flatten();
        applications.any(|application| application.port() == port)
    }

    /// Returns a client's reach. Applications trust loopback, and bind to it to keep other hosts
    /// out, so a plaintext client gets there only on the operator's request.
    fn reach(&self, inbound: &InboundResource, port: u16, peer: Option<&PeerIdentity>) -> Reach {
        let explicit_ports = self.settings.explicit_ports.as_ref();
        if peer.is_some() {
            Reach::Loopback
        } else if explicit_ports.is_some_and(|ports| !ports.borrow().contains(port)) {
            // Listing a port redirects it, which must not publish anything.
            Reach::Dialled
        } else if inbound.loopback_requires_mtls {
            Reach::Configured
        } else {
            Reach::Loopback
        }
    }

    /// Returns the client for the application behind `port`, or `None` if that port is not
    /// reachable. With `dedicated_to`, its connections serve only that identity.
    fn application(
        &self,
        port: u16,
        addrs: ConnectionAddrs,
        reach: Reach,
        dedicated_to: Option<&PeerIdentity>,
    ) -> Option<Arc<HttpClient>> {
        let local = addrs.local;
        let addresses = match self.settings.applications.get(&port) {
            Some(Some(address)) if reach != Reach::Dialled => vec![*address],
            // An application may listen only on loopback. That is tried last, because many
            // applications trust loopback clients.
            Some(None) if reach == Reach::Loopback => {
                let loopback: [IpAddr; 2] =
                    [[127, 0, 0, 1].into(), std::net::Ipv6Addr::LOCALHOST.into()];
                let [first, second] = if local.is_ipv6() {
                    [loopback[1], loopback[0]]
                } else {
                    loopback
                };
                [local, first, second]
                    .map(|address| SocketAddr::new(address, port))
                    .into()
            }
            // A client that used this port would bypass the rules written for the mesh port.
            None if self.is_remapped_target(port) => Vec::new(),
            // Other clients and ports reach no more than without the proxy, but the application may
            // listen only on the workload's addresses of the other IP family.
            Some(_) | None => {
                let others = self.settings.addresses.iter().copied();
                let others = others.filter(|other| other.is_ipv4() != local.is_ipv4());
                let candidates = iter::once(local).chain(others);
                candidates
                    .map(|address| SocketAddr::new(address, port))
                    .collect()
            }
        };
        let reachable: Vec<_> = addresses
            .into_iter()
            .filter(|address| !is_proxy_address(&self.settings.listen_addresses, *address))
            .collect();
        if reachable.is_empty() {
            return None;
        }
        let settings = &self.settings.client_address;
        let preserves_source = settings.preserve_ports.contains(&port);
        let sends_proxy_header = settings.proxy_protocol_ports.contains(&port);
        if !preserves_source && !sends_proxy_header {
            return Some(
                self.applications
                    .get((reachable, dedicated_to.map(|peer| peer.id.clone()))),
            );
        }
        // These connections identify one client, so no other may use them.
        let mut dialer = Dialer::new(reachable);
        if preserves_source {
            dialer.preserve_source(addrs.client.ip());
        }
        if sends_proxy_header {
            dialer.send_proxy_header(addrs.client, SocketAddr::new(local, port));
        }
        Some(self.applications.create(dialer))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::pair::{TestProxy, server_snapshot};
    use proxy_core::testing::listener;
    use proxy_rules::snapshot::Protocol;
    use proxy_wire::testing::Authority;
    use socket2::{Domain, Socket, Type};

    #[tokio::test]
    async fn briefly_full_backlog_only_delays_the_connection() {
        let proxy = TestProxy::new(&Authority::new(), "api", server_snapshot(Protocol::Tcp));
        let inbound = Inbound::new(proxy.shared.clone(), InboundSettings::default());
        let busy = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        busy.bind(&any.into()).unwrap();
        // The kernel queues one connection, and makes further ones wait.
        busy.listen(0).unwrap();
        let address = busy.local_addr().unwrap().as_socket().unwrap();
        let _queued = TcpStream::connect(address).await.unwrap();
        let application = inbound.application(
            address.port(),
            ConnectionAddrs::new(address, address.ip()),
            Reach::Configured,
            None,
        );
        let application = application.unwrap();
        // The backlog drains while the next connection is waiting.
        let accepting = async { busy.accept().unwrap() };
        let (connected, _accepted) = tokio::join!(application.connect(), accepting);
        connected.unwrap();
    }

    #[tokio::test]
    async fn application_may_listen_on_only_one_ip_family() {
        let proxy = TestProxy::new(&Authority::new(), "api", server_snapshot(Protocol::Tcp));
        let listening = listener();
        let application = listening.local_addr().unwrap();
        let ipv6: IpAddr = std::net::Ipv6Addr::LOCALHOST.into();
        let settings = InboundSettings {
            addresses: vec![ipv6, application.ip()],
            ..InboundSettings::default()
        };
        let inbound = Inbound::new(proxy.shared.clone(), settings);
        let found = inbound.application(
            application.port(),
            ConnectionAddrs::new(application, ipv6),
            Reach::Configured,
            None,
        );
        let found = found.unwrap();
        found.connect().await.unwrap();
        drop(listening);
        found.connect().await.unwrap_err();
    }

    #[tokio::test]
    async fn application_is_reachable_only_by_its_mesh_port() {
        let proxy = TestProxy::new(&Authority::new(), "api", server_snapshot(Protocol::Tcp));
        let application: SocketAddr = "127.0.0.1:9000".parse().unwrap();
        let ports = |ports: &[(u16, Option<SocketAddr>)]| {
            let settings = InboundSettings {
                applications: ports.iter().copied().collect(),
                ..InboundSettings::default()
            };
            let inbound = Inbound::new(proxy.shared.clone(), settings);
            let found = |port| {
                inbound.application(
                    port,
                    ConnectionAddrs::new(application, application.ip()),
                    Reach::Configured,
                    None,
                )
            };
            [8080, 9000].map(|port| found(port).is_some())
        };
        assert_eq!(ports(&[(8080, Some(application))]), [true, false]);
        assert_eq!(
            ports(&[(8080, Some(application)), (9000, None)]),
            [true, true]
        );
    }

    #[tokio::test]
    async fn only_an_mtls_client_reaches_an_application_on_loopback() {
        let listening = listener();
        let port = listening.local_addr().unwrap().port();
        // The client dials an address on which the application does not listen.
        let dialled = SocketAddr::from(([127, 0, 0, 2], port));
        let peer = PeerIdentity {
            id: "spiffe://test.mesh/ns/demo/sa/web".into(),
            namespace: "demo".into(),
            trust_domain: "test.mesh".into(),
            is_foreign: false,
        };
        let application = listening.local_addr().ok();
        for (requires_mtls, is_explicit, application, peer, is_reached) in [
            (true, false, None, Some(&peer), true),
            (true, false, application, Some(&peer), true),
            (true, true, None, None, false),
            (true, true, application, None, true),
            (true, false, application, None, false),
            (false, true, None, None, true),
            (false, false, None, None, false),
            (false, false, application, None, false),
        ] {
            let explicit_ports = PortSet::from_iter(is_explicit.then_some(port));
            let mut snapshot = server_snapshot(Protocol::Tcp);
            let resource = Arc::get_mut(snapshot.inbound.as_mut().unwrap()).unwrap();
            resource.loopback_requires_mtls = requires_mtls;
            let proxy = TestProxy::new(&Authority::new(), "api", snapshot);
            let case = format!("{requires_mtls} {is_explicit} {application:?} {peer:?}");
            let settings = InboundSettings {
                applications: [(port, application)].into(),
                explicit_ports: Some(watch::channel(explicit_ports).1),
                ..InboundSettings::default()
            };
            let inbound = Inbound::new(proxy.shared.clone(), settings);
            let addrs = ConnectionAddrs::redirected(dialled, dialled);
            let view = inbound.view(port, addrs, peer).unwrap();
            let connected = view.application.as_ref().unwrap().connect().await;
            assert_eq!(connected.is_ok(), is_reached, "{case}");
        }
    }
}
