//! The CPU that each optional feature adds to a request. Every feature has its own sidecar pair.
//!
//! The differences are smaller than the noise between rounds, so each result is the median of many
//! ratios between two short, adjacent measurements.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use maille_tests::issuer::TokenIssuer;
use maille_tests::load::LoadProtocol;
use maille_tests::mesh::object_in;
use serde_json::{Value, json};

use crate::maille::{self, Maille};
use crate::pair::ProxyPair;
use crate::{measure, wait_until_ready};

const ROUNDS: usize = 41;
const LOAD_DURATION: Duration = Duration::from_millis(200);
const CONCURRENCY: usize = 16;

/// Prints each feature's CPU time relative to a pair without it.
pub(crate) async fn run(directory: &Path, backend: SocketAddr) -> anyhow::Result<()> {
    println!("\nCPU relative to a pair without the feature, HTTP/1 | gRPC");
    let mut plain = maille::start(backend, "", None).await?;

    // An identical pair shows the precision of the method.
    let control = maille::start(backend, "", None).await?;
    compare("nothing", &control, &plain).await?;
    drop(control);

    if let Some(binary) = std::env::var_os("BASELINE_PROXY").map(PathBuf::from) {
        let baseline = maille::start(backend, "", Some(&binary)).await?;
        compare("this build", &plain, &baseline).await?;
    }

    // The limits are never reached.
    let per_identity = json!({"key": "Identity", "requests": 1_000_000});
    let limits =
        json!({"scope": "Mesh", "total": {"requests": 1_000_000}, "perKey": [per_identity]});
    let limited = maille::start(backend, &policy("RateLimitPolicy", limits), None).await?;
    compare("rate limit", &limited, &plain).await?;
    drop(limited);

    let issuer = TokenIssuer::start(directory).await?;
    let keys = issuer.call("/keys", "").await?;
    let issuers = json!({"issuers": [{"issuer": issuer.url, "audiences": ["web"], "jwks": keys}]});
    let mut authenticated = maille::start(backend, &policy("JWTPolicy", issuers), None).await?;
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
        wait_until_ready(pair).await?;
    }
    let http1 = median_ratio(pairs, LoadProtocol::Http1).await?;
    let grpc = median_ratio(pairs, LoadProtocol::Grpc).await?;
    println!("{name:<12} {http1:.3} | {grpc:.3}");
    Ok(())
}

/// Returns the first pair's CPU time per request relative to the second's.
async fn median_ratio(pairs: [&ProxyPair; 2], kind: LoadProtocol) -> anyhow::Result<f64> {
    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        let mut cpu = [0.0; 2];
        // The order alternates, which cancels a drift of the machine's speed.
        for index in [round % 2, 1 - round % 2] {
            let sample = measure(pairs[index], kind, CONCURRENCY, LOAD_DURATION).await?;
            cpu[index] = sample.cpu_millis;
        }
        ratios.push(cpu[0] / cpu[1]);
    }
    ratios.sort_by(f64::total_cmp);
    Ok(ratios[ROUNDS / 2])
}
