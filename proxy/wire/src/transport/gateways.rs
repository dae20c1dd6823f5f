//! Connects through one of a peered mesh's gateways, so that a dead gateway fails no endpoint.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use rand::seq::SliceRandom;

use super::DialError;
use proxy_core::config::HostPort;
use proxy_core::util::net::ConnectError;

/// How long an attempt runs alone, as in Happy Eyeballs (RFC 8305 §5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The least number of attempts. One address may be a load balancer with a draining gateway.
const MIN_ATTEMPTS: usize = 3;

/// Returns the first connection that `open` establishes, at the gateways in random order.
pub(super) async fn dial_any<T, F: Future<Output = Result<T, DialError>>>(
    gateways: &[HostPort],
    timeout: Duration,
    open: impl Fn(SocketAddr) -> F,
) -> Result<T, DialError> {
    let resolved = join_all(gateways.iter().map(|gateway| resolve(gateway, timeout))).await;
    let mut addresses = resolved.concat();
    addresses.shuffle(&mut rand::rng());
    let count = addresses.len().max(MIN_ATTEMPTS);
    let mut untried = addresses.into_iter().cycle().take(count);
    let mut attempts = FuturesUnordered::new();
    let mut error = DialError::from(ConnectError::NoAddress);
    loop {
        attempts.extend(untried.next().map(&open));
        match tokio::time::timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(failure))) => error = failure,
            Ok(None) => return Err(error),
            Err(_) => {}
        }
    }
}

async fn resolve(gateway: &HostPort, timeout: Duration) -> Vec<SocketAddr> {
    let lookup = tokio::net::lookup_host((gateway.host.as_str(), gateway.port));
    match tokio::time::timeout(timeout, lookup).await {
        Ok(Ok(addresses)) => addresses.collect(),
        Ok(Err(_)) | Err(_) => {
            tracing::debug!(%gateway, "cannot resolve the name of a peered mesh's gateway");
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Dials gateways of which port 1 works, port 2 refuses and port 3 never responds.
    async fn dial(ports: &[u16]) -> Result<u16, DialError> {
        let gateway = |port| format!("127.0.0.1:{port}").parse().unwrap();
        let gateways: Vec<HostPort> = ports.iter().map(gateway).collect();
        let open = async |address: SocketAddr| match address.port() {
            1 => Ok(1),
            2 => Err(DialError::NoCertificate),
            _ => std::future::pending().await,
        };
        dial_any(&gateways, Duration::from_secs(5), open).await
    }

    #[tokio::test]
    async fn gateways_that_refuse_or_hang_are_skipped() {
        let dials = (0..20).map(|_| dial(&[2, 3, 1, 2]));
        for result in join_all(dials).await {
            assert_eq!(result.unwrap(), 1);
        }
    }

    #[tokio::test]
    async fn the_last_error_is_returned_if_all_gateways_fail() {
        assert!(matches!(dial(&[2]).await, Err(DialError::NoCertificate)));
    }
}
