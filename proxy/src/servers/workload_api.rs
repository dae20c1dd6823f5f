//! The SPIFFE Workload API: gives the application an X.509 identity and the trust bundles, on a
//! Unix socket. The kernel's peer credentials authenticate the caller.

mod authority;
mod messages;
mod service;

use super::executor::SupervisedExecutor;
use super::local_socket::{LocalSocket, SocketError};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use proxy_core::config::{UidSet, WorkloadApiConfig};
use proxy_core::util::handover::Handover;
use proxy_core::util::net::is_trusted_uid;
use proxy_core::util::supervise::Tasks;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
use tonic::Status;
use tracing::{debug, info, warn};

pub(crate) use service::IdentitySources;

/// Each process of an application keeps one connection.
const MAX_CONNECTIONS: usize = 1_024;
/// Other users have their own limit, so that they cannot lock the application out.
const MAX_DENIED_CONNECTIONS: usize = 16;
/// How long another user's connection stays open, to receive the reason.
const DENIED_LIFETIME: Duration = Duration::from_secs(2);
/// A client watches two or three streams.
const MAX_STREAMS: u32 = 32;

/// Binds the socket and serves it. In a pod, only its own containers can reach the socket.
pub(crate) fn start(
    config: &WorkloadApiConfig,
    is_pod: bool,
    sources: IdentitySources,
    handover: &Handover,
    tasks: &Tasks,
) -> Result<(), SocketError> {
    let path = config.socket.clone();
    let mut socket = if handover.is_standby() {
        LocalSocket::bind_public_beside(&path)?
    } else {
        LocalSocket::bind_public(&path)?
    };
    info!(path = %path.display(), "serving the SPIFFE Workload API");
    let users = Some(config.users.clone()).filter(|users| !(is_pod && users.is_empty()));
    let (handover, spawner) = (handover.clone(), tasks.clone());
    tasks.spawn_vital_until_stopped("workload API", async move {
        handover.activated().await;
        if socket.path() != path
            && let Err(error) = socket.move_to(path)
        {
            let error = &error as &dyn std::error::Error;
            warn!(
                error,
                "cannot take over the Workload API; restart the proxy"
            );
        }
        serve(socket, users, sources, spawner).await;
    });
    Ok(())
}

/// `users` is `None` if every user may call.
async fn serve(socket: LocalSocket, users: Option<UidSet>, sources: IdentitySources, tasks: Tasks) {
    let own = rustix::process::geteuid().as_raw();
    let allowed = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let denied = Arc::new(Semaphore::new(MAX_DENIED_CONNECTIONS));
    loop {
        let (stream, uid) = socket.accept().await;
        let is_allowed = is_trusted_uid(uid, own) || users.iter().all(|it| it.contains(uid));
        let limit = if is_allowed { &allowed } else { &denied };
        let Ok(permit) = Arc::clone(limit).try_acquire_owned() else {
            if is_allowed {
                warn!(
                    limit = MAX_CONNECTIONS,
                    "too many connections to the Workload API"
                );
            }
            continue;
        };
        let access = is_allowed.then(|| sources.clone()).ok_or(uid);
        let serving = serve_connection(stream, access, tasks.clone());
        tasks.spawn_until_stopped(async move {
            if is_allowed {
                serving.await;
            } else {
                warn!(
                    uid,
                    "denied the Workload API to a user who is not in workloadApi.users"
                );
                // Closing early would free the permit, and let the user flood the log.
                let serving = tokio::time::timeout(DENIED_LIFETIME, serving);
                drop(tokio::join!(serving, tokio::time::sleep(DENIED_LIFETIME)));
            }
            drop(permit);
        });
    }
}

/// The error of `access` is the UID of a user who may not call.
async fn serve_connection(stream: UnixStream, access: Result<IdentitySources, u32>, tasks: Tasks) {
    let service = service_fn(move |request| {
        let access = access.clone();
        async move {
            Ok::<_, Infallible>(match access {
                Ok(sources) => sources.respond(request).await,
                Err(uid) => {
                    let text = format!("user {uid} is not in the proxy's workloadApi.users");
                    Status::permission_denied(text).into_http()
                }
            })
        }
    });
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(authority::repairing(reader), writer);
    let serving = http2::Builder::new(SupervisedExecutor(tasks))
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = serving.await {
        debug!(%error, "connection to the Workload API closed");
    }
}
