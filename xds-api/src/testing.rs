//! A fake ADS server and client over plaintext gRPC on loopback, for the tests of other crates.
//!
//! Both use the real state machines; only the server's mesh and the client's consumer are fake.
//! [`ScriptedClient`] has no state machine and sends what the test specifies, in either protocol
//! variant.

use std::time::Duration;

mod client;
mod raw;
mod server;
mod scripted_client;

pub use client::FakeClient;
pub use raw::RawStream;
pub use scripted_client::{ScriptedClient, ScriptedResponse};
pub use server::FakeServer;

/// The channel capacity of a stream: more than a test sends at once.
const QUEUE_CAPACITY: usize = 64;

/// How long a client waits for a response.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Encodes a text as editors and PowerShell save it: in UTF-8 without and with a byte order mark,
/// and in UTF-16LE and UTF-16BE with one.
pub fn saved_forms(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{text}");
    [
        text.as_bytes().to_vec(),
        marked.as_bytes().to_vec(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ]
}
