//! The leader's count of the tokens in mesh-wide buckets that refill slowly.
//!
//! A replica reports the tokens that it has taken, and receives a small credit. A bucket can then
//! be used up wherever the requests arrive.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use xds_api::maille::v1::{QuotaGrant, QuotaUsage, ShareRequest};
use xds_api::rate_limit::{TOTAL_KEY, spare_credit};

use super::{DEMAND_LIFETIME, MAX_DEMANDS};

/// The policy, the limit and the key. With the bits of the size and the fill rate, so that a
/// changed limit starts full, as it does in the proxies.
type QuotaId = (String, u32, u64, [u64; 2]);

/// The buckets that are not full.
#[derive(Debug, Default)]
pub(super) struct QuotaTable(HashMap<QuotaId, Quota>);

#[derive(Debug)]
struct Quota {
    burst: f64,
    per_second: f64,
    /// The tokens as of `updated`, including all credits. Negative after an overdraft.
    tokens: f64,
    updated: Instant,
    /// The credit of each workload, and when it was granted.
    credits: HashMap<String, (f64, Instant)>,
}

impl QuotaTable {
    /// Records the usage of the workload `holder`, and returns its grants by demand index.
    pub(super) fn grant(
        &mut self,
        holder: &str,
        request: &ShareRequest,
        now: Instant,
    ) -> BTreeMap<u32, QuotaGrant> {
        let mut grants = BTreeMap::new();
        for (demand, index) in request.demands.iter().zip(0..) {
            let Some(usage) = &demand.usage else {
                continue;
            };
            let rate = [usage.burst, usage.per_second].map(f64::to_bits);
            let id = (request.policy.clone(), demand.limit, demand.key, rate);
            if self.0.len() < MAX_DEMANDS || demand.key == TOTAL_KEY || self.0.contains_key(&id) {
                let quota = self.0.entry(id).or_insert_with(|| Quota::new(usage, now));
                grants.insert(index, quota.grant(holder, usage, now));
            }
        }
        grants
    }

    /// Removes expired credits, and the buckets that have filled up.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.0.retain(|_, quota| {
            quota.refill(now);
            let credits = &mut quota.credits;
            credits.retain(|_, (_, at)| now < *at + DEMAND_LIFETIME);
            quota.tokens < quota.burst || !credits.is_empty()
        });
    }
}

impl Quota {
    /// Starts from the proxy's estimate, which outlives a change of the leader.
    fn new(usage: &QuotaUsage, now: Instant) -> Self {
        Self {
            burst: usage.burst,
            per_second: usage.per_second,
            tokens: usage.remaining.min(usage.burst),
            updated: now,
            credits: HashMap::new(),
        }
    }

    fn refill(&mut self, now: Instant) {
        let seconds = now.saturating_duration_since(self.updated).as_secs_f64();
        self.tokens = (self.tokens + seconds * self.per_second).min(self.burst);
        self.updated = now;
    }

    fn grant(&mut self, holder: &str, usage: &QuotaUsage, now: Instant) -> QuotaGrant {
        self.refill(now);
        // No report may block a bucket for longer than two fills.
        self.tokens = (self.tokens - usage.used).max(-self.burst);
        self.credits.remove(holder);
        let remaining = self.tokens - self.credits.values().map(|it| it.0).sum::<f64>();
        let holders = u32::try_from(self.credits.len() + 1).unwrap_or(u32::MAX);
        let credit = usage.wanted + spare_credit(remaining, holders);
        let credit = credit.min(remaining).floor().max(0.0);
        self.credits.insert(holder.to_owned(), (credit, now));
        QuotaGrant { credit, remaining }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use xds_api::maille::v1::ShareDemand;

    use super::*;

    /// Reports on a bucket of 90 an hour, and returns the credit.
    fn report(table: &mut QuotaTable, holder: &str, [used, wanted]: [f64; 2], now: Instant) -> f64 {
        let usage = QuotaUsage {
            burst: 90.0,
            per_second: 0.025,
            used,
            wanted,
            remaining: 90.0,
        };
        let request = ShareRequest {
            demands: vec![ShareDemand {
                usage: Some(usage),
                ..ShareDemand::default()
            }],
            ..ShareRequest::default()
        };
        table.grant(holder, &request, now)[&0].credit
    }

    #[test]
    fn one_replica_gets_all_but_the_credit_of_the_others() {
        let (mut table, now) = (QuotaTable::default(), Instant::now());
        assert_eq!(report(&mut table, "idle", [0.0, 0.0], now), 4.0);
        assert_eq!(report(&mut table, "busy", [0.0, 500.0], now), 86.0);
        assert_eq!(report(&mut table, "idle", [0.0, 0.0], now), 0.0);
        assert_eq!(report(&mut table, "busy", [86.0, 500.0], now), 4.0);
        assert_eq!(report(&mut table, "busy", [4.0, 500.0], now), 0.0);
    }

    #[test]
    fn a_bucket_is_remembered_until_it_is_full() {
        let (mut table, start) = (QuotaTable::default(), Instant::now());
        let after = |minutes: u64| start + Duration::from_secs(60 * minutes);
        report(&mut table, "a", [90.0, 0.0], start);
        table.sweep(after(10));
        assert_eq!(report(&mut table, "b", [0.0, 500.0], after(10)), 15.0);
        table.sweep(after(61));
        assert!(table.0.is_empty());
    }
}
