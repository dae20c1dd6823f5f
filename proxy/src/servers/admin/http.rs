//! The minimal HTTP server behind the admin and metrics ports.

use super::pages::{Admin, AdminScope, text};
use ::http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use proxy_core::config::BindAddress;
use proxy_core::util::handover::{Handover, PortScope};
use proxy_core::util::net;
use proxy_core::util::net::{SockDiag, SocketOwner, is_trusted_uid};
use proxy_core::util::supervise::Tasks;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

/// Concurrent connections per port: enough for a scraper, probes and an operator or two.
const MAX_CONNECTIONS: usize = 64;
/// Timeout for each step: sending the request head, sending the body, and reading the response. It
/// stops slow clients from holding connection slots.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest valid body is a log level.
const MAX_BODY_BYTES: usize = 4 * 1024;

/// A failure to listen on an address.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} ({field}); check whether another process uses the address, or set {field} to a free one"
)]
pub(crate) struct BindError {
    address: SocketAddr,
    field: &'static str,
    source: io::Error,
}

/// Binds every address and starts serving. A default IPv6 address that cannot be bound is skipped.
pub(crate) fn bind(
    field: &'static str,
    binds: &[BindAddress],
    scope: AdminScope,
    admin: &Arc<Admin>,
    handover: &Handover,
    tasks: &Tasks,
) -> Result<(), BindError> {
    for bind in binds {
        let address = bind.address;
        match handover.listen(address, 1, PortScope::Internal) {
            Ok(listeners) => {
                info!(%address, "listening on {field}");
                for listener in listeners {
                    let serving = serve(listener, address, scope, Arc::clone(admin), tasks.clone());
                    handover.spawn_while_active(tasks, field, serving);
                }
            }
            Err(error) if !bind.required => {
                warn!(%address, %error, "cannot listen on an optional address of {field}; skipping it");
            }
            Err(source) => {
                return Err(BindError {
                    address,
                    field,
                    source,
                });
            }
        }
    }
    Ok(())
}

async fn serve(
    listener: TcpListener,
    address: SocketAddr,
    scope: AdminScope,
    admin: Arc<Admin>,
    tasks: Tasks,
) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let (stream, caller) = net::accept(&listener).await;
        // At the limit, close the new connection: the client can retry, and nothing queues
        // invisibly.
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else {
            continue;
        };
        let scope = caller_scope(caller, address, scope);
        let admin = Arc::clone(&admin);
        tasks.spawn_until_stopped(async move {
            serve_request(stream, CLIENT_TIMEOUT, scope, admin).await;
            drop(permit);
        });
    }
}

/// Returns the scope of a caller of the listener at `address`.
fn caller_scope(caller: SocketAddr, address: SocketAddr, scope: AdminScope) -> AdminScope {
    match scope {
        AdminScope::Host => user_scope(caller, address),
        // An operator who names one address has chosen the network of the scrapers.
        AdminScope::Edge if is_private(caller.ip()) || !address.ip().is_unspecified() => {
            AdminScope::Public
        }
        _ => scope,
    }
}

/// Returns whether the Internet has no route to an address.
fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10 (RFC 6598), which VPNs and pod networks use.
            let is_shared = matches!(ip.octets(), [100, 64..128, _, _]);
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Returns a local user's scope. Opens a new kernel query each time, because callers are rare.
fn user_scope(caller: SocketAddr, address: SocketAddr) -> AdminScope {
    let own_uid = rustix::process::geteuid().as_raw();
    match SockDiag::new().and_then(|owners| owners.owner(caller, address)) {
        Ok(SocketOwner::User(uid, _)) if is_trusted_uid(uid, own_uid) => AdminScope::Loopback,
        Ok(_) => AdminScope::Host,
        Err(error) => {
            debug!(%error, "cannot determine the caller's user; allowing read-only admin requests");
            AdminScope::Host
        }
    }
}

/// Serves one request and closes the connection. `limit` applies to each step of the client.
pub(super) async fn serve_request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    limit: Duration,
    scope: AdminScope,
    admin: Arc<Admin>,
) {
    let responded = Arc::new(Notify::new());
    let notify = Arc::clone(&responded);
    let service = service_fn(move |request: Request<Incoming>| {
        let (admin, notify) = (Arc::clone(&admin), Arc::clone(&notify));
        async move {
            let (head, body) = request.into_parts();
            let body = Limited::new(body, MAX_BODY_BYTES).collect();
            let response = match timeout(limit, body).await {
                Ok(Ok(body)) => admin.handle(scope, &head, &body.to_bytes()).await,
                Ok(Err(error)) => text(400, format!("cannot read the request body: {error}\n")),
                Err(_) => text(
                    408,
                    format!("timed out after {limit:?} reading the request body\n"),
                ),
            };
            notify.notify_one();
            Ok::<Response<Full<Bytes>>, Infallible>(response)
        }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limit)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    let write_timeout = async {
        responded.notified().await;
        sleep(limit).await;
    };
    tokio::select! {
        // Ignore errors: they only mean that the client disconnected.
        _ = serving => {}
        () = write_timeout => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::chown_socket;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn only_private_addresses_scrape_a_gateway_on_all_addresses() {
        for (caller, listener, expected) in [
            ("127.0.0.1", "0.0.0.0", AdminScope::Public),
            ("10.1.2.3", "0.0.0.0", AdminScope::Public),
            ("100.100.2.3", "0.0.0.0", AdminScope::Public),
            ("fd00::7", "::", AdminScope::Public),
            ("::ffff:192.168.0.7", "::", AdminScope::Public),
            ("203.0.113.7", "0.0.0.0", AdminScope::Edge),
            ("100.128.0.1", "0.0.0.0", AdminScope::Edge),
            ("2001:db8::7", "::", AdminScope::Edge),
            ("2001:db8::7", "2001:db8::1", AdminScope::Public),
        ] {
            let at = |ip: &str| SocketAddr::new(ip.parse().unwrap(), 4791);
            let scope = caller_scope(at(caller), at(listener), AdminScope::Edge);
            assert_eq!(scope, expected, "{caller} at {listener}");
        }
    }

    #[test]
    fn other_users_on_a_host_are_read_only() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let [same_user, other_user] = [(); 2].map(|()| TcpStream::connect(address).unwrap());
        let served = |client: &TcpStream, scope| {
            let caller = client.local_addr().unwrap();
            caller_scope(caller, address, scope)
        };
        assert_eq!(served(&same_user, AdminScope::Host), AdminScope::Loopback);
        assert_eq!(served(&same_user, AdminScope::Public), AdminScope::Public);
        if chown_socket(&other_user) {
            assert_eq!(served(&other_user, AdminScope::Host), AdminScope::Host);
            assert_eq!(
                served(&other_user, AdminScope::Loopback),
                AdminScope::Loopback
            );
        }
    }
}
