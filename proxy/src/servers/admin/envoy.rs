//! Scrapes the statistics of the agent's Envoy, on every scrape of the agent.

use ::http::{Request, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use proxy_core::telemetry::metrics::{Metrics, envoy_stats_path, parse_envoy_stats};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// Envoy responds in milliseconds, and a scraper allows ten seconds for the whole scrape.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);
/// Twice the response of an Envoy that calls a thousand services.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The outcome of a scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelValue)]
enum ScrapeOutcome {
    /// Envoy returned its statistics.
    Told,
    /// Envoy is unreachable or returned something else.
    Unavailable,
    /// The scrape timed out.
    Late,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ScrapeLabels {
    outcome: ScrapeOutcome,
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// A client for the statistics on Envoy's admin port.
#[derive(Debug)]
pub(crate) struct EnvoyScraper {
    address: SocketAddr,
    outcomes: Family<ScrapeLabels, Counter>,
    /// The agent's metrics, whose settings apply to Envoy's too.
    own: Metrics,
}

impl EnvoyScraper {
    /// Creates a scraper for the admin port at `address`.
    pub(crate) fn new(address: SocketAddr, metrics: &Metrics) -> Self {
        let outcomes: Family<ScrapeLabels, Counter> = Family::default();
        let help = "Scrapes of Envoy's statistics, by outcome";
        metrics.register(|registry| registry.register("envoy_scrapes", help, outcomes.clone()));
        Self {
            address,
            outcomes,
            own: metrics.clone(),
        }
    }

    /// Returns Envoy's statistics as metrics, or `None` if the scrape fails.
    pub(super) async fn scrape(&self) -> Option<Metrics> {
        let (outcome, scraped) = match tokio::time::timeout(SCRAPE_TIMEOUT, self.fetch()).await {
            Ok(Ok(text)) => (
                ScrapeOutcome::Told,
                Some(parse_envoy_stats(&text, &self.own)),
            ),
            Ok(Err(error)) => {
                tracing::debug!(address = %self.address, error, "cannot scrape Envoy's statistics");
                (ScrapeOutcome::Unavailable, None)
            }
            Err(_) => (ScrapeOutcome::Late, None),
        };
        self.outcomes.get_or_create(&ScrapeLabels { outcome }).inc();
        scraped
    }

    async fn fetch(&self) -> Result<String, AnyError> {
        let stream = TcpStream::connect(self.address).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::get(envoy_stats_path())
            .header(header::HOST, self.address.to_string())
            .body(Empty::<Bytes>::new())?;
        let fetching = async {
            let response = sender.send_request(request).await?;
            let status = response.status();
            if !status.is_success() {
                return Err(format!("Envoy returned HTTP status {status}").into());
            }
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
            let text = body.collect().await?;
            Ok(String::from_utf8(text.to_bytes().into())?)
        };
        let mut fetching = std::pin::pin!(fetching);
        tokio::select! {
            result = &mut fetching => result,
            // The connection may close before the last of the response is consumed.
            _closed = connection => fetching.await,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::net::TcpListener;

    /// Checks that scraping `address` fails and is counted under `outcome`.
    async fn check(address: SocketAddr, outcome: &str) {
        let metrics = Metrics::new();
        let scraped = EnvoyScraper::new(address, &metrics).scrape().await;
        assert!(scraped.is_none(), "{outcome}");
        let series = format!("maille_envoy_scrapes_total{{outcome=\"{outcome}\"}} 1\n");
        let text = metrics.encode().unwrap();
        assert!(text.contains(&series), "{text}");
    }

    #[tokio::test]
    async fn unreachable_or_slow_envoy_is_counted_by_outcome() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        check(address, "Late").await;
        drop(listener);
        check(address, "Unavailable").await;
    }
}
