//! One product under measurement, and the checks that it does the same work as the others.

use std::any::Any;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::gateway::{EdgeClient, HttpVersion};
use maille_tests::mesh::request_with_token;
use maille_tests::{proc_stats, wait};
use serde_json::json;

use super::generator::{Generator, Load};
use super::origin::{Origin, UNAVAILABLE_PATH};
use super::policy::{RETRIES, RoutePolicy};
use super::table::{LOAD_DURATION, Sample, WARM_UP, quantile};

/// Long enough for 100 Envoys to start on two busy cores.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// At 1,000 requests a second, ten requests exceed the p99. At a low rate, a turn also includes
/// the work of a proxy's timers.
const OPEN_LOOP_DURATION: Duration = Duration::from_secs(1);

/// A gateway, or a client's sidecar with those of all servers.
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    pub(crate) http1: EdgeClient,
    pub(crate) http2: EdgeClient,
    /// The processes whose CPU time counts.
    pub(crate) pids: Vec<u32>,
    pub(crate) supports_jwt: bool,
    /// Stops the processes when it is dropped.
    pub(crate) _processes: Box<dyn Any>,
}

impl Contender {
    /// Returns plaintext connections without a proxy, which show the generator's own limits.
    pub(super) fn direct(origin: &Origin) -> Contender {
        let client = EdgeClient::http(origin.address);
        Contender {
            name: "direct",
            http2: client.with_version(HttpVersion::Http2),
            http1: client,
            pids: Vec::new(),
            supports_jwt: false,
            _processes: Box::new(()),
        }
    }

    pub(crate) fn client(&self, version: HttpVersion) -> &EdgeClient {
        match version {
            HttpVersion::Http1 => &self.http1,
            HttpVersion::Http2 => &self.http2,
        }
    }

    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        self.pids.iter().map(|pid| proc_stats::cpu(*pid)).sum()
    }

    async fn warm_up(&self, load: &Load) -> anyhow::Result<Generator> {
        let mut generator = load.connect(self.client(load.version)).await?;
        generator.send(WARM_UP, None).await?;
        Ok(generator)
    }

    /// Measures the CPU time for each request.
    pub(super) async fn measure_cpu(&self, load: &Load) -> anyhow::Result<Sample> {
        let mut generator = self.warm_up(load).await?;
        let duration = match load.rate {
            Some(_) => OPEN_LOOP_DURATION,
            None => LOAD_DURATION,
        };
        let (before, started) = (self.cpu()?, Instant::now());
        let requests = generator.send(duration, load.rate).await?.len() as f64;
        Ok(Sample {
            rate: requests / started.elapsed().as_secs_f64(),
            micros: self.cpu()?.saturating_sub(before).as_secs_f64() * 1e6 / requests,
        })
    }

    /// Measures the p99 latency in an open loop.
    pub(super) async fn measure_p99(&self, load: &Load, rate: f64) -> anyhow::Result<Sample> {
        let mut generator = self.warm_up(load).await?;
        let started = Instant::now();
        let latencies = generator.send(OPEN_LOOP_DURATION, Some(rate)).await?;
        Ok(Sample {
            rate: latencies.len() as f64 / started.elapsed().as_secs_f64(),
            micros: quantile(latencies.iter().map(|it| it.as_secs_f64() * 1e6), 0.99),
        })
    }

    /// Waits until one turn of the load succeeds and reaches every endpoint.
    pub(super) async fn await_endpoints(
        &self,
        load: &Load,
        origins: &[Origin],
    ) -> anyhow::Result<()> {
        let count_unused = || origins.iter().filter(|it| it.take_requests() == 0).count();
        let condition = format!("{} uses every endpoint", self.name);
        wait::until(&condition, READY_TIMEOUT, async || {
            // Resets the counters.
            count_unused();
            self.measure_cpu(load).await?;
            let unused = count_unused();
            ensure!(unused == 0, "{unused} endpoints received no request");
            anyhow::Ok(())
        })
        .await
    }

    /// Fails unless the contender enforces the policy and retries.
    pub(super) async fn check_policy(
        &self,
        policy: &RoutePolicy,
        origin: &Origin,
    ) -> anyhow::Result<()> {
        let expect =
            async |what: &str, line: &str, token: &str, statuses: &[u16], attempts: u32| {
                origin.take_requests();
                let mut connection = self.http1.connect().await?;
                let response = connection.send(request_with_token(line, token)?).await?;
                let (name, status, seen) = (self.name, response.status, origin.take_requests());
                ensure!(
                    statuses.contains(&status) && seen == u64::from(attempts),
                    "{name}, {what}: status {status} after {seen} attempts, but expected one of \
                 {statuses:?} after {attempts}"
                );
                anyhow::Ok(())
            };
        let valid = policy.token("sub", json!("ann")).await?;
        let unavailable = format!("POST {UNAVAILABLE_PATH}");
        expect("a valid token", "GET /api/a", &valid, &[200], 1).await?;
        expect("retries", &unavailable, &valid, &[503], 1 + RETRIES).await?;
        expect("a wrong path", "GET /admin", &valid, &[403], 0).await?;
        expect("a wrong method", "DELETE /api/a", &valid, &[403], 0).await?;
        if !self.supports_jwt {
            return Ok(());
        }
        let other = policy.token("sub", json!("bob")).await?;
        let parts = other.rsplit_once('.').zip(valid.rsplit_once('.'));
        let ((payload, _), (_, signature)) = parts.context("a token has no signature")?;
        for (what, token) in [
            ("no token", String::new()),
            ("an expired token", policy.token("exp", json!(1_000)).await?),
            ("a wrong issuer", policy.token("iss", json!("x")).await?),
            ("a wrong audience", policy.token("aud", json!("x")).await?),
            ("a wrong role", policy.token("role", json!("x")).await?),
        ] {
            // The second request may be decided from a cache.
            for _ in 0..2 {
                expect(what, "GET /api/a", &token, &[401, 403], 0).await?;
            }
        }
        // HAProxy 2.6.12 closes the TLS connection instead of responding (haproxy/haproxy#2643).
        let statuses: &[u16] = if self.name.starts_with("haproxy") {
            &[401, 502, 503]
        } else {
            &[401]
        };
        let forged = format!("{payload}.{signature}");
        expect("a wrong signature", "GET /api/a", &forged, statuses, 0).await
    }
}
