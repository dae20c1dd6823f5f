//! Inbound demultiplexer for a multi-workload host: dispatches each connection by its target port.

use super::{ConnectionAddrs, Inbound, InboundKind, mesh};
use crate::connection_span::ConnectionKind;
use crate::shared::ProcessContext;
use futures_util::future::BoxFuture;
use maille_process::logging::error_chain;
use proxy_core::telemetry::metrics::Direction;
use proxy_core::util::net;
use proxy_wire::tls;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// The error reason for a connection to a port that no workload declares.
const NO_WORKLOAD: &str = "no_workload";

/// The inbound side of one worker, for several workloads.
#[derive(Debug)]
pub struct InboundDemux {
    /// Process-wide state. Its metrics have no workload label.
    process: ProcessContext,
    listen_addresses: Vec<SocketAddr>,
    by_port: HashMap<u16, Arc<Inbound>>,
}

impl InboundDemux {
    /// Creates the demultiplexer. Config validation ensures that `workloads` have no port in
    /// common.
    pub fn new(
        process: ProcessContext,
        listen_addresses: Vec<SocketAddr>,
        workloads: &[Arc<Inbound>],
    ) -> Arc<Self> {
        let ports = |inbound: &Arc<Inbound>| {
            let ports = inbound.settings.applications.keys();
            ports
                .map(|port| (*port, inbound.clone()))
                .collect::<Vec<_>>()
        };
        Arc::new(Self {
            process,
            listen_addresses,
            by_port: workloads.iter().flat_map(ports).collect(),
        })
    }

    /// Serves the connections of `listener` until the drain begins.
    pub fn run(self: Arc<Self>, listener: TcpListener) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let acceptors = &self.process.acceptors;
            let (tasks, drain) = (self.process.tasks.clone(), self.process.drain.clone());
            let (demux, draining) = (self.clone(), drain.started());
            let accepting = acceptors.accept_all(
                ConnectionKind::Inbound,
                tasks,
                drain,
                &listener,
                move |stream, client| demux.clone().serve(stream, client),
            );
            tokio::select! {
                () = accepting => {}
                () = draining => {}
            }
        })
    }

    /// Serves one connection until it closes.
    pub(crate) async fn serve(self: Arc<Self>, stream: TcpStream, client: SocketAddr) {
        match InboundKind::classify(&stream, client, &self.listen_addresses) {
            Ok(InboundKind::Mesh(addrs)) => self.serve_peer(stream, addrs).await,
            Ok(InboundKind::Redirected(original)) => {
                self.serve_redirected(stream, client, original).await
            }
            Err(error) => tracing::debug!(%error, "connection closed before it could be inspected"),
        }
    }

    /// Reads the target port from the ClientHello, so that the right workload's certificate is
    /// presented.
    async fn serve_peer(&self, stream: TcpStream, addrs: ConnectionAddrs) {
        let hello = match tls::read_client_hello(stream).await {
            Ok(hello) => hello,
            Err(error) => {
                tracing::debug!(error = error_chain(&error), "rejected a peer connection");
                return self.process.metrics.handshake("server", "failed");
            }
        };
        match hello.port.and_then(|port| self.by_port.get(&port)) {
            Some(inbound) => mesh::serve_after_hello(inbound.clone(), hello, addrs).await,
            None => self.reject(hello.port),
        }
    }

    async fn serve_redirected(&self, stream: TcpStream, client: SocketAddr, original: SocketAddr) {
        match self.by_port.get(&original.port()) {
            Some(inbound) => {
                inbound
                    .clone()
                    .serve_redirected(stream, client, original)
                    .await
            }
            None => {
                self.reject(Some(original.port()));
                net::reset(stream);
            }
        }
    }

    fn reject(&self, port: Option<u16>) {
        tracing::debug!(
            port,
            "rejected a connection to a port that no workload declares"
        );
        let metrics = &self.process.metrics;
        metrics.error(Direction::Inbound, "", NO_WORKLOAD);
    }
}
