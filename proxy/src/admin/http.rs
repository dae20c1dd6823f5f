//! The small HTTP server under both ports.

use super::pages::{Admin, AdminScope, text};
use crate::config::BindAddress;
use crate::net::{self, SockDiag, SocketOwner, is_trusted_uid};
use crate::supervise::Tasks;
use ::http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

/// Connections at once on one port: a scraper, probes and a person or two.
const MAX_CONNECTIONS: usize = 64;
/// For a client to send a request's head, then for its body, then to read the answer. Who takes longer makes room for another.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest body is a log level.
const MAX_BODY_BYTES: usize = 4 * 1024;

/// An address cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} ({field}); check whether another process uses the address, or set {field} to a free one"
)]
pub struct BindError {
    address: SocketAddr,
    field: &'static str,
    source: io::Error,
}

/// Binds every address and starts serving. A v6 address that is only there by default may be missing.
pub fn bind(
    field: &'static str,
    binds: &[BindAddress],
    scope: AdminScope,
    admin: &Arc<Admin>,
    tasks: &Tasks,
) -> Result<(), BindError> {
    for bind in binds {
        let address = bind.address;
        match net::listen(address, false) {
            Ok(listener) => {
                info!(%address, "listening on {field}");
                let serving = serve(listener, address, scope, Arc::clone(admin), tasks.clone());
                tasks.spawn_vital(field, serving);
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
    let stopping = tasks.stopping();
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let (stream, caller) = tokio::select! {
            () = stopping.cancelled() => return,
            accepted = net::accept(&listener) => accepted,
        };
        // At the limit the newcomer is closed: it may come again, and nobody waits unseen.
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else {
            continue;
        };
        let scope = caller_scope(caller, address, scope);
        let (admin, stopping) = (Arc::clone(&admin), stopping.clone());
        tasks.spawn(async move {
            tokio::select! {
                () = stopping.cancelled() => {}
                () = serve_request(stream, CLIENT_TIMEOUT, scope, admin) => {}
            }
            drop(permit);
        });
    }
}

/// What a caller is served. The kernel is asked anew for each: they are few, and mostly nobody calls at all.
fn caller_scope(caller: SocketAddr, address: SocketAddr, scope: AdminScope) -> AdminScope {
    if scope != AdminScope::Host {
        return scope;
    }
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

/// Serves one request, within `limit` for each thing that its client has to do. Whoever has had an answer holds no place.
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
        // A client that goes away in the middle is its own business.
        _ = serving => {}
        () = write_timeout => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::chown_socket;
    use std::net::{TcpListener, TcpStream};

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
