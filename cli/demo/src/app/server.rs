//! The demo API: HTTP/1, HTTP/2 and WebSocket on one port. Replies name the server and the client.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cli_core::failure::Outcome;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::args::Api;

use super::reply::EchoReply;
use super::{app_tls, serve};

/// Maximum size of a request body or a WebSocket message.
const BODY_LIMIT: usize = 1 << 20;
/// The request header that names a replica, which then responds with 500 at once.
pub(crate) const FAILING_REPLICA_HEADER: &str = "x-failing-replica";
/// The time that the other replicas take for such a request. Real work is slower than an error.
const WORK_TIME: Duration = Duration::from_millis(10);

pub(super) async fn run(args: &Api) -> Outcome {
    let name = args.server.name.as_str();
    let certificate = args.certificate.as_deref();
    let acceptor = certificate.map(app_tls::acceptor).transpose()?;
    let mut server = args.server.clone();
    server.listen.extend(args.secure);
    serve(&server, async |stream: TcpStream| {
        let port = stream.local_addr().map(|address| address.port()).ok();
        let is_secure = args
            .secure
            .is_some_and(|address| Some(address.port()) == port);
        // Client disconnects and failed TLS handshakes are not errors of the server.
        match &acceptor {
            Some(acceptor) if is_secure => {
                if let Ok(stream) = acceptor.accept(stream).await {
                    serve_connection(name, stream).await;
                }
            }
            _ => serve_connection(name, stream).await,
        }
    })
    .await
}

async fn serve_connection<S>(name: &str, stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(|request| handle(name.to_owned(), request));
    let connection = auto::Builder::new(TokioExecutor::new());
    let _ignored = connection
        .serve_connection_with_upgrades(TokioIo::new(stream), service)
        .await;
}

async fn handle(
    name: String,
    mut request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    if !request.headers().contains_key(header::SEC_WEBSOCKET_KEY) {
        return Ok(respond(&name, request).await);
    }
    Ok(match create_response_with_body(&request, Full::default) {
        Ok(response) => {
            let reply = EchoReply::new(&name, request.headers(), String::new());
            // The connection's future ends with the upgrade, so the echo loop needs its own task.
            tokio::spawn(echo_messages(hyper::upgrade::on(&mut request), reply));
            response
        }
        Err(error) => text(StatusCode::BAD_REQUEST, error.to_string()),
    })
}

/// Responds to a request that is not a WebSocket handshake.
async fn respond(name: &str, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let failing = request.headers().get(FAILING_REPLICA_HEADER).cloned();
    let reply = match read_request(name, request).await {
        Ok(reply) => reply,
        Err(error) => return text(StatusCode::BAD_REQUEST, error),
    };
    if let Some(failing) = failing {
        if failing == name {
            return text(StatusCode::INTERNAL_SERVER_ERROR, format!("{name} fails"));
        }
        tokio::time::sleep(WORK_TIME).await;
    }
    json(&reply)
}

/// Reads a request's body, and builds the reply of the server `name`.
pub(super) async fn read_request(
    name: &str,
    request: Request<Incoming>,
) -> Result<EchoReply, String> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_LIMIT).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    let echo = String::from_utf8_lossy(&body).into_owned();
    Ok(EchoReply::new(name, &head.headers, echo))
}

/// Responds to each WebSocket text message with `reply`, whose echo is the message.
async fn echo_messages(upgrade: OnUpgrade, mut reply: EchoReply) -> anyhow::Result<()> {
    let stream = TokioIo::new(upgrade.await?);
    let config = WebSocketConfig::default().max_message_size(Some(BODY_LIMIT));
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;
    while let Some(message) = socket.next().await {
        let message = message?;
        anyhow::ensure!(!message.is_binary(), "only text messages are supported");
        if let Message::Text(text) = message {
            reply.echo = text.to_string();
            socket.send(serde_json::to_string(&reply)?.into()).await?;
        }
    }
    Ok(())
}

/// Builds a JSON response.
pub(super) fn json(reply: &impl serde::Serialize) -> Response<Full<Bytes>> {
    match serde_json::to_vec(reply) {
        Ok(body) => {
            let mut response = Response::new(Full::from(body));
            response.headers_mut().insert(
                header::CONTENT_TYPE,
                HeaderValue::from_static("application/json"),
            );
            response
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// Builds a plain text response.
pub(super) fn text(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::net::TcpListener;

    use super::*;
    use crate::app::connection::CallSpec;
    use crate::app::tally::CallResult;
    use crate::args::Protocol;

    #[tokio::test]
    async fn websocket_messages_are_echoed_with_the_client_identity() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut call = CallSpec {
            protocol: Protocol::Websocket,
            target: listener.local_addr().unwrap().to_string(),
            family: None,
            trust: None,
            path: "/".into(),
            headers: vec![(
                "x-forwarded-client-cert".parse().unwrap(),
                "URI=spiffe://x/web".parse().unwrap(),
            )],
            body: String::new(),
        };
        tokio::spawn(
            async move { serve_connection("api", listener.accept().await.unwrap().0).await },
        );
        let mut connection = call.connect().await.unwrap();
        let expected = CallResult::Ok {
            server: "api".into(),
            identity: "spiffe://x/web".into(),
        };
        for length in [0, 1, 125, 126, 300, 65_535] {
            call.body = "x".repeat(length);
            assert_eq!(call.call(&mut connection).await.unwrap(), expected);
        }
    }
}
