//! The hosts of one incident: one for each client and each replica, with every contender's sidecar.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use anyhow::Context;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::{Host, LinkProfile, WideAreaLink};
use maille_tests::mesh::{NAMESPACE, object, service};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::contender::Contender;
use crate::incident::{Incident, Network, Protocol, Traffic};
use crate::peers::{self, Side};

/// Covers the start of a sidecar and a long first request, on a busy machine.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The rate is above what TCP's default buffers allow at this round trip.
const DISTANT_LINK: LinkProfile = LinkProfile {
    round_trip: Duration::from_millis(80),
    megabits_per_second: 1_000,
    loss: 0.0,
};

/// Dropping a testbed stops its processes.
#[derive(Default)]
pub(crate) struct Testbed {
    pub(crate) clients: Vec<Host>,
    pub(crate) servers: Vec<Host>,
    link: Option<WideAreaLink>,
}

impl Testbed {
    /// Starts the hosts and sidecars, but no application. Each host takes one of `numbers`.
    pub(crate) async fn start(
        cluster: &Cluster,
        incident: &Incident,
        numbers: &mut Range<u8>,
    ) -> anyhow::Result<Testbed> {
        let traffic = &incident.traffic;
        let (clients, servers, setting) = match traffic {
            Traffic::Requests(load) => (load.clients, load.replicas.len(), None),
            Traffic::Streams(load) => (1, 1, load.setting),
        };
        let declared = match traffic.protocol() {
            Protocol::Http => "http",
            Protocol::Grpc => "grpc",
            Protocol::Tcp => "tcp",
        };
        let customize = |config: &mut Value| {
            // The harness adds a health check, which a sidecar does not have by default.
            if let Some(Value::Object(port)) = config.pointer_mut("/workload/ports/0") {
                port.remove("health");
            }
            if let Some(setting) = setting {
                config[setting.section][setting.field] = setting.value.into();
            }
        };
        let mut create_host = async || {
            let number = numbers.next().context("the network has no free address")?;
            let name = format!("host{number}");
            anyhow::Ok((Host::create(cluster, &name, number, "").await?, name))
        };

        let (app, mut testbed) = (incident.name, Testbed::default());
        cluster
            .apply(&service(app, app, declared).to_string())
            .await?;
        for _ in 0..servers {
            let (mut host, name) = create_host().await?;
            let side = Side::Server(host.address);
            peers::start(cluster, &mut host, side, traffic)?;
            let application = Contender::Maille.application();
            let plan =
                SidecarSpec::server(NAMESPACE, &name, declared, application).label("app", app);
            host.start_sidecar(cluster, plan, customize).await?;
            // HAProxy ejects a server that fails its first check.
            let address = host.port(Contender::HaproxyOutliers.proxy_port());
            let connect = async || TcpStream::connect(address).await;
            wait::until("HAProxy listens", READY_TIMEOUT, connect).await?;
            testbed.servers.push(host);
        }
        for _ in 0..clients {
            let (mut host, name) = create_host().await?;
            let servers = &testbed.servers;
            if matches!(traffic, Traffic::Streams(load) if load.network == Network::Distant) {
                let link = WideAreaLink::connect_with([&host, &servers[0]], DISTANT_LINK, "bbr");
                testbed.link = Some(link.await?);
            }
            let listen = Contender::Maille.entry();
            let upstream = json!({"listen": listen, "service": {"name": app, "port": 80}});
            let workload = json!({"serviceAccount": name, "upstreams": [upstream]});
            cluster.apply(&object("Workload", &name, &workload)).await?;
            let plan = SidecarSpec::client(NAMESPACE, &name);
            host.start_sidecar(cluster, plan, customize).await?;
            peers::start(cluster, &mut host, Side::Client { servers }, traffic)?;
            testbed.clients.push(host);
        }
        Ok(testbed)
    }

    /// Returns the addresses to which a client connects in turn.
    pub(crate) fn targets(&self, contender: Contender) -> Vec<SocketAddr> {
        if contender != Contender::Direct {
            return vec![contender.entry()];
        }
        let port = contender.application().port();
        self.servers.iter().map(|host| host.port(port)).collect()
    }

    /// Starts or stops dropping the packets between the first client and the first server.
    pub(crate) async fn set_partitioned(&self, is_partitioned: bool) -> anyhow::Result<()> {
        let action = if is_partitioned { "-I" } else { "-D" };
        let filter = async |host: &Host, peer: &Host| {
            let rule = format!("PREROUTING -s {} -j DROP", peer.address);
            host.shell(&format!("iptables -w -t raw {action} {rule}"))
                .await
        };
        let (client, server) = (&self.clients[0], &self.servers[0]);
        tokio::try_join!(filter(client, server), filter(server, client)).map(drop)
    }
}
