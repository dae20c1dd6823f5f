//! Mesh TLS on the application's ports: switching costs no request, plaintext clients still work,
//! and a firewall's verdict on each port holds.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Request;
use maille_tests::application::Application;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::{Host, run_in_netns, start_network};
use maille_tests::identity::{self, TestIdentity};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::SidecarKind::{self, Envoy, Native};
use maille_tests::{tls, wait};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use xds_api::application_ports::MAX_CONNECTION_AGE;

use super::{TIMEOUT, is_identified, resolve, set_mtls, workload};

const HTTP: u16 = 8080;
const OTHER_HTTP: u16 = 9090;
/// Two servers that send first, like MySQL. Only the first is declared opaque.
const GREETERS: [u16; 2] = [3306, 3307];
/// An undeclared port whose client sends first, as with TLS.
const ECHO: u16 = 8443;
const GREETING: &[u8] = b"hello\n";

/// The bytes that the servers other than HTTP have received.
type Received = Arc<Mutex<Vec<u8>>>;

struct Testbed {
    db: Host,
    web: Host,
    received: Received,
    _applications: [Application; 2],
    cluster: Cluster,
}

#[test]
fn native_proxies_switch_ports_without_a_failure() {
    run_in_netns(async {
        let testbed = switch([Native, Native]).await?;
        check_tunnels(&testbed).await?;
        check_late_hello(&testbed).await?;
        check_strict(&testbed).await
    });
}

#[test]
fn an_envoy_server_switches_ports_without_a_failure() {
    run_in_netns(async { check_strict(&switch([Native, Envoy]).await?).await });
}

#[test]
fn an_envoy_client_switches_ports_without_a_failure() {
    run_in_netns(async { check_strict(&switch([Envoy, Native]).await?).await });
}

#[test]
fn a_policy_requires_mtls_on_one_port() {
    run_in_netns(async { check_required_mtls(&Testbed::start([Native, Native]).await?).await });
}

#[test]
fn a_policy_requires_mtls_on_one_port_of_envoy() {
    run_in_netns(async { check_required_mtls(&Testbed::start([Native, Envoy]).await?).await });
}

#[test]
fn a_new_mesh_neither_needs_nor_opens_the_mesh_port() {
    run_in_netns(async {
        let testbed = Testbed::start([Native, Native]).await?;
        let peer = identity::obtain(&testbed.cluster, NAMESPACE, "peer").await?;
        wait::until("the mesh port is closed", TIMEOUT, async || {
            let response = plain_request(&peer, testbed.db.port(4743)).await;
            wait::ensure(response.is_err(), format!("{response:?}"))
        })
        .await?;
        let checker = Checker::for_hosts(&testbed.cluster);
        checker.passes("host-ports-restricted").await?;
        testbed.drop_new_connections(4743).await?;
        plain_request(&peer, testbed.db.port(HTTP)).await?;
        wait::until("a meshed client calls every port", TIMEOUT, async || {
            let call = async { call_all(resolve("db.shop.mesh", 0).await?).await };
            ensure!(testbed.web.run(call).await?, "plaintext");
            Ok(())
        })
        .await
    });
}

#[test]
fn a_new_firewall_rule_reaches_a_pooled_connection() {
    run_in_netns(async {
        let testbed = Testbed::start([Native, Native]).await?;
        testbed.set_mtls("Strict", "Application").await?;
        let call = || async { is_identified(resolve("db.shop.mesh", HTTP).await?).await };
        ensure!(testbed.web.run(call()).await?);
        testbed.drop_new_connections(HTTP).await?;
        let limit = MAX_CONNECTION_AGE + TIMEOUT;
        wait::until("calls fail", limit, async || {
            tokio::time::sleep(Duration::from_millis(500)).await;
            wait::ensure(testbed.web.run(call()).await.is_err(), "a call succeeded")
        })
        .await
    });
}

#[test]
fn the_mesh_port_stays_closed_if_a_sidecar_restarts_without_its_watcher() {
    run_in_netns(check_restart_without_watcher(Native));
}

#[test]
fn the_mesh_port_stays_closed_if_envoy_restarts_without_its_watcher() {
    run_in_netns(check_restart_without_watcher(Envoy));
}

async fn check_restart_without_watcher(server: SidecarKind) -> anyhow::Result<()> {
    let mut testbed = Testbed::start([Native, server]).await?;
    testbed.set_mtls("Strict", "Application").await?;
    let peer = identity::obtain(&testbed.cluster, NAMESPACE, "peer").await?;
    let mesh_port = testbed.db.port(4743);
    let ensure_closed = async || {
        let response = plain_request(&peer, mesh_port).await;
        ensure!(response.is_err(), "the mesh port leads to the application");
        Ok(())
    };
    wait::until("the mesh port is closed", TIMEOUT, ensure_closed).await?;

    testbed.db.kill_watcher().await?;
    testbed.db.restart_sidecar().await?;
    let checker = Checker::for_hosts(&testbed.cluster);
    let probe = async {
        loop {
            ensure_closed().await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        failure = probe => return failure,
        report = checker.warns("host-rules", &["shop/db", "watcher has stopped"]) => report?,
    };
    let call = async { is_identified(resolve("db.shop.mesh", HTTP).await?).await };
    ensure!(testbed.web.run(call).await?);
    Ok(())
}

/// Goes through all steps under traffic, with the kinds of the client and the server.
async fn switch(kinds: [SidecarKind; 2]) -> anyhow::Result<Testbed> {
    let testbed = Testbed::start(kinds).await?;
    testbed.set_mtls("Permissive", "Mesh").await?;
    let (rounds, is_over) = (
        Arc::new(AtomicU32::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let (counted, stopped) = (rounds.clone(), is_over.clone());
    let mut traffic = Box::pin(testbed.web.run(async move {
        while !stopped.load(Relaxed) {
            ensure!(
                call_all(resolve("db.shop.mesh", 0).await?).await?,
                "plaintext"
            );
            counted.fetch_add(1, Relaxed);
        }
        Ok(())
    }));
    for port in ["Mesh", "PreferMesh", "PreferApplication", "Application"] {
        testbed.set_mtls("Permissive", port).await?;
        if port == "Application" {
            testbed.drop_new_connections(4743).await?;
        }
        let target = rounds.load(Relaxed) + 3;
        let progress = wait::until("more calls succeed", TIMEOUT, async || {
            wait::ensure(rounds.load(Relaxed) >= target, port)
        });
        tokio::select! {
            failure = &mut traffic => return Err(failure.unwrap_err().context(port)),
            result = progress => result?,
        }
        let outside = call_all(testbed.db.port(0)).await;
        ensure!(!outside.with_context(|| format!("{port}, from outside"))?);
        let own = async { call_all(resolve("db.shop.mesh", 0).await?).await };
        let own = testbed.db.run(own).await;
        ensure!(own.with_context(|| format!("{port}, from its own host"))?);
    }
    is_over.store(true, Relaxed);
    traffic.await?;
    testbed.db.shell("iptables -t raw -F").await?;
    let peer = identity::obtain(&testbed.cluster, NAMESPACE, "peer").await?;
    wait::until("the mesh port is closed", TIMEOUT, async || {
        let response = plain_request(&peer, testbed.db.port(4743)).await;
        wait::ensure(response.is_err(), format!("{response:?}"))
    })
    .await?;
    plain_request(&peer, testbed.db.port(HTTP)).await?;
    Ok(testbed)
}

/// Uses every kind of server at an IP address. Returns whether the HTTP server saw an identity.
async fn call_all(host: SocketAddr) -> anyhow::Result<bool> {
    let at = |port| SocketAddr::new(host.ip(), port);
    for port in GREETERS {
        let exchange = exchange(at(port), GREETING, b"\x01query".to_vec());
        exchange.await.with_context(|| format!("port {port}"))?;
    }
    let hello = tls::client_hello("db.example")?;
    exchange(at(ECHO), b"", hello).await.context("own TLS")?;
    is_identified(at(HTTP)).await
}

async fn exchange(address: SocketAddr, greeting: &[u8], message: Vec<u8>) -> anyhow::Result<()> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let mut received = vec![0; greeting.len() + message.len()];
        stream.read_exact(&mut received[..greeting.len()]).await?;
        stream.write_all(&message).await?;
        stream.read_exact(&mut received[greeting.len()..]).await?;
        ensure!(received == [greeting, &message].concat(), "{received:?}");
        Ok(())
    };
    timeout(TIMEOUT, exchange).await?
}

/// Sends an HTTP/1 request for the port [`HTTP`] as Envoy would. Fails unless it succeeds.
async fn plain_request(peer: &TestIdentity, dialled: SocketAddr) -> anyhow::Result<()> {
    let mut tls = peer.connect(dialled, "8080.maille", b"http/1.1").await?;
    tls.write_all(b"GET / HTTP/1.1\r\nhost: db\r\n\r\n").await?;
    let mut status = [0; 12];
    tls.read_exact(&mut status).await?;
    ensure!(status == *b"HTTP/1.1 200", "{status:?}");
    Ok(())
}

/// Checks that a connection leads only to the port that was dialled.
async fn check_tunnels(testbed: &Testbed) -> anyhow::Result<()> {
    let peer = identity::obtain(&testbed.cluster, NAMESPACE, "peer").await?;
    for (dialled, requested, expected) in [
        (HTTP, HTTP, true),
        (HTTP, OTHER_HTTP, false),
        (OTHER_HTTP, OTHER_HTTP, true),
        (4743, HTTP, false),
    ] {
        let name = format!("{requested}.maille");
        let tls = peer
            .connect(testbed.db.port(dialled), &name, b"maille/1.1")
            .await?;
        let (send, connection) = h2::client::handshake(tls).await?;
        tokio::spawn(connection);
        let request = Request::get("/").header("host", "db");
        let request = request.header("maille-port", requested).body(())?;
        let response = send.ready().await?.send_request(request, true)?.0.await;
        let is_served = response.is_ok_and(|it| it.status() == 200);
        ensure!(is_served == expected, "{requested} through {dialled}");
    }
    let crossed = plain_request(&peer, testbed.db.port(OTHER_HTTP)).await;
    ensure!(crossed.is_err(), "SNI selected another port");
    Ok(())
}

/// Checks that a ClientHello that follows the server's greeting does not reach the server.
async fn check_late_hello(testbed: &Testbed) -> anyhow::Result<()> {
    for port in GREETERS {
        let hello = tls::client_hello(&format!("{port}.maille"))?;
        let exchange = exchange(testbed.db.port(port), GREETING, hello).await;
        ensure!(exchange.is_err(), "port {port} echoed the hello");
    }
    let received = testbed.received.lock().unwrap();
    ensure!(!String::from_utf8_lossy(&received).contains(".maille"));
    Ok(())
}

/// Checks that a `Deny` rule for a namespace denies plaintext too, but no other meshed client.
async fn check_denied_namespace(testbed: &Testbed) -> anyhow::Result<()> {
    let is_open = async |port| is_identified(testbed.db.port(port)).await.is_ok();
    let exempt = json!({"namespaces": ["batch"], "notNetworks": ["0.0.0.0/0", "::/0"]});
    for (source, admits_plaintext) in [(json!({"namespaces": ["batch"]}), false), (exempt, true)] {
        let rule = json!({"from": [source], "to": [{"ports": [OTHER_HTTP]}]});
        let spec = json!({"action": "Deny", "rules": [rule]});
        let policy = object("AuthorizationPolicy", "no-batch", &spec);
        testbed.cluster.apply(&policy).await?;
        wait::until("the rule applies to plaintext", TIMEOUT, async || {
            ensure!(is_open(OTHER_HTTP).await == admits_plaintext && is_open(HTTP).await);
            Ok(())
        })
        .await?;
        let meshed = async { is_identified(resolve("db.shop.mesh", OTHER_HTTP).await?).await };
        ensure!(testbed.web.run(meshed).await?);
    }
    Ok(())
}

/// Checks that a policy closes one port to plaintext, and no other.
async fn check_required_mtls(testbed: &Testbed) -> anyhow::Result<()> {
    let is_open = async |port| is_identified(testbed.db.port(port)).await.is_ok();
    let call = async || is_identified(testbed.db.port(OTHER_HTTP)).await;
    wait::until("plaintext is accepted", TIMEOUT, call).await?;
    check_denied_namespace(testbed).await?;
    let spec = json!({"action": "RequireMTLS", "ports": [OTHER_HTTP]});
    let policy = object("AuthorizationPolicy", "strict", &spec);
    testbed.cluster.apply(&policy).await?;
    wait::until("one port rejects plaintext", TIMEOUT, async || {
        ensure!(!is_open(OTHER_HTTP).await && is_open(HTTP).await);
        Ok(())
    })
    .await?;
    let meshed = async { is_identified(resolve("db.shop.mesh", OTHER_HTTP).await?).await };
    ensure!(testbed.web.run(meshed).await?);
    Ok(())
}

async fn check_strict(testbed: &Testbed) -> anyhow::Result<()> {
    testbed.set_mtls("Strict", "Application").await?;
    let db = testbed.db.port(0);
    wait::until("plaintext is rejected", TIMEOUT, async || {
        let at = |port| SocketAddr::new(db.ip(), port);
        ensure!(is_identified(at(HTTP)).await.is_err());
        ensure!(exchange(at(GREETERS[0]), GREETING, vec![1]).await.is_err());
        ensure!(
            exchange(at(ECHO), b"", tls::client_hello("db.example")?)
                .await
                .is_err()
        );
        Ok(())
    })
    .await?;
    let meshed = async { call_all(resolve("db.shop.mesh", 0).await?).await };
    ensure!(testbed.web.run(meshed).await?);
    Ok(())
}

impl Testbed {
    async fn start([client, server]: [SidecarKind; 2]) -> anyhow::Result<Self> {
        let cluster = start_network().await?;
        let ports = [
            (HTTP, "http1"),
            (OTHER_HTTP, "http1"),
            (GREETERS[0], "tcp"),
            (GREETERS[1], "detect"),
            (ECHO, "detect"),
        ];
        let numbers = ports.map(|(port, _)| port.to_string()).join(",");
        let mut db =
            Host::create(&cluster, "db", 21, &format!("--inbound-ports={numbers}")).await?;
        let mut web = Host::create(&cluster, "web", 22, "").await?;
        let received = Received::default();
        let applications = db.run(start_servers(received.clone())).await?;
        let ports_of_service =
            ports.map(|(port, _)| json!({"name": format!("p{port}"), "port": port}));
        let service = json!({"selector": {"app": "db"}, "ports": ports_of_service});
        cluster.apply(&object("Service", "db", &service)).await?;
        tokio::try_join!(
            db.start_sidecar(&cluster, workload("db", &ports).with_kind(server), |_| ()),
            web.start_sidecar(&cluster, workload("web", &[]).with_kind(client), |_| ()),
        )?;
        for host in [&web, &db] {
            wait::until("the Service responds", TIMEOUT, async || {
                let call = async { call_all(resolve("db.shop.mesh", 0).await?).await };
                host.run(call).await
            })
            .await?;
        }
        Ok(Self {
            db,
            web,
            received,
            _applications: applications,
            cluster,
        })
    }

    async fn set_mtls(&self, mode: &str, port: &str) -> anyhow::Result<()> {
        let mtls = json!({"mode": mode, "port": port});
        set_mtls(&self.cluster, &[&self.db, &self.web], mtls).await
    }

    /// Closes a port before the redirection sees it, as a security group does.
    async fn drop_new_connections(&self, port: u16) -> anyhow::Result<()> {
        let rule =
            format!("iptables -t raw -A PREROUTING -i eth0 -p tcp --syn --dport {port} -j DROP");
        self.db.shell(&rule).await.map(drop)
    }
}

async fn start_servers(received: Received) -> anyhow::Result<[Application; 2]> {
    for (port, greeting) in [
        (GREETERS[0], GREETING),
        (GREETERS[1], GREETING),
        (ECHO, b""),
    ] {
        let (listener, received) = (
            TcpListener::bind(("0.0.0.0", port)).await?,
            received.clone(),
        );
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(echo(stream, greeting, received.clone()));
            }
        });
    }
    let start = |port| Application::start_at("db", SocketAddr::from(([0; 4], port)));
    Ok([start(HTTP).await?, start(OTHER_HTTP).await?])
}

async fn echo(mut stream: TcpStream, greeting: &[u8], received: Received) -> std::io::Result<()> {
    stream.write_all(greeting).await?;
    let mut bytes = Vec::new();
    while stream.read_buf(&mut bytes).await? > 0 {
        received.lock().unwrap().extend(&bytes);
        stream.write_all(&std::mem::take(&mut bytes)).await?;
    }
    Ok(())
}
