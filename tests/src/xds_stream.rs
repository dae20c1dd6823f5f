//! Low-level xDS client: one stream on a dedicated TLS connection, with its own gRPC framing. Used
//! by tests that send invalid input and by benchmarks that need cheap clients.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::ResponseFuture;
use h2::{Ping, PingPong, RecvStream, SendStream};
use http::{Method, Request};
use prost::Message;
use rustls::ClientConfig;
use tokio::task::JoinHandle;
use tonic::{Code, Status};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::type_url::TypeUrl;

use crate::identity;

/// The gRPC method of delta ADS.
pub const DELTA_ADS_PATH: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources";
/// The gRPC message prefix: a one-byte compression flag and a four-byte length.
const PREFIX_LEN: usize = 5;

/// A delta ADS stream. Unread responses fill the HTTP/2 flow control window and block the server.
#[derive(Debug)]
pub struct XdsStream {
    requests: SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
    pings: PingPong,
    driver: JoinHandle<()>,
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
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://maille-controller{DELTA_ADS_PATH}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let mut send = send.ready().await?;
        let (head, requests) = send.send_request(request.body(())?, false)?;
        Ok(XdsStream {
            requests,
            head: Some(head),
            body: None,
            buffer: BytesMut::new(),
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

    /// Sends one message. Fails if the stream is closed.
    pub fn send(&mut self, message: &impl Message) -> anyhow::Result<()> {
        let mut bytes = BytesMut::with_capacity(PREFIX_LEN + message.encoded_len());
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(message.encoded_len())?);
        message.encode(&mut bytes)?;
        self.send_raw(bytes.freeze())
    }

    /// Sends bytes without gRPC framing. Fails if the stream is closed.
    pub fn send_raw(&mut self, bytes: Bytes) -> anyhow::Result<()> {
        self.requests
            .send_data(bytes, false)
            .context("sending on an xDS stream")
    }

    /// Half-closes the stream.
    pub fn close(&mut self) -> anyhow::Result<()> {
        self.requests
            .send_data(Bytes::new(), true)
            .context("closing an xDS stream")
    }

    /// Receives the bytes of the next message.
    ///
    /// # Errors
    /// The status with which the server closed the stream, or `Unknown` if the connection failed.
    pub async fn next(&mut self) -> Result<Bytes, Status> {
        if let Some(head) = self.head.take() {
            let response = head.await.map_err(to_status)?;
            if let Some(status) = Status::from_header_map(response.headers()) {
                return Err(status);
            }
            self.body = Some(response.into_body());
        }
        let body = self
            .body
            .as_mut()
            .ok_or_else(|| Status::unknown("the stream was already rejected"))?;
        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                return Ok(message);
            }
            let Some(data) = body.data().await else {
                let trailers = body.trailers().await.map_err(to_status)?;
                let status = trailers.and_then(|trailers| Status::from_header_map(&trailers));
                return Err(
                    status.unwrap_or_else(|| Status::unknown("the stream closed without a status"))
                );
            };
            let data = data.map_err(to_status)?;
            body.flow_control()
                .release_capacity(data.len())
                .map_err(to_status)?;
            self.buffer.extend_from_slice(&data);
        }
    }

    /// Receives and decodes the next response. Fails like [`XdsStream::next`].
    pub async fn response(&mut self) -> Result<DeltaDiscoveryResponse, Status> {
        let bytes = self.next().await?;
        DeltaDiscoveryResponse::decode(bytes).map_err(|error| Status::data_loss(error.to_string()))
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

/// Removes a complete message from the buffer, if there is one.
fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let prefix: [u8; PREFIX_LEN] = buffer.get(..PREFIX_LEN)?.try_into().ok()?;
    let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    if buffer.len() < PREFIX_LEN + length {
        return None;
    }
    buffer.advance(PREFIX_LEN);
    Some(buffer.split_to(length).freeze())
}

fn to_status(error: h2::Error) -> Status {
    Status::new(Code::Unknown, format!("the connection failed: {error}"))
}

/// Returns the xDS node of a native sidecar without a locality.
pub fn node(id: &str, account: &str) -> Node {
    Node {
        id: id.to_owned(),
        cluster: account.to_owned(),
        user_agent_name: "maille-proxy".to_owned(),
        ..Node::default()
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
