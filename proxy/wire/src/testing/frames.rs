//! Raw HTTP/2 frames (RFC 9113 §4.1), for behaviour that HTTP/2 libraries cannot produce.

use tokio::io::{AsyncRead, AsyncReadExt};

/// The client connection preface, with an empty SETTINGS frame.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Frame types.
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;

/// The HEADERS flags of a request without a body.
pub const END_STREAM_AND_HEADERS: u8 = 0x5;

/// Encodes a frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let stream = stream.to_be_bytes();
    [&length[1..], &[kind, flags], &stream, payload].concat()
}

/// Encodes a `maille/1` GET request.
pub fn get(stream: u32, path: &str, port: u16) -> Vec<u8> {
    let text = |text: &str| {
        let length = u8::try_from(text.len()).unwrap();
        [&[length][..], text.as_bytes()].concat()
    };
    // GET, http and the name `:path` are in HPACK's static table. 0 starts a literal name.
    let parts = [
        vec![0x82, 0x86, 0x04],
        text(path),
        vec![0],
        text("maille-port"),
        text(&port.to_string()),
    ];
    frame(HEADERS, END_STREAM_AND_HEADERS, stream, &parts.concat())
}

/// Reads a frame and returns its type and stream ID, or `None` if the connection is closed.
pub async fn next(io: &mut (impl AsyncRead + Unpin)) -> Option<(u8, u32)> {
    let mut head = [0; 9];
    io.read_exact(&mut head).await.ok()?;
    let [a, b, c, kind, _, stream @ ..] = head;
    let length = u32::from_be_bytes([0, a, b, c]) as usize;
    io.read_exact(&mut vec![0; length]).await.ok()?;
    Some((kind, u32::from_be_bytes(stream)))
}
