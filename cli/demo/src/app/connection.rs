//! A client connection in any of the demo's protocols, and calls on it.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::SinkExt;
use http::{HeaderName, HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_stream::StreamExt;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::{self, Message, client::IntoClientRequest};
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::args::{Family, Protocol};

use super::reply::{self, EchoReply, HelloRequest};
use super::tally::CallResult;
use super::{app_tls, banner, greeter};

/// The target, protocol and content of a call.
#[derive(Clone, Debug)]
pub(super) struct CallSpec {
    pub(super) protocol: Protocol,
    pub(super) target: String,
    pub(super) family: Option<Family>,
    /// The TLS config that verifies the application's own certificate.
    pub(super) trust: Option<Arc<rustls::ClientConfig>>,
    pub(super) path: String,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) body: String,
}

#[derive(Debug)]
pub(super) enum DemoConnection {
    Http1(hyper::client::conn::http1::SendRequest<Full<Bytes>>),
    Http2(hyper::client::conn::http2::SendRequest<Full<Bytes>>),
    Grpc(Channel),
    Websocket(Box<WebSocketStream<TcpStream>>),
    Banner(BufReader<TcpStream>),
}

/// A call that produced no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The connection closed before the request was sent, so a retry on a new one is safe.
    #[error("the connection closed before the request was sent")]
    Unsent,
    #[error("{0}")]
    Failed(String),
}

impl CallSpec {
    /// Substitutes the call's number for `{}` in the target, if present.
    pub(super) fn numbered(&self, number: u64) -> Cow<'_, Self> {
        if !self.target.contains("{}") {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self {
            target: self.target.replace("{}", &number.to_string()),
            ..self.clone()
        })
    }

    /// Connects and performs the protocol's handshake.
    pub(super) async fn connect(&self) -> Result<DemoConnection, CallError> {
        let address = self.resolve().await?;
        if matches!(self.protocol, Protocol::Grpc | Protocol::GrpcStream) {
            // Dial the resolved address, so that the channel uses the requested IP family.
            let endpoint = Channel::from_shared(format!("http://{address}")).map_err(failed)?;
            let origin = Uri::try_from(format!("http://{}", self.target)).map_err(failed)?;
            let channel = endpoint
                .origin(origin)
                .connect()
                .await
                .map_err(|error| failed(format!("{error:?}")))?;
            return Ok(DemoConnection::Grpc(channel));
        }
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        match self.protocol {
            Protocol::Http1 => http1(stream).await,
            Protocol::Tls => {
                let trust = self
                    .trust
                    .clone()
                    .ok_or_else(|| failed("no trusted certificate is configured for TLS"))?;
                http1(app_tls::connect(trust, stream).await.map_err(failed)?).await
            }
            Protocol::Http2 => {
                let (sender, connection) = hyper::client::conn::http2::handshake(
                    TokioExecutor::new(),
                    TokioIo::new(stream),
                )
                .await
                .map_err(failed)?;
                tokio::spawn(connection);
                Ok(DemoConnection::Http2(sender))
            }
            Protocol::Websocket => self.upgrade(stream).await,
            _ => Ok(DemoConnection::Banner(BufReader::new(stream))),
        }
    }

    async fn resolve(&self) -> Result<SocketAddr, CallError> {
        let addresses = tokio::net::lookup_host(&self.target)
            .await
            .map_err(|error| failed(format!("cannot resolve {}: {error}", self.target)))?;
        let in_family = |address: &SocketAddr| match self.family {
            Some(Family::V4) => address.is_ipv4(),
            Some(Family::V6) => address.is_ipv6(),
            None => true,
        };
        let found = addresses.into_iter().find(in_family);
        found.ok_or_else(|| {
            failed(format!(
                "{} has no address in family {:?}",
                self.target, self.family
            ))
        })
    }

    async fn upgrade(&self, stream: TcpStream) -> Result<DemoConnection, CallError> {
        let url = format!("ws://{}{}", self.target, self.path);
        let mut request = url.into_client_request().map_err(failed)?;
        request.headers_mut().extend(self.headers.iter().cloned());
        match tokio_tungstenite::client_async(request, stream).await {
            Ok((socket, _)) => Ok(DemoConnection::Websocket(Box::new(socket))),
            Err(tungstenite::Error::Http(response)) => Err(failed(format!(
                "WebSocket upgrade failed: {}",
                response.status()
            ))),
            Err(error) => Err(failed(error)),
        }
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, CallError> {
        let (path, body) = (&self.path, Bytes::from(self.body.clone()));
        let absolute = self.protocol == Protocol::Http2;
        let uri = if absolute {
            format!("http://{}{path}", self.target)
        } else {
            path.to_string()
        };
        let mut request = Request::post(uri).body(Full::new(body)).map_err(failed)?;
        if !absolute {
            request.headers_mut().insert(
                header::HOST,
                HeaderValue::from_str(&self.target).map_err(failed)?,
            );
        }
        for (name, value) in &self.headers {
            request.headers_mut().append(name, value.clone());
        }
        Ok(request)
    }

    /// Makes one call.
    pub(super) async fn call(
        &self,
        connection: &mut DemoConnection,
    ) -> Result<CallResult, CallError> {
        match connection {
            DemoConnection::Http1(sender) => {
                sender.ready().await.map_err(|_| CallError::Unsent)?;
                let response = sender.send_request(self.request()?).await;
                self.read_response(response.map_err(unsent)?).await
            }
            DemoConnection::Http2(sender) => {
                sender.ready().await.map_err(|_| CallError::Unsent)?;
                let response = sender.send_request(self.request()?).await;
                self.read_response(response.map_err(unsent)?).await
            }
            DemoConnection::Grpc(channel) => self.grpc(channel.clone()).await,
            DemoConnection::Websocket(socket) => {
                socket
                    .send(self.body.as_str().into())
                    .await
                    .map_err(failed)?;
                let text = websocket_text(socket.next().await).map_err(failed)?;
                Ok(self.verify_echo(serde_json::from_str(&text).map_err(failed)?))
            }
            DemoConnection::Banner(stream) => self.banner(stream).await,
        }
    }

    async fn read_response(
        &self,
        response: http::Response<hyper::body::Incoming>,
    ) -> Result<CallResult, CallError> {
        let status = response.status();
        let body = response
            .into_body()
            .collect()
            .await
            .map_err(failed)?
            .to_bytes();
        Ok(match status {
            StatusCode::OK => self.verify_echo(serde_json::from_slice(&body).map_err(failed)?),
            StatusCode::FORBIDDEN => CallResult::Denied("403".to_string()),
            status => CallResult::Failed(format!(
                "{status}: {}",
                String::from_utf8_lossy(&body)
                    .chars()
                    .take(120)
                    .collect::<String>()
            )),
        })
    }

    async fn grpc(&self, channel: Channel) -> Result<CallResult, CallError> {
        let mut grpc = tonic::client::Grpc::new(channel);
        grpc.ready().await.map_err(failed)?;
        let mut request = tonic::Request::new(HelloRequest {
            body: self.body.clone(),
        });
        for (name, value) in &self.headers {
            if let (Ok(name), Ok(value)) = (
                tonic::metadata::AsciiMetadataKey::from_bytes(name.as_ref()),
                value.as_bytes().try_into(),
            ) {
                request.metadata_mut().append(name, value);
            }
        }
        let codec = ProstCodec::<HelloRequest, EchoReply>::default();
        let result = if self.protocol == Protocol::Grpc {
            grpc.unary(
                request,
                http::uri::PathAndQuery::from_static(greeter::HELLO_PATH),
                codec,
            )
            .await
            .map(|result| result.into_inner())
        } else {
            let path = http::uri::PathAndQuery::from_static(greeter::STREAM_PATH);
            match grpc.server_streaming(request, path, codec).await {
                Ok(result) => drain_stream(result.into_inner()).await,
                Err(status) => Err(status),
            }
        };
        Ok(match result {
            Ok(reply) => self.verify_echo(reply),
            Err(status) if status.code() == tonic::Code::PermissionDenied => {
                CallResult::Denied(status.message().to_string())
            }
            Err(status) => CallResult::Failed(format!("{:?}: {}", status.code(), status.message())),
        })
    }

    /// Reads the server's greeting, then sends one line and reads its echo.
    async fn banner(&self, stream: &mut BufReader<TcpStream>) -> Result<CallResult, CallError> {
        let mut line = String::new();
        stream.read_line(&mut line).await.map_err(failed)?;
        let server = line
            .strip_prefix(banner::GREETING)
            .map(|name| name.trim_end().to_string());
        let server = server.ok_or_else(|| {
            failed(if line.is_empty() {
                "closed before the greeting".into()
            } else {
                format!("unexpected greeting {line:?}")
            })
        })?;
        stream
            .write_all(format!("{}\n", self.body).as_bytes())
            .await
            .map_err(failed)?;
        line.clear();
        if stream.read_line(&mut line).await.map_err(failed)? == 0 {
            return Err(failed(banner::CLOSED_AFTER_GREETING));
        }
        Ok(self.verify_echo(EchoReply {
            server,
            xfcc: String::new(),
            echo: line.trim_end().to_string(),
        }))
    }

    /// Accepts a reply only if it echoes the request body intact.
    fn verify_echo(&self, reply: EchoReply) -> CallResult {
        if reply.echo != self.body {
            return CallResult::Failed(format!(
                "the echoed body differs: sent {} bytes, received {}",
                self.body.len(),
                reply.echo.len()
            ));
        }
        CallResult::Ok {
            server: reply.server,
            identity: reply::client_identity(&reply.xfcc),
        }
    }
}

async fn http1<S>(stream: S) -> Result<DemoConnection, CallError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    // Connection errors reach the caller through the request that they break.
    tokio::spawn(connection);
    Ok(DemoConnection::Http1(sender))
}

/// Reads a stream to its end: every message, then the trailers.
async fn drain_stream(mut stream: tonic::Streaming<EchoReply>) -> Result<EchoReply, tonic::Status> {
    let mut last = None;
    let mut count = 0;
    while let Some(reply) = stream.next().await {
        last = Some(reply?);
        count += 1;
    }
    let trailers = stream.trailers().await?;
    match last {
        Some(reply) if count == greeter::STREAM_LENGTH && trailers.is_some() => Ok(reply),
        _ => Err(tonic::Status::data_loss(format!(
            "incomplete stream (messages: {count}, trailers: {})",
            trailers.is_some()
        ))),
    }
}

fn failed(error: impl ToString) -> CallError {
    CallError::Failed(error.to_string())
}

fn unsent(error: hyper::Error) -> CallError {
    if error.is_canceled() {
        CallError::Unsent
    } else {
        CallError::Failed(format!("{error:?}"))
    }
}

/// Returns the text of a WebSocket reply. Any other frame is an error.
fn websocket_text(next: Option<tungstenite::Result<Message>>) -> Result<String, String> {
    match next {
        Some(Ok(Message::Text(text))) => Ok(text.to_string()),
        None
        | Some(Ok(Message::Close(_)))
        | Some(Err(tungstenite::Error::Protocol(ProtocolError::ResetWithoutClosingHandshake))) => {
            Err("the server closed the connection".into())
        }
        Some(Ok(_)) => Err("the server sent a frame that is not text".into()),
        Some(Err(error)) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_is_a_websocket_reply() {
        let check = |message| websocket_text(Some(Ok(message)));
        assert_eq!(check(Message::text("{}")), Ok("{}".into()));
        assert!(check(Message::binary("{}")).is_err());
        let closed = Err("the server closed the connection".into());
        assert_eq!(check(Message::Close(None)), closed);
        assert_eq!(websocket_text(None), closed);
    }
}
