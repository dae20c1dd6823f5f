//! Low-level xDS client: one stream on a dedicated TLS connection. Used by tests that send invalid
//! input and by benchmarks that need cheap clients.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use anyhow::Context;
use h2::{Ping, PingPong};
use rustls::ClientConfig;
use tokio::task::JoinHandle;
use tonic::Status;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::node::{LEVEL, NATIVE_AGENT, NodeInfo};
use xds_api::type_url::TypeUrl;

use crate::grpc_stream::GrpcStream;
use crate::identity;

/// The gRPC method of delta ADS.
pub const DELTA_ADS_PATH: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";

/// A delta ADS stream. Unread responses fill the HTTP/2 flow control window and block the server.
#[derive(Debug)]
pub struct XdsStream {
    stream: GrpcStream,
    pings: PingPong,
    driver: JoinHandle<()>,
}

impl Deref for XdsStream {
    type Target = GrpcStream;

    fn deref(&self) -> &GrpcStream {
        &self.stream
    }
}

impl DerefMut for XdsStream {
    fn deref_mut(&mut self) -> &mut GrpcStream {
        &mut self.stream
    }
}

impl Drop for XdsStream {
    fn drop(&mut self) {
        // Aborting the driver closes the connection.
        self.driver.abort();
    }
}

impl XdsStream {
    /// Opens a stream on a new connection, without sending a message.
    pub async fn open(tls: Arc<ClientConfig>, server: SocketAddr) -> anyhow::Result<XdsStream> {
        let tls = identity::connect_tls(server, tls, "maille-controller".to_owned()).await?;
        let (send, mut connection) = h2::client::handshake(tls).await?;
        let pings = connection
            .ping_pong()
            .context("the ping handle is already taken")?;
        let driver = tokio::spawn(async move { drop(connection.await) });
        Ok(XdsStream {
            stream: GrpcStream::open(send, DELTA_ADS_PATH).await?,
            pings,
            driver,
        })
    }

    /// Returns whether the connection is still open.
    pub fn is_connected(&self) -> bool {
        !self.driver.is_finished()
    }

    /// Sends an HTTP/2 PING and waits for its ACK.
    pub async fn ping(&mut self) -> anyhow::Result<()> {
        let pong = self.pings.ping(Ping::opaque()).await;
        pong.map(drop).context("no response to the ping")
    }

    /// Receives and decodes the next response. Fails like [`GrpcStream::next`].
    pub async fn response(&mut self) -> Result<DeltaDiscoveryResponse, Status> {
        self.message().await
    }

    /// Waits until the server closes the stream, and returns the status. ACKs no response.
    pub async fn closed(&mut self) -> Status {
        loop {
            if let Err(status) = self.next().await {
                return status;
            }
        }
    }
}

/// Returns the xDS node of a native sidecar without a locality.
pub fn node(id: &str, account: &str) -> Node {
    let native = NodeInfo {
        agent: NATIVE_AGENT.to_owned(),
        level: Some(LEVEL),
        ..NodeInfo::default()
    };
    Node {
        id: id.to_owned(),
        cluster: account.to_owned(),
        ..native.to_node()
    }
}

/// Builds the initial request of a type, without a node. Empty `names` means a wildcard.
pub fn subscribe(type_url: TypeUrl, names: &[&str]) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        type_url: type_url.to_string(),
        resource_names_subscribe: names.iter().map(|&name| name.to_owned()).collect(),
        ..Default::default()
    }
}

/// Builds the ACK of a response.
pub fn ack(response: &DeltaDiscoveryResponse) -> DeltaDiscoveryRequest {
    DeltaDiscoveryRequest {
        type_url: response.type_url.clone(),
        response_nonce: response.nonce.clone(),
        ..Default::default()
    }
}
