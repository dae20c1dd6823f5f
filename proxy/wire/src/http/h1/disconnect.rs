//! Detects that an HTTP/1 client has disconnected, so that its request can be cancelled.
//!
//! A client may half-close after the request and still wait for the response (RFC 9112 §9.6). That
//! looks like a full close until the proxy sends data, to which a closed socket responds with a
//! reset.

use super::connection::Connection;
use crate::tcp::ResetCheck;
use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Every response begins with this, so it can be sent before the response is known.
const RESPONSE_START: &[u8] = b"H";
/// A client that closes this soon after its request never meant to wait for the response.
const FIRE_AND_FORGET_WINDOW: Duration = Duration::from_millis(100);
/// The time that such a request gets to reach the server, as it would without the mesh.
const DELIVERY_GRACE: Duration = Duration::from_secs(1);
/// How long a response may be idle after the client half-closes in the middle of it. Such a client
/// has usually left an event stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

enum UploadEnd {
    Complete,
    /// The body's reader reports the error.
    Failed,
    /// The client has left while the body waits for its server.
    Reset,
}

/// Completes when the client is gone. Meanwhile it discards a request body that was abandoned,
/// because some clients read the response only after they have sent everything.
pub(super) async fn client_gone(connection: &Connection, is_responding: &AtomicBool) {
    let mut reset_check = ResetCheck::default();
    let upload = poll_fn(|context| {
        let mut state = connection.lock();
        match state.poll_body_end(context) {
            Poll::Ready(true) => Poll::Ready(UploadEnd::Complete),
            Poll::Ready(false) => Poll::Ready(UploadEnd::Failed),
            Poll::Pending => reset_check
                .poll(&state.stream, context)
                .map(|()| UploadEnd::Reset),
        }
    });
    match upload.await {
        UploadEnd::Complete => {}
        UploadEnd::Failed => return pending().await,
        UploadEnd::Reset => return,
    }
    let received = Instant::now();
    let is_half_closed = match poll_fn(|it| connection.lock().stream.poll_readable(it)).await {
        // The next request, or the first bytes after an upgrade.
        Ok(true) => return pending().await,
        Ok(false) => true,
        Err(_) => false,
    };
    // Boxed, because few requests get here.
    Box::pin(async {
        let was_responding = is_responding.load(Ordering::Relaxed);
        if !was_responding && received.elapsed() < FIRE_AND_FORGET_WINDOW {
            sleep(DELIVERY_GRACE).await;
        }
        if is_half_closed && probe(connection, is_responding).await {
            let broken = connection.lock().stream.broken();
            tokio::select! {
                () = broken => {}
                _ = poll_fn(|context| connection.lock().stream.poll_reset(context)) => {}
                () = write_idle(connection), if was_responding => {}
            }
        }
    })
    .await;
}

/// Provokes a reset from a closed socket. Returns false if the connection is broken already.
async fn probe(connection: &Connection, is_responding: &AtomicBool) -> bool {
    let sent = poll_fn(|context| {
        if is_responding.load(Ordering::Relaxed) {
            return Ok(()).into();
        }
        let stream = &mut connection.lock().stream;
        stream.poll_send_ahead(context, RESPONSE_START)
    });
    sent.await.is_ok()
}

/// Completes when there has been nothing to write for [`IDLE_TIMEOUT`].
async fn write_idle(connection: &Connection) {
    loop {
        let before = connection.lock().written;
        sleep(IDLE_TIMEOUT).await;
        let state = connection.lock();
        if state.written == before && !state.is_blocked {
            return;
        }
    }
}
