//! The lingering close of an HTTP/2 connection.
//!
//! `h2` finishes once the kernel has its last frame. A peer that is still reading goes on sending
//! WINDOW_UPDATE frames. A closed socket would answer them with a reset, and discard its queue.

use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

/// The longest pause of the peer, as nginx's `lingering_timeout`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest total time, as nginx's `lingering_time`.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for many control frames.
const READ_SIZE: usize = 1024;

/// Discards input until the peer closes its side too, or a timeout expires.
pub(super) async fn linger(mut io: impl AsyncRead + Unpin) {
    let mut buffer = [0; READ_SIZE];
    let discarding =
        async { while let Ok(Ok(1..)) = timeout(IDLE_TIMEOUT, io.read(&mut buffer)).await {} };
    timeout(TOTAL_TIMEOUT, discarding).await.ok();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::testing::frames::{self, GOAWAY, PING, PREFACE, frame};
    use crate::transport::{ClientKind, Connection, ServerKind, ServerStream, serve};
    use bytes::Bytes;
    use http::{Request, Response};
    use http_body_util::BodyExt;
    use proxy_core::config::HttpLimits;
    use proxy_core::testing::apps::TEST_TIMEOUT;
    use proxy_core::util::drain::Drain;
    use proxy_core::util::supervise;
    use std::future::pending;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
    use tokio::net::{TcpSocket, TcpStream};
    use tokio::sync::{Notify, watch};
    use tokio::time::{Duration, timeout};

    /// Fits into HTTP/2's initial window.
    const BODY: Bytes = Bytes::from_static(&[7; 60_000]);

    async fn serve_with<F: Future<Output = ()>>(
        io: impl AsyncRead + AsyncWrite + Unpin,
        handler: impl Fn(ServerStream) -> F,
    ) {
        let (drain, limits) = (Drain::default(), HttpLimits::default());
        let (client, work) = (ClientKind::Workload, drain.guard());
        let serving = serve(io, None, client, limits, work, pending(), handler);
        serving.await.unwrap();
    }

    /// Returns a socket that can queue all of [`BODY`], and its peer, which can receive little.
    async fn slow_path() -> (TcpStream, TcpStream) {
        let [sender, receiver] = [(); 2].map(|()| TcpSocket::new_v4().unwrap());
        sender.set_send_buffer_size(200_000).unwrap();
        receiver.set_recv_buffer_size(4_096).unwrap();
        sender.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = sender.listen(1).unwrap();
        let receiver = receiver.connect(listener.local_addr().unwrap()).await;
        (listener.accept().await.unwrap().0, receiver.unwrap())
    }

    /// Sends a frame that needs no response, and checks that the rest still arrives.
    async fn check_rest_arrives(mut socket: TcpStream) {
        socket.write_all(&frame(PING, 1, 0, &[0; 8])).await.unwrap();
        let length = socket.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(length > BODY.len(), "{length}");
    }

    /// Long enough for `h2` to finish. A slower machine only makes the tests pass more easily.
    const CLOSE_DELAY: Duration = Duration::from_millis(300);

    #[tokio::test]
    async fn a_slow_client_receives_the_last_response() {
        let (server, mut client) = slow_path().await;
        let mut serving = tokio::spawn(serve_with(server, async |mut stream| {
            let sending = stream
                .respond
                .stream
                .send_response(Response::new(()), false);
            sending.unwrap().send_data(BODY, true).unwrap();
        }));
        let goaway = frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]);
        let request = [PREFACE, &frames::get(1, "/", 80), &goaway].concat();
        client.write_all(&request).await.unwrap();
        let has_closed = timeout(CLOSE_DELAY, &mut serving).await.is_ok();
        check_rest_arrives(client).await;
        assert!(!has_closed);
        timeout(TEST_TIMEOUT, serving).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_slow_server_receives_the_last_upload() {
        let (client, mut server) = slow_path().await;
        let (tasks, limits) = (supervise::tasks().0, HttpLimits::default());
        let connection = Connection::open(client, ServerKind::Other, &limits, &tasks).await;
        let lease = connection.unwrap().lease().unwrap();
        let request = Request::post("http://a/").body(()).unwrap();
        let (response, mut upload) = lease.send().send_request(request, false).unwrap();
        server.read_exact(&mut [0; 24]).await.unwrap();
        while frames::next(&mut server).await.unwrap().0 != frames::HEADERS {}
        // The response ends first, with the status 200 from HPACK's static table.
        let settings = frame(frames::SETTINGS, 0, 0, &[]);
        let head = frame(frames::HEADERS, frames::END_STREAM_AND_HEADERS, 1, &[0x88]);
        server.write_all(&[settings, head].concat()).await.unwrap();
        let response = response.await.unwrap();
        upload.send_data(BODY, true).unwrap();
        drop((response, upload, lease));
        tokio::time::sleep(CLOSE_DELAY).await;
        check_rest_arrives(server).await;
    }

    #[tokio::test]
    async fn an_upload_is_consumed_after_its_connection_has_closed() {
        let (client, server) = duplex(2 * BODY.len());
        let (closed, received) = (Notify::new(), watch::Sender::new(0));
        let serving = serve_with(server, async |mut stream| {
            let response = Response::new(());
            let _sending = stream.respond.stream.send_response(response, true).unwrap();
            closed.notified().await;
            let body = stream.request.into_body().collect().await.unwrap();
            received.send_replace(body.to_bytes().len());
        });
        let uploading = async {
            let (mut send, connection) = h2::client::handshake(client).await.unwrap();
            let connection = tokio::spawn(connection);
            let request = Request::post("http://a/").body(()).unwrap();
            let (response, mut upload) = send.send_request(request, false).unwrap();
            let response = response.await.unwrap();
            upload.send_data(BODY, true).unwrap();
            drop((response, upload, send));
            connection.await.unwrap().unwrap();
            tokio::time::sleep(CLOSE_DELAY).await;
            closed.notify_one();
        };
        tokio::join!(serving, uploading);
        assert_eq!(*received.borrow(), BODY.len());
    }
}
