//! A connection from outside the mesh, redirected from an application's port.

use super::mesh::no_longer_allowed;
use super::port::PortView;
use super::request::{Caller, ToPort};
use super::{Ends, Inbound};
use crate::detect::Detected;
use crate::http::{Failure, serve_http1, serve_http2};
use crate::metrics::Direction;
use crate::net::{self, Prefixed};
use crate::opening::{HEAD_START, Opening, open, speaks};
use crate::snapshot::{Mtls, Protocol};
use crate::tcp::{Upstream, relay_plain};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::time::Instant;

pub(super) async fn serve(inbound: Arc<Inbound>, mut stream: TcpStream, original: SocketAddr) {
    let shared = inbound.shared.clone();
    let port = original.port();
    let Ok(ends) = Ends::of(&stream, original.ip()) else {
        // It is gone already.
        return;
    };
    let caller = Caller::new(inbound, ends, None);
    let Some(view) = caller.view(port) else {
        shared.metrics.error(Direction::Inbound, "", "not_told_yet");
        return net::reset(stream);
    };
    if view.policy.mtls == Mtls::Strict {
        refuse(&caller, &view);
        return net::reset(stream);
    }
    let connect = async || view.connect().await.map(Upstream::Tcp);
    let opened = match view.policy.protocol {
        Protocol::Tcp | Protocol::Tls => Ok(Opening::opaque()),
        Protocol::Detect | Protocol::Http | Protocol::Http1 | Protocol::Http2 | Protocol::Grpc => {
            let head_start = view.head_start(HEAD_START);
            if head_start.is_none() && !speaks(&stream, &shared.drain).await {
                return;
            }
            open(&mut stream, head_start, connect).await
        }
    };
    let opening = match opened {
        Ok(opening) => opening,
        Err(error) => {
            caller.turned_away(&view, &error);
            return net::reset(stream);
        }
    };
    shared
        .metrics
        .detected(Direction::Inbound, opening.detected.name());
    let handler = ToPort {
        caller: caller.clone(),
        port,
        pooled: false,
    };
    let first = opening.first.freeze();
    match opening.detected {
        Detected::Http1 => {
            let work = shared.drain.work();
            return serve_http1(first, stream, work, shared.tasks, handler).await;
        }
        Detected::Http2 => {
            let io = Prefixed::new(first, stream);
            return Box::pin(serve_http2(io, shared.drain.work(), handler)).await;
        }
        Detected::Tls | Detected::Opaque if caller.keeps_out(&view, &first) => {
            return net::reset(stream);
        }
        Detected::Tls | Detected::Opaque => {}
    }
    let application = match view.connected(opening.upstream).await {
        Ok(application) => application,
        Err(error) => {
            caller.turned_away(&view, &error);
            return net::reset(stream);
        }
    };
    let opaque = caller.opaque(&view);
    let cut = no_longer_allowed(&caller, port);
    let ended = relay_plain(
        stream,
        first,
        view.first_line(),
        application,
        opaque.metrics(),
        cut,
    )
    .await;
    opaque.ended(&caller, &view, ended);
}

/// Only peers may call the port. Not one byte is read, and the client sees a reset and nothing else, so the log says why.
fn refuse(caller: &Caller, view: &PortView) {
    // Counted as a denial.
    view.allows(None);
    let metrics = &caller.inbound.shared.metrics;
    metrics.error(Direction::Inbound, &view.service, "plaintext");
    caller.log_refused(view, Failure::Denied);
    let refused = &caller.inbound.settings.refused;
    if refused.due(view.named(), Instant::now()) {
        tracing::info!(
            service = &*view.service,
            client = %caller.ends.client,
            "rejected a plaintext connection because `mtls` is strict; give the client a sidecar, or allow plaintext with an override in MeshSettings"
        );
    }
}
