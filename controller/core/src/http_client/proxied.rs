//! Connections through an HTTP proxy. Users see the errors, so they name neither its address nor
//! its credentials.

use std::error::Error;
use std::io;

use http::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower::{ServiceExt, service_fn};
use xds_api::runtime::dial;

/// Connects to the proxy itself.
pub(super) async fn connect(proxy: Uri) -> io::Result<TcpStream> {
    if proxy.scheme_str() != Some("http") {
        return Err(io::Error::other("its URL must start with `http://`"));
    }
    let host = proxy.host().unwrap_or_default().trim_matches(['[', ']']);
    dial::connect(host, proxy.port_u16().unwrap_or(80)).await
}

/// Opens a tunnel to the server of an `https` URL (RFC 9110 §9.3.6).
pub(super) async fn tunnel(proxy: &Intercept, server: Uri) -> io::Result<TcpStream> {
    let connector = service_fn(|proxy: Uri| async { connect(proxy).await.map(TokioIo::new) });
    let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    match tunnel.oneshot(server).await {
        Ok(stream) => Ok(stream.into_inner()),
        Err(error) => {
            let cause = error.source().unwrap_or(&error);
            Err(io::Error::other(cause.to_string()))
        }
    }
}
