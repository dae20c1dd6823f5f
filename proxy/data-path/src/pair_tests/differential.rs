//! Differential tests: generated traffic gives the same result on a direct connection and through
//! the sidecars. docs/reference/differences.md lists the exceptions.
#![allow(clippy::unwrap_used)]

mod closes;
mod exchanges;
mod reader;

use super::policy::redirected;
use crate::pair::{ProxyPair, endpoint};
use proxy_rules::snapshot::{MtlsMode, Protocol};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::net::SocketAddr;

/// Returns a generator, and prints the seed that repeats the run.
fn seeded() -> StdRng {
    let seed =
        std::env::var("MAILLE_SEED").map_or_else(|_| rand::random(), |it| it.parse().unwrap());
    println!("MAILLE_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// Returns how many cases to generate.
fn cases(short: usize) -> usize {
    short * std::env::var("MAILLE_TEST_FULL").map_or(1, |_| 20)
}

fn pick<'a, T: ?Sized>(rng: &mut StdRng, choices: &[&'a T]) -> &'a T {
    choices[rng.random_range(0..choices.len())]
}

fn bytes(rng: &mut StdRng, max: usize) -> Vec<u8> {
    // Small sizes are as likely as large ones.
    let max = (max >> rng.random_range(0..12)).max(1);
    let mut bytes = vec![0; rng.random_range(1..=max)];
    rng.fill(&mut bytes[..]);
    bytes
}

/// The named ways to reach an application, and the sidecars that they need.
struct Paths {
    addresses: Vec<(String, SocketAddr)>,
    _pairs: Vec<ProxyPair>,
}

impl Paths {
    /// Builds paths through both sidecars and through each alone, for a declared and an undeclared
    /// port.
    async fn new(application: SocketAddr, declared: Protocol) -> Self {
        let (mut addresses, mut pairs) = (Vec::new(), Vec::new());
        for protocol in [declared, Protocol::Detect] {
            let both = ProxyPair::new(application, protocol).await;
            both.policy(|port| port.mtls = MtlsMode::Permissive);
            let client = ProxyPair::new(application, protocol).await;
            client.endpoints(vec![endpoint(application, None)]);
            for (name, address) in [
                ("both sidecars", both.listen),
                ("the server's sidecar", redirected(&both, application).await),
                ("the client's sidecar", client.listen),
            ] {
                addresses.push((format!("{name}, {protocol:?}"), address));
            }
            pairs.extend([both, client]);
        }
        Self {
            addresses,
            _pairs: pairs,
        }
    }
}
