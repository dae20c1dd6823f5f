//! A fake delta client that subscribes as the test directs and accepts any resource.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::{QUEUE_CAPACITY, RECEIVE_TIMEOUT};
use crate::envoy::config::core::v3::Node;
use crate::envoy::service::discovery::v3::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use crate::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use crate::xds::delta::{Client, Received};
use crate::xds::type_url::TypeUrl;

/// A delta ADS client with one stream. Its state outlives the stream: see
/// [`FakeClient::reconnect`].
#[derive(Debug)]
pub struct FakeClient {
    state: Client,
    node: Node,
    stream: Option<OpenStream>,
    bytes: usize,
}

#[derive(Debug)]
struct OpenStream {
    requests: mpsc::Sender<DeltaDiscoveryRequest>,
    responses: Streaming<DeltaDiscoveryResponse>,
}

impl FakeClient {
    /// Creates a client without subscriptions or a stream.
    pub fn new(node: Node) -> Self {
        Self {
            state: Client::new(),
            node,
            stream: None,
            bytes: 0,
        }
    }

    /// Replaces the stream and resubscribes. Subscribe first: the RPC starts with its first
    /// request.
    pub async fn reconnect(&mut self, channel: Channel) -> Result<(), Status> {
        self.state.disconnect();
        self.stream = None;
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        for request in self.state.connect(self.node.clone()) {
            requests.send(request).await.map_err(|_| closed())?;
        }
        let mut service = AggregatedDiscoveryServiceClient::new(channel);
        let receiver = ReceiverStream::new(receiver);
        let responses = service
            .delta_aggregated_resources(receiver)
            .await?
            .into_inner();
        self.stream = Some(OpenStream {
            requests,
            responses,
        });
        Ok(())
    }

    /// Returns the client state machine.
    pub fn state(&self) -> &Client {
        &self.state
    }

    /// Sets the node for the next stream.
    pub fn set_node(&mut self, node: Node) {
        self.node = node;
    }

    /// Returns the number of resource bytes received.
    pub fn resource_bytes(&self) -> usize {
        self.bytes
    }

    /// Subscribes to names.
    pub async fn subscribe(&mut self, kind: TypeUrl, names: &[&str]) -> Result<(), Status> {
        let names: Vec<Arc<str>> = names.iter().map(|name| Arc::from(*name)).collect();
        let request = self.state.subscribe(kind, &names);
        self.send(request).await
    }

    /// Subscribes to all resources of a type.
    pub async fn subscribe_all(&mut self, kind: TypeUrl) -> Result<(), Status> {
        let request = self.state.subscribe_all(kind);
        self.send(request).await
    }

    /// Unsubscribes from names.
    pub async fn unsubscribe(&mut self, kind: TypeUrl, names: &[&str]) -> Result<(), Status> {
        let names: Vec<Arc<str>> = names.iter().map(|name| Arc::from(*name)).collect();
        let request = self.state.unsubscribe(kind, &names);
        self.send(request).await
    }

    /// Sends an arbitrary request.
    pub async fn send(&mut self, request: Option<DeltaDiscoveryRequest>) -> Result<(), Status> {
        let (Some(request), Some(stream)) = (request, &self.stream) else {
            return Ok(());
        };
        stream.requests.send(request).await.map_err(|_| closed())
    }

    /// Receives a response without acknowledging it. Fails on a closed stream or a timeout.
    pub async fn receive(&mut self) -> Result<Received, Status> {
        let stream = self.stream.as_mut().ok_or_else(closed)?;
        let message = tokio::time::timeout(RECEIVE_TIMEOUT, stream.responses.message());
        let timed_out =
            |_| Status::deadline_exceeded(format!("no response within {RECEIVE_TIMEOUT:?}"));
        let response = message.await.map_err(timed_out)??.ok_or_else(closed)?;
        let received = self.state.receive(response);
        let received = received.map_err(|rejected| Status::internal(rejected.reason))?;
        self.bytes += received
            .resources
            .iter()
            .map(|resource| resource.body.len())
            .sum::<usize>();
        Ok(received)
    }

    /// Acknowledges a response and returns it.
    pub async fn accept(&mut self, received: Received) -> Result<Received, Status> {
        let request = self.state.accept(received.clone());
        self.send(Some(request)).await?;
        Ok(received)
    }

    /// Rejects a response as a whole.
    pub async fn reject(&mut self, received: Received, reason: &str) -> Result<(), Status> {
        let request = self.state.reject(received, &[], reason.to_owned());
        self.send(Some(request)).await
    }

    /// Receives and acknowledges one response.
    pub async fn receive_and_ack(&mut self) -> Result<Received, Status> {
        let received = self.receive().await?;
        self.accept(received).await
    }

    /// Receives and acknowledges responses until the condition is true, and returns them.
    pub async fn ack_until(
        &mut self,
        mut done: impl FnMut(&Client) -> bool,
    ) -> Result<Vec<Received>, Status> {
        let mut responses = Vec::new();
        while !done(&self.state) {
            responses.push(self.receive_and_ack().await?);
        }
        Ok(responses)
    }
}

fn closed() -> Status {
    Status::unavailable("the stream is closed")
}
