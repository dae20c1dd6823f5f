//! Flow control, pauses and resets, through two sidecars and through a gateway and a sidecar.
//!
//! A test holds both ends of each stream, so it decides when either side sends or receives.

mod application;
mod testbed;

mod distance;
mod memory;
mod mix;
mod pauses;
mod resets;
mod stalls;

mod departures;
mod foreign;
mod released;

use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// Covers any awaited event on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
