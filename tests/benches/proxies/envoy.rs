//! A statically configured Envoy pair: one worker each, mTLS, and separate HTTP/1, gRPC and TCP
//! listeners.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::pair::{Addresses, ProxyPair};

/// Starts the pair in front of `backend`.
pub(crate) fn start(
    envoy: &Path,
    directory: &Path,
    backend: Addresses,
) -> anyhow::Result<ProxyPair> {
    let (entry, mesh) = (Addresses::free(), Addresses::free());
    let client = bootstrap((entry, None), (mesh, Some(directory)));
    let server = bootstrap((mesh, Some(directory)), (backend, None));
    let mut pair = ProxyPair::new("envoy", entry);
    for (id, (name, bootstrap)) in [("server", server), ("client", client)].iter().enumerate() {
        let file: PathBuf = directory.join(format!("envoy-{name}.json"));
        std::fs::write(&file, serde_json::to_vec_pretty(bootstrap)?)?;
        let base_id = (std::process::id() % 10_000 * 10 + id as u32).to_string();
        let file = file.to_string_lossy().into_owned();
        pair.spawn(
            envoy,
            &[
                "-c",
                &file,
                "--concurrency",
                "1",
                "--base-id",
                &base_id,
                "-l",
                "error",
            ],
        )?;
    }
    Ok(pair)
}

/// The addresses on one side of a proxy, and the certificate directory if that side uses mTLS.
type Side<'a> = (Addresses, Option<&'a Path>);

fn bootstrap((listen, listen_tls): Side<'_>, (upstream, upstream_tls): Side<'_>) -> Value {
    let listeners = listen
        .named()
        .map(|(name, it)| listener(name, it, listen_tls));
    let clusters = upstream
        .named()
        .map(|(name, it)| cluster(name, it, upstream_tls));
    json!({ "static_resources": { "listeners": listeners, "clusters": clusters } })
}

fn address(address: SocketAddr) -> Value {
    json!({ "socket_address": { "address": address.ip().to_string(), "port_value": address.port() } })
}

fn tls_context(directory: &Path) -> Value {
    let file = |name: &str| json!({ "filename": directory.join(name).to_string_lossy() });
    json!({
        "tls_certificates": [{ "certificate_chain": file("cert.pem"), "private_key": file("key.pem") }],
        "validation_context": { "trusted_ca": file("ca.pem") },
        "alpn_protocols": ["h2", "http/1.1"],
    })
}

fn listener(name: &str, listen: SocketAddr, tls: Option<&Path>) -> Value {
    let manager = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": name,
        "codec_type": "AUTO",
        "route_config": { "virtual_hosts": [{
            "name": name, "domains": ["*"],
            "routes": [{ "match": { "prefix": "/" }, "route": { "cluster": name, "timeout": "10s" } }],
        }]},
        "http_filters": [{ "name": "router", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router" } }],
    });
    let tcp_proxy = json!({
        "@type": "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
        "stat_prefix": name, "cluster": name,
    });
    let filter = if name == "tcp" { tcp_proxy } else { manager };
    let mut chain = json!({ "filters": [{ "name": name, "typed_config": filter }] });
    if let Some(directory) = tls {
        chain["transport_socket"] = json!({ "name": "tls", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext",
            "require_client_certificate": true,
            "common_tls_context": tls_context(directory),
        }});
    }
    json!({ "name": name, "address": address(listen), "filter_chains": [chain] })
}

fn cluster(name: &str, upstream: SocketAddr, tls: Option<&Path>) -> Value {
    let http2 = name == "grpc";
    let protocol = if http2 {
        json!({ "http2_protocol_options": {} })
    } else {
        json!({ "http_protocol_options": {} })
    };
    let mut cluster = json!({
        "name": name, "type": "STATIC", "connect_timeout": "2s",
        "load_assignment": { "cluster_name": name, "endpoints": [{ "lb_endpoints": [
            { "endpoint": { "address": address(upstream) } } ] }] },
        "circuit_breakers": { "thresholds": [{ "max_connections": 4096, "max_pending_requests": 4096, "max_requests": 4096 }] },
        "typed_extension_protocol_options": { "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "explicit_http_config": protocol } },
    });
    if let Some(directory) = tls {
        let mut context = tls_context(directory);
        context["alpn_protocols"] = json!([if http2 { "h2" } else { "http/1.1" }]);
        cluster["transport_socket"] = json!({ "name": "tls", "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
            "sni": "bench.maille",
            "common_tls_context": context,
        }});
    }
    cluster
}
