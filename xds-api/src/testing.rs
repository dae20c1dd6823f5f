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

#[deprecated = "use `ScriptedResponse`"]
pub type Heard = ScriptedResponse;
#[deprecated = "use `ScriptedClient`"]
pub type Talk = ScriptedClient;

/// The channel capacity of a stream: more than a test sends at once.
const QUEUE_CAPACITY: usize = 64;

/// How long a client waits for a response.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);
