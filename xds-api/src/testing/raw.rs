//! A raw bidirectional gRPC stream, on which the test writes every request.

use std::str::FromStr;

use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::{QUEUE_CAPACITY, RECEIVE_TIMEOUT};

/// A stream that sends `Q` and receives `R`.
#[derive(Debug)]
pub struct RawStream<Q, R> {
    requests: mpsc::Sender<Q>,
    responses: Streaming<R>,
}

impl<Q, R> RawStream<Q, R>
where
    Q: Message + 'static,
    R: Message + Default + 'static,
{
    /// Calls a method with its first request. Fails if the server rejects the stream.
    pub async fn open(channel: Channel, path: &str, first: Q) -> Result<Self, Status> {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        requests.send(first).await.map_err(|_| closed())?;
        let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        let unavailable = |error| Status::unavailable(format!("cannot connect: {error}"));
        client.ready().await.map_err(unavailable)?;
        let path = tonic::codegen::http::uri::PathAndQuery::from_str(path)
            .map_err(|_| Status::internal(format!("{path:?} is not a valid path")))?;
        let request = tonic::Request::new(ReceiverStream::new(receiver));
        let codec = ProstCodec::<Q, R>::default();
        let responses = client.streaming(request, path, codec).await?.into_inner();
        Ok(Self {
            requests,
            responses,
        })
    }

    /// Sends a request.
    pub async fn send(&self, request: Q) -> Result<(), Status> {
        self.requests.send(request).await.map_err(|_| closed())
    }

    /// Receives a response. Fails on a closed stream or a timeout.
    pub async fn receive(&mut self) -> Result<R, Status> {
        let message = tokio::time::timeout(RECEIVE_TIMEOUT, self.responses.message());
        let timed_out =
            |_| Status::deadline_exceeded(format!("no response within {RECEIVE_TIMEOUT:?}"));
        message.await.map_err(timed_out)??.ok_or_else(closed)
    }
}

fn closed() -> Status {
    Status::unavailable("the stream is closed")
}
