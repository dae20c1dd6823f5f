//! Requests, and the fates that they have in the released mesh.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::join_all;
use maille_tests::gateway::EdgeClient;
use maille_tests::wait;

/// The rounds that record the fates. A guide's injected fault hits every second request.
const RECORDED_ROUNDS: usize = 25;
/// The rounds after a step, in which its last effects show.
const FINAL_ROUNDS: usize = 5;
/// Keeps the requests below the guides' rate limits.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(120);

/// A response's status, or `None` if the connection fails.
type Fate = Option<u16>;

/// A request from one client to one server.
#[derive(Debug, Clone)]
pub(super) struct Probe {
    pub(super) name: String,
    pub(super) client: EdgeClient,
    pub(super) line: &'static str,
}

impl Probe {
    async fn send(&self) -> Fate {
        // The application counts the attempts of each key.
        static KEYS: AtomicU64 = AtomicU64::new(0);
        let key = KEYS.fetch_add(1, Ordering::Relaxed);
        // A guide limits the requests of each API key to ten a second.
        let api_key = key % 101;
        let line = self.line;
        let line = format!("{line} host=shop.example x-key={key} x-api-key={api_key}");
        let response = self.client.send_line(&line).await;
        response.ok().map(|response| response.status)
    }
}

/// The probes, with the fates that each has had.
pub(super) struct Traffic(Vec<(Probe, BTreeSet<Fate>)>);

impl Traffic {
    /// Waits until the mesh has settled, and records the fates.
    pub(super) async fn record(probes: impl Iterator<Item = Probe>) -> anyhow::Result<Traffic> {
        let mut traffic = Traffic(probes.map(|probe| (probe, BTreeSet::new())).collect());
        wait::until_slow("the fates are stable", TIMEOUT, async || {
            traffic.record_once().await
        })
        .await?;
        let count = |fates: &[Fate]| {
            let has_only = |seen: &BTreeSet<Fate>| seen.iter().all(|fate| fates.contains(fate));
            traffic.0.iter().filter(|(_, seen)| has_only(seen)).count()
        };
        let allowed = count(&[Some(200)]);
        let forbidden = count(&[Some(401), Some(403)]);
        let all = traffic.0.len();
        eprintln!("of {all} requests, {allowed} are allowed and {forbidden} forbidden");
        ensure!(allowed > all / 3 && forbidden > all / 20);
        Ok(traffic)
    }

    /// Fails if a request has several fates, other than by an injected fault.
    async fn record_once(&mut self) -> anyhow::Result<()> {
        for (_, seen) in &mut self.0 {
            seen.clear();
        }
        let mut interval = tokio::time::interval(ROUND_INTERVAL);
        for _ in 0..RECORDED_ROUNDS {
            interval.tick().await;
            let fates = self.round().await;
            for ((probe, seen), fate) in self.0.iter_mut().zip(fates) {
                seen.insert(fate);
                let is_random = probe.name.starts_with("fault-injection");
                ensure!(seen.len() == 1 || is_random, "{probe:?}: {seen:?}");
            }
        }
        Ok(())
    }

    async fn round(&self) -> Vec<Fate> {
        join_all(self.0.iter().map(|(probe, _)| probe.send())).await
    }

    /// Sends each request once, and fails if one has a new fate.
    async fn check_round(&self) -> anyhow::Result<()> {
        let mut changes = Vec::new();
        for ((probe, seen), fate) in self.0.iter().zip(self.round().await) {
            if !seen.contains(&fate) {
                let Probe { name, line, .. } = probe;
                changes.push(format!("{name}, {line}: {fate:?} instead of {seen:?}"));
            }
        }
        ensure!(changes.is_empty(), "{}", changes.join("\n"));
        Ok(())
    }

    /// Waits until restarted proxies have returned to their Services.
    pub(super) async fn await_recovery(&self) -> anyhow::Result<()> {
        let round = async || self.check_round().await;
        wait::until_slow("the requests have their fates again", TIMEOUT, round).await
    }

    /// Runs a step under traffic. Fails if any request has a new fate during or after it.
    pub(super) async fn hold_during(
        &self,
        name: &str,
        step: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let rounds = async |count| {
            let mut interval = tokio::time::interval(ROUND_INTERVAL);
            for _ in 0..count {
                interval.tick().await;
                let round = self.check_round().await;
                round.map_err(|error| error.context(format!("requests change with {name}")))?;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            result = step => result?,
            result = rounds(usize::MAX) => result?,
        }
        rounds(FINAL_ROUNDS).await
    }
}
