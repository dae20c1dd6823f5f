//! Envoy and nginx as gateways: one worker, TLS termination, `X-Forwarded-*`, no access log, and
//! HTTP/1.1 with keep-alive to the backend. Both read `tls.crt` and `tls.key` in a directory.

use std::net::SocketAddr;
use std::path::Path;

use maille_tests::binaries::Binaries;
use maille_tests::mesh::HOST;
use maille_tests::process::Process;
use serde_json::json;

use crate::comparison::envoy::{self, address, extension};
use crate::comparison::policy::{RETRIES, RoutePolicy};

/// Where Debian installs nginx. It is not on the path of every user.
pub(crate) const NGINX: &str = "/usr/sbin/nginx";

pub(crate) fn start_envoy(
    directory: &Path,
    listen: SocketAddr,
    endpoints: &[SocketAddr],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<Process> {
    let filters = envoy::policy_filters(policy, &json!({"any": true}));
    let mut manager = envoy::connection_manager("backend", filters, policy.is_some());
    for option in ["use_remote_address", "normalize_path", "merge_slashes"] {
        manager[option] = json!(true);
    }
    let file = |name: &str| json!({"filename": directory.join(name)});
    let certificate = json!({"certificate_chain": file("tls.crt"), "private_key": file("tls.key")});
    let tls = json!({
        "@type": extension("transport_sockets.tls.v3.DownstreamTlsContext"),
        "common_tls_context": {
            "tls_certificates": [certificate], "alpn_protocols": ["h2", "http/1.1"],
        },
    });
    let chain = json!({
        "filters": [{"name": "hcm", "typed_config": manager}],
        "transport_socket": {"name": "tls", "typed_config": tls},
    });
    let listener = json!({"name": "https", "address": address(listen), "filter_chains": [chain]});
    let cluster = envoy::cluster("backend", endpoints);
    let config = json!({"static_resources": {"listeners": [listener], "clusters": [cluster]}});
    let path = directory.join("envoy.json");
    std::fs::write(&path, config.to_string())?;
    let path = path.to_string_lossy();
    let mut arguments = envoy::OPTIONS.to_vec();
    arguments.push(&path);
    Process::start("envoy", directory, &Binaries::get().envoy(), &arguments)
}

/// Starts nginx without a master process, so that its only process is the worker. Only the
/// commercial nginx has a JWT module, so the policy lacks the rules about tokens.
pub(crate) fn start_nginx(
    directory: &Path,
    listen: SocketAddr,
    endpoints: &[SocketAddr],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<Process> {
    let home = directory.to_string_lossy();
    let mut servers = String::from_iter(
        endpoints
            .iter()
            .map(|it| format!("server {it} max_fails=0; ")),
    );
    if endpoints.len() > 1 {
        // The better of two random endpoints, as in Maille.
        servers += "random two;";
    }
    let mut location = "location / {".to_owned();
    if policy.is_some() {
        // nginx tries each entry at most once.
        servers = servers.repeat(1 + RETRIES as usize);
        location += " return 403; }
    location /api/ {
      limit_except GET POST { deny all; }
      proxy_next_upstream error timeout http_503 non_idempotent;";
    }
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
  # The other proxies write no bodies to files.
  client_body_buffer_size 64k; proxy_max_temp_file_size 0; proxy_buffers 8 32k;
  upstream backend {{ {servers} keepalive 256; keepalive_requests 1000000000; }}
  server {{
    listen {listen} ssl http2;
    server_name {HOST};
    ssl_protocols TLSv1.3;
    ssl_certificate {home}/tls.crt;
    ssl_certificate_key {home}/tls.key;
    {location}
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
