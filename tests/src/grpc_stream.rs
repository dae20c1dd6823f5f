//! A low-level gRPC stream with its own framing. It can send invalid input, and costs far less
//! memory than a generated client.

use anyhow::Context;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use prost::Message;
use tonic::{Code, Status};

/// The gRPC message prefix: a one-byte compression flag and a four-byte length.
const PREFIX_LEN: usize = 5;

/// A stream to a controller. Unread responses fill the flow control window and block the server.
#[derive(Debug)]
pub struct GrpcStream {
    requests: SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
}

impl GrpcStream {
    /// Calls the method at `path`, without sending a message. Fails if the connection is closed.
    pub async fn open(connection: SendRequest<Bytes>, path: &str) -> anyhow::Result<GrpcStream> {
        let request = Request::post(format!("http://maille-controller{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let mut connection = connection.ready().await?;
        let (head, requests) = connection.send_request(request.body(())?, false)?;
        Ok(GrpcStream {
            requests,
            head: Some(head),
            body: None,
            buffer: BytesMut::new(),
        })
    }

    /// Sends one message. Fails if the stream is closed.
    pub fn send(&mut self, message: &impl Message) -> anyhow::Result<()> {
        self.send_raw(frame(message)?)
    }

    /// Sends bytes without gRPC framing. Fails if the stream is closed.
    pub fn send_raw(&mut self, bytes: Bytes) -> anyhow::Result<()> {
        self.requests
            .send_data(bytes, false)
            .context("sending on a gRPC stream")
    }

    /// Half-closes the stream.
    pub fn close(&mut self) -> anyhow::Result<()> {
        self.requests
            .send_data(Bytes::new(), true)
            .context("closing a gRPC stream")
    }

    /// Waits for the response headers. Call it at most once, before [`GrpcStream::next`].
    pub async fn headers(&mut self) -> Result<HeaderMap, Status> {
        let head = self.head.as_mut();
        let response = head
            .ok_or_else(|| Status::unknown("the headers were already read"))?
            .await;
        self.head = None;
        let (head, body) = response.map_err(to_status)?.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        self.body = Some(body);
        Ok(head.headers)
    }

    /// Receives the bytes of the next message.
    ///
    /// # Errors
    /// The status with which the server closed the stream, or `Unknown` if the connection failed.
    pub async fn next(&mut self) -> Result<Bytes, Status> {
        if self.head.is_some() {
            self.headers().await?;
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

    /// Receives and decodes the next message. Fails like [`GrpcStream::next`]. Cancel-safe.
    pub async fn message<M: Message + Default>(&mut self) -> Result<M, Status> {
        let bytes = self.next().await?;
        M::decode(bytes).map_err(|error| Status::data_loss(error.to_string()))
    }
}

/// Encodes a message for [`GrpcStream::send_raw`]. Fails if it is too long for gRPC.
pub(crate) fn frame(message: &impl Message) -> anyhow::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(PREFIX_LEN + message.encoded_len());
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.encoded_len())?);
    message.encode(&mut bytes)?;
    Ok(bytes.freeze())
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
