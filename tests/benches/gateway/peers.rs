//! Envoy and nginx as gateways: one worker, TLS termination, `X-Forwarded-*`, no access log, and
//! HTTP/1.1 with keep-alive to the backend. Both read `tls.crt` and `tls.key` in a directory.

use std::net::SocketAddr;
use std::path::Path;

use maille_tests::mesh::HOST;
use maille_tests::process::Process;
use serde_json::{Value, json};

/// Where Debian installs nginx. It is not on the path of every user.
const NGINX: &str = "/usr/sbin/nginx";

pub(crate) fn start_envoy(
    program: &Path,
    directory: &Path,
    listen: SocketAddr,
    backend: SocketAddr,
) -> anyhow::Result<Process> {
    let extension = |name: &str| format!("type.googleapis.com/envoy.extensions.{name}");
    let route = json!({"match": {"prefix": "/"}, "route": {"cluster": "backend"}});
    let router = json!({"@type": extension("filters.http.router.v3.Router")});
    let manager = json!({
        "@type": extension("filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": "https",
        "use_remote_address": true, "normalize_path": true, "merge_slashes": true,
        // The other proxies generate no request IDs.
        "generate_request_id": false,
        "route_config": {"virtual_hosts": [{"name": "bench", "domains": [HOST], "routes": [route]}]},
        "http_filters": [{"name": "router", "typed_config": router}],
    });
    let file = |name: &str| json!({"filename": directory.join(name)});
    let certificate = json!({"certificate_chain": file("tls.crt"), "private_key": file("tls.key")});
    let tls = json!({
        "@type": extension("transport_sockets.tls.v3.DownstreamTlsContext"),
        "common_tls_context": {"tls_certificates": [certificate], "alpn_protocols": ["h2", "http/1.1"]},
    });
    let chain = json!({
        "filters": [{"name": "hcm", "typed_config": manager}],
        "transport_socket": {"name": "tls", "typed_config": tls},
    });
    let listener = json!({"name": "https", "address": address(listen), "filter_chains": [chain]});
    let endpoints = json!([{"lb_endpoints": [{"endpoint": {"address": address(backend)}}]}]);
    let cluster = json!({
        "name": "backend", "type": "STATIC", "connect_timeout": "2s",
        "load_assignment": {"cluster_name": "backend", "endpoints": endpoints},
    });
    let config = json!({"static_resources": {"listeners": [listener], "clusters": [cluster]}});
    let path = directory.join("envoy.json");
    std::fs::write(&path, config.to_string())?;
    let path = path.to_string_lossy();
    let mut arguments = vec!["-c", &*path, "--concurrency", "1"];
    arguments.extend(["--disable-hot-restart", "-l", "error"]);
    Process::start("envoy", directory, program, &arguments)
}

fn address(address: SocketAddr) -> Value {
    json!({"socket_address": {"address": address.ip(), "port_value": address.port()}})
}

/// Starts nginx without a master process, so that its only process is the worker.
pub(crate) fn start_nginx(
    directory: &Path,
    listen: SocketAddr,
    backend: SocketAddr,
) -> anyhow::Result<Process> {
    let home = directory.to_string_lossy();
    let config = format!(
        r#"daemon off;
master_process off;
pid {home}/nginx.pid;
error_log stderr error;
events {{ worker_connections 4096; }}
http {{
  access_log off;
  client_body_temp_path {home}; proxy_temp_path {home}; fastcgi_temp_path {home};
  uwsgi_temp_path {home}; scgi_temp_path {home};
  keepalive_requests 1000000000;
  upstream backend {{ server {backend}; keepalive 256; keepalive_requests 1000000000; }}
  server {{
    listen {listen} ssl http2;
    server_name {HOST};
    ssl_protocols TLSv1.3;
    ssl_certificate {home}/tls.crt;
    ssl_certificate_key {home}/tls.key;
    location / {{
      proxy_pass http://backend;
      proxy_http_version 1.1;
      proxy_set_header Connection "";
      proxy_set_header Host $host;
      proxy_set_header X-Forwarded-For $remote_addr;
      proxy_set_header X-Forwarded-Proto $scheme;
    }}
  }}
}}
"#
    );
    let path = format!("{home}/nginx.conf");
    std::fs::write(&path, config)?;
    let arguments = ["-e", "stderr", "-p", &*home, "-c", &path];
    Process::start("nginx", directory, Path::new(NGINX), &arguments)
}
