//! The life of a connection from this workload: where it goes, what it speaks, which route and endpoint, and on to the peer.

mod destination;
mod uid_map;
mod connection;
mod demux;
mod source_workload;
mod mirror;
mod opaque;
mod request;
mod target;
mod explicit_listeners;

pub use demux::Departures;
pub use source_workload::Gate;
pub use uid_map::Claims;

use crate::http::Failure;
use crate::metrics::Direction;
use crate::net;
use crate::shared::{Shared, accept_all};
use crate::snapshot::{Locality, Resolution};
use crate::telemetry::Pace;
use destination::{Bindings, Bound, Cluster, Tried};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

/// How long the control plane may take to say what an unknown destination is, or again who serves a service of which no endpoint can be reached. It
/// covers the change to another controller: two seconds until a silent one is left, and an election where that led.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// To a destination outside the mesh: the kernel would try for two minutes.
const EGRESS_CONNECT_LIMIT: Duration = Duration::from_secs(10);

/// What the configuration says of calls out.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Whether destinations outside the mesh may be reached.
    pub egress: bool,
    /// Addresses that exist only inside the mesh: never dialled as they are.
    pub virtual_ranges: Vec<ipnet::IpNet>,
    /// On which ports sidecars tell what they have counted.
    pub metrics: Vec<u16>,
    /// Where this workload stands.
    pub locality: Locality,
    /// By which addresses others reach it.
    pub addresses: watch::Sender<Vec<IpAddr>>,
    /// Where the host has several workloads: what tells their callers apart, and which of them this is.
    pub gate: Option<(Arc<Gate>, usize)>,
    /// Refused destinations, the same for all workers.
    pub refused: Arc<Pace<String>>,
}

/// The outbound side of one worker.
#[derive(Debug)]
pub struct Outbound {
    shared: Shared,
    settings: Settings,
    bindings: Bindings,
}

impl Outbound {
    /// Serves nothing yet.
    pub fn new(shared: Shared, settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            bindings: Bindings::new(shared.clone(), settings.locality.clone()),
            shared,
            settings,
        })
    }

    /// Serves redirected connections that `listener` accepts. While the process drains, too: the workload lives on.
    pub async fn run(self: Arc<Self>, listener: TcpListener) {
        let (tasks, drain) = (self.shared.tasks.clone(), self.shared.drain.clone());
        let outbound = self.clone();
        accept_all(tasks, drain, listener, move |stream, _| {
            outbound.clone().serve(stream)
        })
        .await;
    }

    /// One redirected connection, from its first byte to its last.
    async fn serve(self: Arc<Self>, stream: TcpStream) {
        match net::original_destination(&stream) {
            Ok(destination) => self.serve_to(stream, destination).await,
            Err(error) => tracing::debug!(%error, "connection closed before it could be inspected"),
        }
    }

    /// One connection that was going to `destination`.
    async fn serve_to(self: Arc<Self>, stream: TcpStream, destination: SocketAddr) {
        if stream.local_addr().is_ok_and(|own| own == destination) {
            self.shared.metrics.error(Direction::Outbound, "", "loop");
            tracing::warn!(%destination, "rejected a direct connection to the outbound listener, which accepts only redirected connections");
            return net::reset(stream);
        }
        let name = format!("out/{destination}");
        if self.is_scrape(destination) && self.may_scrape(&name).await {
            return Box::pin(self.pass_by(stream, destination)).await;
        }
        let outside = self.is_outside(destination.ip());
        let limit = match outside && self.shared.directory.is_alone() {
            true => Duration::ZERO,
            false => ANSWER_LIMIT,
        };
        match self.resolve_within(&name, limit).await {
            Resolution::Found(listener) => {
                connection::serve(self, stream, listener.name.clone()).await
            }
            Resolution::Missing => Box::pin(self.leave_mesh(stream, destination)).await,
            // Where everything is redirected, calls out of the mesh do not end with the control plane.
            Resolution::Unavailable if outside => {
                Box::pin(self.leave_mesh(stream, destination)).await;
            }
            Resolution::Unavailable => self.unknown(stream, &name),
        }
    }

    /// One connection to an explicit listener, which leads to `target`.
    async fn serve_explicit(self: Arc<Self>, stream: TcpStream, target: Arc<str>) {
        if let Some((gate, own)) = &self.settings.gate
            && !gate.admits(*own, &stream)
        {
            return net::reset(stream);
        }
        match self.resolve(&target).await {
            Resolution::Found(listener) => {
                connection::serve(self, stream, listener.name.clone()).await
            }
            Resolution::Missing | Resolution::Unavailable => self.unknown(stream, &target),
        }
    }

    async fn resolve(&self, name: &str) -> Resolution {
        self.resolve_within(name, ANSWER_LIMIT).await
    }

    async fn resolve_within(&self, name: &str, limit: Duration) -> Resolution {
        let directory = &self.shared.directory;
        directory.resolve(name, Instant::now() + limit).await
    }

    /// No endpoint that was tried could be reached. Whether there is another one after all, once the control plane has said again
    /// who is there: what a proxy knows is old where its controller has fallen silent.
    async fn has_news(&self, bound: &Bound, cluster: &Cluster, tried: &Tried) -> bool {
        let name = &bound.listener.name;
        let deadline = Instant::now() + ANSWER_LIMIT;
        self.shared.directory.settled(name, deadline).await;
        // Brings the balancers up to date.
        self.bindings.current(name, None);
        cluster.has_other(tried)
    }

    /// There is no such destination, or nobody could say.
    fn unknown(&self, stream: TcpStream, name: &str) {
        let destination = name.strip_prefix("out/").unwrap_or(name);
        self.refuse(stream, destination, "no_destination");
    }

    /// The client sees a reset and nothing else, so the log says where it was going.
    fn refuse(&self, stream: TcpStream, destination: &str, reason: &'static str) {
        self.shared.metrics.error(Direction::Outbound, "", reason);
        if self.is_news(destination) {
            tracing::info!(destination, reason, "rejected an outbound connection");
        }
        net::reset(stream);
    }

    /// Whether the log is to say that a destination is refused. Applications try again and again.
    fn is_news(&self, destination: &str) -> bool {
        let refused = &self.settings.refused;
        refused.due(destination.to_owned(), Instant::now())
    }

    /// A destination that the mesh does not know: the egress policy decides.
    async fn leave_mesh(&self, stream: TcpStream, destination: SocketAddr) {
        let inside = self
            .settings
            .virtual_ranges
            .iter()
            .any(|range| range.contains(&destination.ip()));
        if inside || !self.settings.egress {
            let reason = if inside {
                "no_destination"
            } else {
                "egress_denied"
            };
            return self.refuse(stream, &destination.to_string(), reason);
        }
        self.pass_by(stream, destination).await;
    }

    /// Carries a connection as it is.
    async fn pass_by(&self, stream: TcpStream, destination: SocketAddr) {
        match net::connect(destination, EGRESS_CONNECT_LIMIT).await {
            Ok(upstream) => opaque::pass(&self.shared, stream, upstream).await,
            Err(error) => {
                tracing::debug!(%error, "cannot connect to a destination outside the mesh");
                self.refuse(stream, &destination.to_string(), Failure::Connect.name());
            }
        }
    }

    /// Whether an address is a public one while this workload has a private one: then it is hardly one of the mesh's.
    fn is_outside(&self, address: IpAddr) -> bool {
        let own = self.own_like(address);
        net::is_public(address) && own.is_some_and(|own| !net::is_public(own))
    }

    /// This workload's own address in the family of `other`.
    fn own_like(&self, other: IpAddr) -> Option<IpAddr> {
        let addresses = self.settings.addresses.borrow();
        let mut own = addresses.iter().copied();
        own.find(|own| own.is_ipv4() == other.is_ipv4())
    }

    /// Where nothing may leave the mesh, only what is in it is asked.
    async fn may_scrape(&self, name: &str) -> bool {
        self.settings.egress || matches!(self.resolve(name).await, Resolution::Found(_))
    }

    /// Whether somebody calls another sidecar for what it has counted. That one tells it in plain text, and no service stands for it. Clouds give pods
    /// public addresses of IPv6.
    fn is_scrape(&self, destination: SocketAddr) -> bool {
        let is_told = self.settings.metrics.contains(&destination.port());
        let address = destination.ip();
        let is_like_own = || self.own_like(address).is_some_and(net::is_public);
        is_told && (!net::is_public(address) || is_like_own())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::pair::{Proxy, called, listener};
    use crate::testing::{Authority, Log, pair};
    use tracing::Level;

    /// What the task of a connection that is silent, or speaks HTTP/1, may take. Ten thousand of them are 25 MB.
    const TASK: usize = 2_500;

    #[tokio::test]
    async fn public_addresses_are_outside_where_the_workloads_own_is_private() {
        let authority = Authority::new();
        let snapshot = called(pair::free(), crate::snapshot::Protocol::Http1, vec![]);
        let proxy = Proxy::new(&authority, "web", snapshot);
        let check = |own: &[&str], address: &str, expected: bool| {
            let own_addresses = own.iter().map(|own| own.parse().unwrap());
            let settings = Settings {
                addresses: watch::Sender::new(own_addresses.collect()),
                ..Settings::default()
            };
            let outbound = Outbound::new(proxy.shared.clone(), settings);
            let found = outbound.is_outside(address.parse().unwrap());
            assert_eq!(found, expected, "{address} for {own:?}");
        };
        let both = ["10.0.0.7", "fd00::7"];
        check(&both, "93.184.216.34", true);
        check(&both, "2606:2800::1", true);
        check(&both, "64:ff9b::5db8:d822", true);
        for inside in [
            "10.96.0.1",
            "100.64.0.1",
            "240.0.0.1",
            "169.254.1.1",
            "fd00::1",
        ] {
            check(&both, inside, false);
        }
        check(&["8.8.8.8"], "93.184.216.34", false);
        check(&["10.0.0.7"], "2606:2800::1", false);
    }

    #[tokio::test]
    async fn what_sidecars_have_counted_is_asked_for_as_it_is() {
        let authority = Authority::new();
        let snapshot = called(pair::free(), crate::snapshot::Protocol::Http1, vec![]);
        let proxy = Proxy::new(&authority, "prometheus", snapshot);
        let settings = Settings {
            metrics: vec![4791],
            addresses: watch::Sender::new(vec!["2600:1f13::7".parse().unwrap()]),
            ..Settings::default()
        };
        let outbound = Outbound::new(proxy.shared.clone(), settings);
        let is_scrape = |address: &str| outbound.is_scrape(address.parse().unwrap());
        assert!(is_scrape("10.0.0.9:4791"));
        assert!(is_scrape("[2600:1f13::9]:4791"), "it may be a pod");
        assert!(!is_scrape("10.0.0.9:80"));
        assert!(!is_scrape("93.184.216.34:4791"), "it leaves the mesh");
    }

    #[tokio::test]
    async fn the_log_names_a_refused_destination_and_does_not_repeat_it() {
        let authority = Authority::new();
        let snapshot = called(pair::free(), crate::snapshot::Protocol::Http1, vec![]);
        let proxy = Proxy::new(&authority, "web", snapshot);
        let outbound = Outbound::new(proxy.shared.clone(), Settings::default());
        let log = Log::new(Level::INFO);
        let accepting = listener();
        let address = accepting.local_addr().unwrap();
        let binding = outbound.bindings.current(&pair::OUT.into(), None).unwrap();
        for _ in 0..2 {
            let stream = TcpStream::connect(address).await.unwrap();
            let destination = "203.0.113.7:5432".parse().unwrap();
            outbound.leave_mesh(stream, destination).await;
            let stream = TcpStream::connect(address).await.unwrap();
            let error = target::OpaqueError::Unavailable("nobody is there");
            opaque::refuse(
                &outbound,
                &binding.bound,
                crate::tcp::Stream::new(stream),
                &error,
            );
        }
        let text = log.text();
        for refused in ["203.0.113.7:5432", "nobody is there"] {
            assert_eq!(text.matches(refused).count(), 1, "{text}");
        }
        assert!(text.contains("egress_denied"), "{text}");
        let refused = proxy.count("maille_errors_total", &["egress_denied"]);
        assert_eq!(refused, 2.0);
    }

    #[tokio::test]
    async fn who_is_not_reached_outside_the_mesh_is_counted() {
        let authority = Authority::new();
        let snapshot = called(pair::free(), crate::snapshot::Protocol::Http1, vec![]);
        let proxy = Proxy::new(&authority, "web", snapshot);
        let outbound = Outbound::new(proxy.shared.clone(), Settings::default());
        let accepting = listener();
        let stream = TcpStream::connect(accepting.local_addr().unwrap()).await;
        outbound.pass_by(stream.unwrap(), pair::free()).await;
        assert_eq!(proxy.count("maille_errors_total", &["connect"]), 1.0);
    }

    #[tokio::test]
    async fn a_connections_task_is_small() {
        let authority = Authority::new();
        let snapshot = called(pair::free(), crate::snapshot::Protocol::Http1, vec![]);
        let proxy = Proxy::new(&authority, "web", snapshot);
        let outbound = Outbound::new(proxy.shared.clone(), Settings::default());
        let accepting = listener();
        let stream = TcpStream::connect(accepting.local_addr().unwrap())
            .await
            .unwrap();
        let size = std::mem::size_of_val(&outbound.serve(stream));
        assert!(size <= TASK, "{size} bytes");
    }
}
