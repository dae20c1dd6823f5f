//! The Envoy and HAProxy sidecars of a host, with mTLS between hosts. Each process has one listener
//! with the defaults, and one with outlier detection.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::Host;
use serde_json::{Value, json};

use crate::certificates;
use crate::comparison::envoy::{self, extension};
use crate::contender::Contender::{self, Envoy, EnvoyOutliers, Haproxy, HaproxyOutliers};
use crate::incident::{Protocol, Traffic};

/// The default of 10% would eject neither one of two endpoints nor one of five.
const ENVOY_MAX_EJECTION_PERCENT: u32 = 50;
/// The circuit breaker of HAProxy's guide, with Envoy's thresholds: five errors, and about 30 s.
/// Each passed check resets the count, so the guide's 50 errors and 1 s would never trigger here.
const HAPROXY_BREAKER: &str =
    "check no-check-ssl error-limit 5 on-error mark-down inter 10s rise 3";

/// Returns the path in `HAPROXY`, or else that of Debian's binary.
pub(crate) fn haproxy_program() -> PathBuf {
    std::env::var_os("HAPROXY").map_or("/usr/sbin/haproxy".into(), PathBuf::from)
}

/// The position of a sidecar.
#[derive(Clone, Copy)]
pub(crate) enum Side<'a> {
    Client { servers: &'a [Host] },
    Server(IpAddr),
}

impl Side<'_> {
    fn is_client(self) -> bool {
        matches!(self, Side::Client { .. })
    }

    /// Returns the listen address and the upstream addresses.
    fn addresses(self, contender: Contender) -> (SocketAddr, Vec<SocketAddr>) {
        let port = contender.proxy_port();
        match self {
            Side::Client { servers } => {
                let upstreams = servers.iter().map(|server| server.port(port));
                (contender.entry(), upstreams.collect())
            }
            Side::Server(ip) => ((ip, port).into(), vec![contender.application()]),
        }
    }
}

/// Starts both sidecars, with the certificates in the cluster's directory.
pub(crate) fn start(
    cluster: &Cluster,
    host: &mut Host,
    side: Side<'_>,
    traffic: &Traffic,
) -> anyhow::Result<()> {
    let directory = cluster.path();
    let mut spawn = |name: &str, program: PathBuf, options: &[&str], config: String| {
        let name = format!("{}-{name}", host.address);
        let file = directory.join(&name).display().to_string();
        std::fs::write(&file, config)?;
        host.spawn(cluster, &name, &program, &[options, &[&file]].concat())
    };
    let config = envoy_config(side, traffic.protocol(), directory).to_string();
    spawn(
        "envoy.json",
        Binaries::get().envoy(),
        &envoy::OPTIONS,
        config,
    )?;
    let config = haproxy_config(side, traffic, directory);
    spawn("haproxy.cfg", haproxy_program(), &["-db", "-f"], config)
}

fn envoy_config(side: Side<'_>, protocol: Protocol, directory: &Path) -> Value {
    let is_http2 = protocol == Protocol::Grpc;
    let (mut listeners, mut clusters) = (Vec::new(), Vec::new());
    for (name, contender) in [("defaults", Envoy), ("outliers", EnvoyOutliers)] {
        let (listen, upstreams) = side.addresses(contender);
        let endpoints = envoy::cluster(name, &upstreams)["load_assignment"].take();
        let mut cluster = json!({"name": name, "load_assignment": endpoints});
        if is_http2 {
            let kind = "upstreams.http.v3.HttpProtocolOptions";
            cluster["typed_extension_protocol_options"][format!("envoy.extensions.{kind}")] = json!({
                "@type": extension(kind), "explicit_http_config": {"http2_protocol_options": {}},
            });
        }
        if side.is_client() && contender == EnvoyOutliers {
            cluster["outlier_detection"] =
                json!({"max_ejection_percent": ENVOY_MAX_EJECTION_PERCENT});
        }
        let filter = json!({"name": name, "typed_config": envoy_filter(name, protocol)});
        let mut chain = json!({"filters": [filter]});
        let mesh_side = if side.is_client() {
            &mut cluster
        } else {
            &mut chain
        };
        mesh_side["transport_socket"] =
            certificates::envoy_socket(directory, side.is_client(), is_http2);
        let address = envoy::address(listen);
        listeners.push(json!({"name": name, "address": address, "filter_chains": [chain]}));
        clusters.push(cluster);
    }
    json!({"static_resources": {"listeners": listeners, "clusters": clusters}})
}

fn envoy_filter(cluster: &str, protocol: Protocol) -> Value {
    if protocol == Protocol::Tcp {
        let kind = extension("filters.network.tcp_proxy.v3.TcpProxy");
        return json!({"@type": kind, "stat_prefix": cluster, "cluster": cluster});
    }
    let mut manager = envoy::connection_manager(cluster, Vec::new(), false);
    // The default of 15 s would fail long streams even without an incident.
    manager["route_config"]["virtual_hosts"][0]["routes"][0]["route"]["timeout"] = json!("0s");
    manager
}

fn haproxy_config(side: Side<'_>, traffic: &Traffic, directory: &Path) -> String {
    let protocol = traffic.protocol();
    let tls = certificates::haproxy_options(directory);
    let (mode, layer) = match protocol {
        Protocol::Http | Protocol::Grpc => ("http", "layer7"),
        Protocol::Tcp => ("tcp", "layer4"),
    };
    let (local, mesh) = match protocol {
        Protocol::Grpc => ("proto h2".to_owned(), tls + " alpn h2"),
        // With HTTP/1.1, each cancelled request costs a TLS handshake, and those exhaust the CPU.
        Protocol::Http if matches!(traffic, Traffic::Requests(_)) => {
            (String::new(), tls + " alpn h2")
        }
        Protocol::Http | Protocol::Tcp => (String::new(), tls),
    };
    let (bind, server) = if side.is_client() {
        (local, mesh)
    } else {
        (mesh, local)
    };
    let mut config = "global\nnbthread 1\nmaxconn 2000\n".to_owned();
    for (name, contender) in [("defaults", Haproxy), ("outliers", HaproxyOutliers)] {
        let (listen, upstreams) = side.addresses(contender);
        config += &format!("listen {name}\nmode {mode}\nbind {listen} {bind}\n");
        if protocol != Protocol::Tcp {
            // By default, each connection of a client, and each burst, would cost TLS handshakes.
            config += "http-reuse always\ndefault-server pool-purge-delay 1h\n";
        }
        if side.is_client() && contender == HaproxyOutliers {
            config += &format!("default-server {HAPROXY_BREAKER} observe {layer}\n");
        }
        for (index, upstream) in upstreams.iter().enumerate() {
            config += &format!("server s{index} {upstream} {server}\n");
        }
    }
    config
}
