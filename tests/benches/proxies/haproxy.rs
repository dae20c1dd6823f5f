//! An HAProxy pair: one thread each, mTLS, and separate HTTP/1, gRPC and TCP listeners.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::pair::{Addresses, ProxyPair};

const COMMON: &str = "
global
    nbthread 1
    maxconn 2000
defaults
    timeout connect 2s
    timeout client 1h
    timeout server 1h
";

/// Starts the pair in front of `backend`. `HAPROXY` overrides the path of Debian's binary.
pub(crate) fn start(directory: &Path, backend: Addresses) -> anyhow::Result<ProxyPair> {
    let program = std::env::var_os("HAPROXY").map_or("/usr/sbin/haproxy".into(), PathBuf::from);
    let (entry, mesh) = (Addresses::free(), Addresses::free());
    let read = |name| std::fs::read_to_string(directory.join(name));
    let (bundle, ca) = (directory.join("bundle.pem"), directory.join("ca.pem"));
    std::fs::write(&bundle, read("cert.pem")? + &read("key.pem")?)?;
    let (bundle, ca) = (bundle.display(), ca.display());
    let tls = format!("ssl crt {bundle} ca-file {ca} verify required");
    let (tls_h2, h2c) = (format!("{tls} alpn h2"), "proto h2");
    let client = [
        listener("http1", (entry.http1, ""), (mesh.http1, &tls)),
        listener("grpc", (entry.grpc, h2c), (mesh.grpc, &tls_h2)),
        listener("tcp", (entry.tcp, ""), (mesh.tcp, &tls)),
    ];
    let server = [
        listener("http1", (mesh.http1, &tls), (backend.http1, "")),
        listener("grpc", (mesh.grpc, &tls_h2), (backend.grpc, h2c)),
        listener("tcp", (mesh.tcp, &tls), (backend.tcp, "")),
    ];
    let mut pair = ProxyPair::new("haproxy", entry);
    for (name, listeners) in [("server", server), ("client", client)] {
        let file = directory.join(format!("haproxy-{name}.cfg"));
        std::fs::write(&file, COMMON.to_owned() + &listeners.concat())?;
        pair.spawn(&program, &["-db", "-f", &file.to_string_lossy()])?;
    }
    Ok(pair)
}

/// Returns a `listen` section. Each side is an address with its options.
fn listener(name: &str, bind: (SocketAddr, &str), server: (SocketAddr, &str)) -> String {
    let mode = if name == "tcp" {
        "mode tcp"
    } else {
        "mode http\n    http-reuse always"
    };
    format!(
        "listen {name}\n    {mode}\n    bind {} {}\n    server upstream {} {}\n",
        bind.0, bind.1, server.0, server.1
    )
}
