//! Clients that open a connection for each query have enough ports with the mesh if they have
//! enough without it. The hosts have few ports, so that 220 connections stand for 400 a second.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{GATEWAY, gateway_spec, listener, parent, unmeshed_service};
use maille_tests::hosts::{HOST_NETWORK, Host, run_in_netns, start_network};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{TIMEOUT, resolve, workload};

const LIMIT_PORTS: &str = "echo 40000 40255 > /proc/sys/net/ipv4/ip_local_port_range";
/// Each client's connections, which take 86% of its ports.
const CONNECTIONS: usize = 220;
const PORT: u16 = 6379;
/// The first byte rules out HTTP.
const QUERY: &str = "\0get";

/// Two clients and a server.
struct Site {
    cluster: Cluster,
    clients: [Host; 2],
    server: Host,
}

impl Site {
    /// Starts the hosts without sidecars, and with these options of `maille-init`.
    async fn start(client_options: &str, server_options: &str) -> anyhow::Result<Site> {
        let cluster = start_network().await?;
        let (one, two, server) = tokio::try_join!(
            create_host(&cluster, "one", 21, client_options),
            create_host(&cluster, "two", 22, client_options),
            create_host(&cluster, "cache", 23, server_options),
        )?;
        // It does not listen on loopback, where the kernel would reuse ports.
        let listening = TcpListener::bind(server.port(PORT));
        let serving = async {
            let listener = listening.await?;
            tokio::spawn(async move {
                while let Ok((stream, peer)) = listener.accept().await {
                    tokio::spawn(respond(stream, peer.ip()));
                }
            });
            Ok(())
        };
        server.run(serving).await?;
        Ok(Site {
            cluster,
            clients: [one, two],
            server,
        })
    }

    async fn mesh_clients(&mut self) -> anyhow::Result<()> {
        for (client, name) in self.clients.iter_mut().zip(["one", "two"]) {
            let spec = workload(name, &[]);
            client.start_sidecar(&self.cluster, spec, |_| ()).await?;
        }
        Ok(())
    }

    /// Starts all sidecars, and returns the address of the server's Service.
    async fn mesh_all(&mut self, customize: impl Fn(&mut Value)) -> anyhow::Result<SocketAddr> {
        let port = json!({"port": PORT, "appProtocol": "tcp"});
        let service = json!({"selector": {"app": "cache"}, "ports": [port]});
        self.cluster
            .apply(&object("Service", "cache", &service))
            .await?;
        let starting = self
            .server
            .start_sidecar(&self.cluster, workload("cache", &[]), |config| {
                config["workload"]["ports"] = json!([{"port": PORT, "protocol": "tcp"}]);
                customize(config);
            });
        starting.await?;
        self.mesh_clients().await?;
        let lookup = async || self.clients[0].run(resolve("cache.shop.mesh", PORT)).await;
        wait::until("the Service resolves", TIMEOUT, lookup).await
    }

    /// Checks that every query succeeds, and that the server sees it come from `source(client)`.
    async fn check(
        &self,
        destination: SocketAddr,
        source: impl Fn(&Host) -> IpAddr,
    ) -> anyhow::Result<()> {
        for client in &self.clients {
            send_queries(client, destination, source(client)).await?;
        }
        Ok(())
    }
}

async fn send_queries(
    client: &Host,
    destination: SocketAddr,
    source: IpAddr,
) -> anyhow::Result<()> {
    let first = async || client.run(query(destination, source)).await;
    wait::until_slow("the first query succeeds", TIMEOUT, first).await?;
    let rest = async move {
        for number in 1..CONNECTIONS {
            let result = timeout(TIMEOUT, query(destination, source)).await?;
            result.with_context(|| format!("connection {number}"))?;
        }
        Ok(())
    };
    client.run(rest).await
}

async fn create_host(
    cluster: &Cluster,
    name: &str,
    number: u8,
    options: &str,
) -> anyhow::Result<Host> {
    let host = Host::create(cluster, name, number, options).await?;
    host.shell(LIMIT_PORTS).await?;
    Ok(host)
}

/// Returns the query and its source, but only after a regular close.
async fn respond(mut stream: TcpStream, source: IpAddr) -> std::io::Result<()> {
    let mut query = String::new();
    stream.read_to_string(&mut query).await?;
    stream
        .write_all(format!("{query} {source}").as_bytes())
        .await
}

/// Closes first, which leaves the port in TIME_WAIT.
async fn query(destination: SocketAddr, source: IpAddr) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(destination).await?;
    stream.write_all(QUERY.as_bytes()).await?;
    stream.shutdown().await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response == format!("{QUERY} {source}"), "{response:?}");
    Ok(())
}

#[test]
fn without_the_mesh() {
    run_in_netns(async {
        let site = Site::start("", "").await?;
        site.check(site.server.port(PORT), |client| client.address)
            .await
    });
}

#[test]
fn to_a_server_outside_the_mesh() {
    run_in_netns(async {
        let mut site = Site::start(&format!("--outbound-networks={HOST_NETWORK}"), "").await?;
        site.mesh_clients().await?;
        site.check(site.server.port(PORT), |client| client.address)
            .await
    });
}

#[test]
fn to_a_server_with_a_sidecar() {
    run_in_netns(async {
        let mut site = Site::start("", &format!("--inbound-ports={PORT}")).await?;
        let service = site.mesh_all(|_| ()).await?;
        site.check(service, |_| site.server.address).await
    });
}

#[test]
fn with_the_source_address_preserved() {
    run_in_netns(async {
        let options = format!("--inbound-ports={PORT} --preserve-source");
        let mut site = Site::start("", &options).await?;
        let preserve =
            |config: &mut Value| config["clientAddress"] = json!({"preservePorts": [PORT]});
        let service = site.mesh_all(preserve).await?;
        site.check(service, |client| client.address).await?;
        // The sidecar has left ports for the server's own connections.
        send_queries(&site.server, site.server.port(PORT), site.server.address).await
    });
}

#[test]
fn through_a_gateway() {
    run_in_netns(async {
        let site = Site::start("", "").await?;
        let rule = json!({"backendRefs": [{"name": "cache", "port": 80}]});
        let objects = [
            unmeshed_service("cache", "tcp", site.server.port(PORT)),
            object(
                "Gateway",
                GATEWAY,
                &gateway_spec(&[listener("tcp", "TCP", PORT)]),
            ),
            object(
                "TCPRoute",
                "cache",
                &json!({"parentRefs": [parent()], "rules": [rule]}),
            ),
        ];
        site.cluster.apply(&objects.join("\n---\n")).await?;
        let mut gateway = create_host(&site.cluster, "gateway", 24, "").await?;
        let spec = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let starting = gateway.start_sidecar(&site.cluster, spec, |config| {
            config["gateway"]["listen"] = json!(["0.0.0.0"]);
            config["listen"]["outbound"] = json!([]);
            config["listen"]["dns"] = json!([]);
        });
        starting.await?;
        site.check(gateway.port(PORT), |_| gateway.address).await
    });
}
