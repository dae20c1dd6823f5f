//! Connects through one of a peered mesh's gateways, so that a dead gateway fails no endpoint.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use rand::seq::SliceRandom;
use xds_api::runtime::dial;

use super::DialError;
use super::addresses::connect_any;
use proxy_core::config::HostPort;

/// The least number of attempts. One address may be a load balancer with a draining gateway.
const MIN_ATTEMPTS: usize = 3;

/// Returns the first connection that `open` establishes, at the gateways in random order.
/// `timeout` applies to resolving their names.
pub(super) async fn dial_any<T, F: Future<Output = Result<T, DialError>>>(
    gateways: &[HostPort],
    timeout: Duration,
    open: impl Fn(SocketAddr) -> F,
) -> Result<T, DialError> {
    let resolved = join_all(gateways.iter().map(|gateway| resolve(gateway, timeout))).await;
    let mut addresses = resolved.concat();
    addresses.shuffle(&mut rand::rng());
    let count = addresses.len().max(MIN_ATTEMPTS);
    let attempts = addresses.into_iter().cycle().take(count).collect();
    Ok(connect_any(attempts, open).await?.0)
}

/// While DNS fails, a name keeps its last addresses.
async fn resolve(gateway: &HostPort, timeout: Duration) -> Vec<SocketAddr> {
    let found = tokio::time::timeout(timeout, dial::resolve(&gateway.host, gateway.port)).await;
    found.ok().and_then(Result::ok).unwrap_or_else(|| {
        tracing::debug!(%gateway, "cannot resolve the name of a peered mesh's gateway");
        Vec::new()
    })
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
