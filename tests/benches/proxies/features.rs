//! The CPU that each optional feature adds to a request. Every feature has its own sidecar pair.
//!
//! The differences are smaller than the noise between rounds, so each result is the median of many
//! ratios between two short, adjacent measurements.

use std::path::Path;
use std::time::Duration;

use maille_tests::issuer::TokenIssuer;
use maille_tests::mesh::object_in;
use serde_json::{Value, json};

use crate::cases::{self, Case};
use crate::comparison::table::median;
use crate::maille::{self, Maille};
use crate::pair::{Addresses, ProxyPair};

const ROUNDS: usize = 41;
const LOAD_DURATION: Duration = Duration::from_millis(200);

/// Prints the CPU time with each feature, relative to that without it.
pub(crate) async fn run(directory: &Path, backend: Addresses) -> anyhow::Result<()> {
    println!("\nCPU relative to a pair without the feature, HTTP/1 | gRPC");
    let mut plain = maille::start(backend, "").await?;

    // An identical pair shows the precision of the method.
    let control = maille::start(backend, "").await?;
    compare("nothing", &control, &plain).await?;
    drop(control);

    // The limits are never reached.
    let per_identity = json!({"key": "Identity", "requests": 1_000_000});
    let limits =
        json!({"scope": "Mesh", "total": {"requests": 1_000_000}, "perKey": [per_identity]});
    let limited = maille::start(backend, &policy("RateLimitPolicy", limits)).await?;
    compare("rate limit", &limited, &plain).await?;
    drop(limited);

    let issuer = TokenIssuer::start(directory).await?;
    let keys = issuer.call("/keys", "").await?;
    let issuers = json!({"issuers": [{"issuer": issuer.url, "audiences": ["web"], "jwks": keys}]});
    let mut authenticated = maille::start(backend, &policy("JWTPolicy", issuers)).await?;
    // Both pairs carry the token, so that only its verification is measured.
    let token = issuer.sign("RS256", &json!({})).await?;
    authenticated.pair.token = Some(token.clone());
    plain.pair.token = Some(token);
    compare("cached JWT", &authenticated, &plain).await
}

/// Returns a policy for the server's Service.
fn policy(kind: &str, mut spec: Value) -> String {
    spec["targetRef"] = json!({"name": "server"});
    object_in("bench", kind, "server", &spec)
}

async fn compare(name: &str, with: &Maille, without: &Maille) -> anyhow::Result<()> {
    let pairs = [&with.pair, &without.pair];
    for pair in pairs {
        // A JWTPolicy denies opaque connections, which carry no token.
        pair.wait_until_ready(&[cases::HTTP1, cases::GRPC]).await?;
    }
    let http1 = median_ratio(pairs, cases::HTTP1).await?;
    let grpc = median_ratio(pairs, cases::GRPC).await?;
    println!("{name:<12} {http1:.3} | {grpc:.3}");
    Ok(())
}

/// Returns the first pair's CPU time per request relative to the second's.
async fn median_ratio(pairs: [&ProxyPair; 2], case: Case) -> anyhow::Result<f64> {
    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        let mut cpu = [0.0; 2];
        // The order alternates, which cancels a drift of the machine's speed.
        for index in [round % 2, 1 - round % 2] {
            let sample = pairs[index].measure(case, LOAD_DURATION).await?;
            cpu[index] = sample.cpu_micros;
        }
        ratios.push(cpu[0] / cpu[1]);
    }
    Ok(median(ratios))
}
