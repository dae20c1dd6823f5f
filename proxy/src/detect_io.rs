//! Protocol detection at the start of a connection.
//!
//! Usually the client's first bytes decide. A client that has sent nothing, or nothing conclusive,
//! may be waiting for the server. So after [`HEAD_START`] the sidecar connects to the server
//! tentatively and forwards those bytes. If the server then sends first, the connection is opaque.
//! If the client turns out to speak HTTP, the tentative connection is dropped.

use crate::detect::sni::{Asked, asked};
use crate::detect::{Detected, detect, may_forward, unfinished};
use crate::drain::Drain;
use crate::tcp::Stream;
use bytes::BytesMut;
use std::future::poll_fn;
use std::io;
use std::task::Poll::{Pending, Ready};
use std::time::Duration;

/// How long the sidecar waits for conclusive bytes before it connects to the server. A client on
/// the same host sends them sooner. Other protocols pay this delay once for each connection.
pub const HEAD_START: Duration = Duration::from_millis(10);
/// How long the rest of a first line or a ClientHello may take, if there is no server to ask.
const PARTIAL: Duration = Duration::from_secs(1);
/// How long a silent client is waited for once a drain has begun. Its request may be in transit.
const LAST_MOMENT: Duration = Duration::from_millis(100);

/// The result of protocol detection. The client's stream still holds all bytes that were read.
#[derive(Debug)]
pub struct Opening {
    /// The protocol.
    pub detected: Detected,
    /// The tentative connection to the server, if there is one and the protocol is not HTTP.
    pub upstream: Option<Stream>,
    /// Whether the server sent bytes before the client did.
    pub server_first: bool,
}

impl From<Detected> for Opening {
    fn from(detected: Detected) -> Self {
        Self {
            detected,
            upstream: None,
            server_first: false,
        }
    }
}

/// Waits until `client` sends bytes or closes. Returns false if it is still silent during a drain.
pub async fn speaks(client: &mut Stream, drain: &Drain) -> bool {
    let given_up = async {
        drain.begun().await;
        tokio::time::sleep(LAST_MOMENT).await;
    };
    tokio::select! {
        biased;
        _ = poll_fn(|context| client.poll_readable(context)) => true,
        () = given_up => false,
    }
}

/// Detects the protocol of `client`. With a `head_start`, `connect` opens a tentative connection to
/// the server after that time.
pub async fn open<E>(
    client: &mut Stream,
    head_start: Option<Duration>,
    connect: impl AsyncFnOnce() -> Result<Stream, E>,
) -> Result<Opening, E>
where
    E: From<io::Error>,
{
    let mut first = BytesMut::new();
    let opening = match head_start {
        None => match read_until(client, &mut first, detect).await? {
            Some(detected) => detected.into(),
            None => unfinished(&first).into(),
        },
        Some(head_start) => {
            let reading = read_until(client, &mut first, detect);
            match tokio::time::timeout(head_start, reading).await {
                Ok(detected) => detected?.unwrap_or(Detected::Opaque).into(),
                // Boxed, because few connections get here.
                Err(_) => Box::pin(race(client, &mut first, connect().await?)).await,
            }
        }
    };
    client.unread(first.freeze());
    Ok(opening)
}

/// Forwards inconclusive bytes until the client's bytes decide, or the server sends any.
async fn race(client: &mut Stream, first: &mut BytesMut, mut server: Stream) -> Opening {
    let mut server_first = false;
    let detected = poll_fn(|context| {
        while let Ready(read) = client.poll_read(context) {
            // The relay reports how the connection ended.
            let Ok(Some(bytes)) = read else {
                return Ready(Detected::Opaque);
            };
            first.extend_from_slice(&bytes);
            if let Some(detected) = detect(first) {
                return Ready(detected);
            }
        }
        if may_forward(first) && matches!(server.poll_send_ahead(context, first), Ready(Err(_))) {
            return Ready(Detected::Opaque);
        }
        if server.poll_readable(context).is_pending() {
            return Pending;
        }
        server_first = first.is_empty();
        Ready(Detected::Opaque)
    })
    .await;
    // Requests use pooled connections, and a server that serves one connection at a time would
    // wait for this one.
    let is_http = matches!(detected, Detected::Http1 | Detected::Http2);
    if is_http && server.has_sent_ahead() {
        // After a normal close, some servers would run the partial line as an HTTP/0.9 request.
        server.reset();
    }
    Opening {
        detected,
        upstream: (!is_http).then_some(server),
        server_first,
    }
}

/// Waits for the whole TLS ClientHello, unless the client sends something else or pauses.
pub async fn hello<E: From<io::Error>>(client: &mut Stream) -> Result<Opening, E> {
    let mut first = BytesMut::new();
    let is_complete = |bytes: &[u8]| (asked(bytes) != Asked::Unknown).then_some(Detected::Tls);
    read_until(client, &mut first, is_complete).await?;
    client.unread(first.freeze());
    Ok(Detected::Tls.into())
}

/// Reads into `first` until `decide` has a result. Returns `None` if the client pauses after its
/// first byte, and `Opaque` if it closes. Cancelling this future loses no bytes.
async fn read_until(
    client: &mut Stream,
    first: &mut BytesMut,
    decide: impl Fn(&[u8]) -> Option<Detected>,
) -> io::Result<Option<Detected>> {
    // A client may be silent for any time. TCP keepalive detects one that is gone.
    let Some(bytes) = client.read().await? else {
        return Ok(Some(Detected::Opaque));
    };
    *first = bytes.into();
    loop {
        if let Some(detected) = decide(first) {
            return Ok(Some(detected));
        }
        match tokio::time::timeout(PARTIAL, client.read()).await {
            Ok(Ok(Some(bytes))) => first.extend_from_slice(&bytes),
            // The relay delivers the bytes, and then reports how the connection ended.
            Ok(_) => return Ok(Some(Detected::Opaque)),
            Err(_) => return Ok(None),
        }
    }
}
