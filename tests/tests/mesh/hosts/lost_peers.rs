//! The settings for a host that stops acknowledging packets, in sidecars and the gateway.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{GATEWAY, gateway_spec, listener, parent};
use maille_tests::hosts::{Host, run_in_netns, start_network};
use maille_tests::mesh::{NAMESPACE, object, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{opaque, ports, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::TIMEOUT;

/// The first bytes of every connection. No proxy repeats a POST.
const REQUEST: &[u8] = b"POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 0\r\n\r\n";
/// Spares the host's connection to the controller, so that its endpoint is not withdrawn.
const DROP_MESH_PORT: &str = "iptables -t raw -A PREROUTING -p tcp --dport 4743 -j DROP
    iptables -t raw -A OUTPUT -p tcp --sport 4743 -j DROP";

/// A host with the Service `api`, which the test serves itself, and the proxies of its clients.
struct Network {
    proxies: Vec<Sidecar>,
    server: Host,
    cluster: Cluster,
    accepted: mpsc::Receiver<TcpStream>,
}

/// The applications' two ends of a connection through the mesh.
struct Ends {
    client: TcpStream,
    server: TcpStream,
}

impl Network {
    async fn start(protocol: &str, customize: impl Fn(&mut Value)) -> anyhow::Result<Self> {
        let cluster = start_network().await?;
        let mut server = Host::create(&cluster, "api", 21, "").await?;
        let (sender, accepted) = mpsc::channel(1);
        let serving = opaque::serve(move |stream| pass_to_test(stream, sender.clone()));
        let application = server.run(async { Ok(serving.await?) }).await?;
        let plan = SidecarSpec::server(NAMESPACE, "api", protocol, application);
        server.start_sidecar(&cluster, plan, customize).await?;
        let api = service("api", "api", protocol).to_string();
        cluster.apply(&api).await?;
        Ok(Self {
            proxies: Vec::new(),
            server,
            cluster,
            accepted,
        })
    }

    /// Starts a client's sidecar, and returns its listener for the Service.
    async fn add_sidecar(
        &mut self,
        name: &str,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<SocketAddr> {
        let listen = ports::free();
        let upstream = json!({"listen": listen, "service": {"name": "api", "port": 80}});
        let spec = json!({"serviceAccount": name, "upstreams": [upstream]});
        self.cluster.apply(&object("Workload", name, &spec)).await?;
        let plan = SidecarSpec::client(NAMESPACE, name);
        self.add_proxy(plan, customize).await?;
        Ok(listen)
    }

    /// Starts a gateway for `HTTP` or `TCP`, and returns its listener for the Service.
    async fn add_gateway(
        &mut self,
        protocol: &str,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<SocketAddr> {
        let listen = ports::free();
        let spec = gateway_spec(&[listener("main", protocol, listen.port())]);
        let rule = json!({"backendRefs": [{"name": "api", "port": 80}]});
        let route = json!({"parentRefs": [parent()], "rules": [rule]});
        let objects = [
            object("Gateway", GATEWAY, &spec),
            object(&format!("{protocol}Route"), "api", &route),
        ];
        self.cluster.apply(&objects.join("\n---\n")).await?;
        let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        self.add_proxy(plan, customize).await?;
        Ok(listen)
    }

    async fn add_proxy(
        &mut self,
        plan: SidecarSpec,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<()> {
        let mut proxy = Sidecar::prepare(&self.cluster, plan, customize).await?;
        proxy.restart().await?;
        proxy.ready().await?;
        self.proxies.push(proxy);
        Ok(())
    }

    /// Opens a connection on which the server has read the request.
    async fn connect(&mut self, listen: SocketAddr) -> anyhow::Result<Ends> {
        wait::until("the server gets the request", TIMEOUT, async || {
            let mut client = TcpStream::connect(listen).await?;
            client.write_all(REQUEST).await?;
            let server = tokio::select! {
                Some(server) = self.accepted.recv() => server,
                head = read_head(&mut client) => bail!("{head:?}"),
            };
            Ok(Ends { client, server })
        })
        .await
    }
}

/// Skips health checks, which send nothing.
async fn pass_to_test(mut stream: TcpStream, test: mpsc::Sender<TcpStream>) -> anyhow::Result<()> {
    read_head(&mut stream).await?;
    Ok(test.send(stream).await?)
}

async fn read_head(stream: &mut TcpStream) -> anyhow::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(timeout(TIMEOUT, stream.read_u8()).await??.into());
    }
    Ok(head)
}

/// Waits until a connection ends without more data, and returns how it has ended.
async fn await_end(stream: &mut TcpStream) -> anyhow::Result<ErrorKind> {
    let read = timeout(TIMEOUT, stream.read_u8()).await;
    let read = read.context("the connection is still open")?;
    Ok(read.err().context("data has arrived")?.kind())
}

fn unreachable_timeout(value: &str) -> impl Fn(&mut Value) {
    move |config| config["http"] = json!({"unreachableTimeout": value})
}

fn dead_peer_timeout(value: &str) -> impl Fn(&mut Value) {
    move |config| config["tcp"] = json!({"deadPeerTimeout": value})
}

#[test]
fn a_post_waits_for_an_unreachable_host_unless_a_timeout_is_set() {
    run_in_netns(async {
        let mut network = Network::start("http", |_| ()).await?;
        let sidecar = network.add_sidecar("default", |_| ()).await?;
        let gateway = network.add_gateway("HTTP", |_| ()).await?;
        let short = network
            .add_sidecar("short", unreachable_timeout("9s"))
            .await?;
        let waiting = [
            network.connect(sidecar).await?,
            network.connect(gateway).await?,
        ];
        let started = Instant::now();
        let mut failing = network.connect(short).await?;

        network.server.shell(DROP_MESH_PORT).await?;
        let head = read_head(&mut failing.client).await?;
        ensure!(head.starts_with("HTTP/1.1 503"), "{head}");
        let waited = started.elapsed();
        ensure!(waited >= Duration::from_secs(8), "failed after {waited:?}");

        let restore = DROP_MESH_PORT.replace("-A", "-D");
        network.server.shell(&restore).await?;
        for mut ends in waiting {
            let response = b"HTTP/1.1 204 No Content\r\n\r\n";
            ends.server.write_all(response).await?;
            let head = read_head(&mut ends.client).await?;
            ensure!(head.starts_with("HTTP/1.1 204"), "{head}");
        }
        Ok(())
    });
}

#[test]
fn a_post_fails_once_its_silent_endpoint_is_removed() {
    run_in_netns(async {
        let mut network = Network::start("http", |_| ()).await?;
        let sidecar = network.add_sidecar("web", |_| ()).await?;
        let mut ends = network.connect(sidecar).await?;

        network.server.shell(DROP_MESH_PORT).await?;
        let without_endpoints = service("api", "other", "http").to_string();
        network.cluster.apply(&without_endpoints).await?;
        let head = read_head(&mut ends.client).await?;
        ensure!(head.starts_with("HTTP/1.1 503"), "{head}");
        Ok(())
    });
}

#[test]
fn idle_and_busy_connections_to_a_dead_peer_are_closed() {
    run_in_netns(async {
        let mut network = Network::start("tcp", dead_peer_timeout("5s")).await?;
        let sidecar = network.add_sidecar("web", dead_peer_timeout("5s")).await?;
        let gateway = network.add_gateway("TCP", dead_peer_timeout("5s")).await?;
        let mut first = network.connect(sidecar).await?;
        let mut second = network.connect(gateway).await?;

        network.server.shell(DROP_MESH_PORT).await?;
        // Unacknowledged data suspends TCP keepalive. The other end of each connection stays idle.
        first.server.write_all(b"lost").await?;
        second.client.write_all(b"lost").await?;
        for (name, mut ends) in [("sidecar", first), ("gateway", second)] {
            for side in [&mut ends.client, &mut ends.server] {
                let end = await_end(side).await.context(name)?;
                ensure!(end == ErrorKind::ConnectionReset, "{name}: {end}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_stalled_reader_outlasts_the_dead_peer_timeout() {
    /// Long enough for the interval between zero window probes to exceed the timeout.
    const STALL: Duration = Duration::from_secs(14);
    /// More than all buffers on the path.
    const BYTES: u64 = 64 << 20;
    run_in_netns(async {
        let mut network = Network::start("tcp", dead_peer_timeout("5s")).await?;
        let gateway = network.add_gateway("TCP", dead_peer_timeout("5s")).await?;
        let mut ends = network.connect(gateway).await?;

        let mut data = tokio::io::repeat(0).take(BYTES);
        let sent = timeout(STALL, tokio::io::copy(&mut data, &mut ends.server)).await;
        ensure!(sent.is_err(), "the transfer did not stall: {sent:?}");

        ends.server.shutdown().await?;
        timeout(TIMEOUT, ends.client.read_to_end(&mut Vec::new())).await??;
        Ok(())
    });
}
