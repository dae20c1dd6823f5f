//! The leader's table of shares of mesh-wide rate limits. It is in memory only. Pure: time is an
//! argument.
//!
//! Demands and shares are fractions of a limit, so the table needs no policies. A limit is divided
//! by max-min fairness, so an inflated demand cannot push another replica below an equal share.

mod quotas;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use quotas::QuotaTable;
use xds_api::maille::v1::{QuotaGrant, ShareRequest};
use xds_api::rate_limit::TOTAL_KEY;

/// How long a new leader only collects demands. Proxies report twice a second, and those of a dead
/// controller need about a second to reconnect. Meanwhile they keep their last shares.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long a demand counts without being renewed. It outlasts a reconnection.
const DEMAND_LIFETIME: Duration = Duration::from_secs(3);
/// The interval between removals of expired demands.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The limit on demands for keys, which clients can vary. It amounts to some tens of megabytes.
const MAX_DEMANDS: usize = 100_000;
/// The part of a limit that is divided equally whatever the demand, so that no share is zero.
const RESERVED: f64 = 0.01;
/// A bucket with more replicas reuses its division for [`DIVISION_LIFETIME`], which keeps the cost
/// of a round of requests from growing with the square of their number.
const FEW_REPLICAS: usize = 16;
const DIVISION_LIFETIME: Duration = Duration::from_millis(100);

/// The demands that one leader has received in one term.
#[derive(Debug, Default)]
pub(crate) struct ShareTable {
    /// The term, and the time of its first request.
    started: Option<(u64, Instant)>,
    swept_at: Option<Instant>,
    /// By policy, limit and key.
    buckets: HashMap<(String, u32, u64), SharedBucket>,
    demand_count: usize,
    quotas: QuotaTable,
}

#[derive(Debug, Default)]
struct SharedBucket {
    /// The last demand of each workload, and when it arrived.
    demands: HashMap<String, (f64, Instant)>,
    division: Option<(Division, Instant)>,
}

/// A division of a limit. A share is its demand, clamped to `floor..=ceiling`, plus `spare`.
#[derive(Clone, Copy, Debug)]
struct Division {
    floor: f64,
    ceiling: f64,
    spare: f64,
}

impl ShareTable {
    /// Records the demands of the workload `holder`, which must be finite, and returns its shares.
    /// Returns `None` while the table warms up. A share is 0 if the table is full.
    pub(crate) fn grant(
        &mut self,
        term: u64,
        holder: &str,
        request: &ShareRequest,
        now: Instant,
    ) -> Option<Vec<f64>> {
        if self.started.is_some_and(|(started, _)| started != term) {
            *self = Self::default();
        }
        let (_, started_at) = *self.started.get_or_insert((term, now));
        self.sweep(now);
        let mut shares = Vec::with_capacity(request.demands.len());
        for demand in &request.demands {
            let id = (request.policy.clone(), demand.limit, demand.key);
            let is_known = |bucket: &SharedBucket| bucket.demands.contains_key(holder);
            if !self.buckets.get(&id).is_some_and(is_known) {
                if self.demand_count >= MAX_DEMANDS && demand.key != TOTAL_KEY {
                    shares.push(0.0);
                    continue;
                }
                self.demand_count += 1;
            }
            let bucket = self.buckets.entry(id).or_default();
            shares.push(bucket.share(holder, demand.demand, now));
        }
        (now.saturating_duration_since(started_at) >= WARM_UP).then_some(shares)
    }

    /// Counts the tokens of slowly refilling buckets, which needs no warm-up. Call it after
    /// [`Self::grant`].
    pub(crate) fn grant_quotas(
        &mut self,
        holder: &str,
        request: &ShareRequest,
        now: Instant,
    ) -> BTreeMap<u32, QuotaGrant> {
        self.quotas.grant(holder, request, now)
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_some_and(|at| now < at + SWEEP_INTERVAL) {
            return;
        }
        self.swept_at = Some(now);
        self.quotas.sweep(now);
        self.buckets.retain(|_, bucket| {
            bucket
                .demands
                .retain(|_, (_, at)| now < *at + DEMAND_LIFETIME);
            !bucket.demands.is_empty()
        });
        self.demand_count = self.buckets.values().map(|it| it.demands.len()).sum();
    }
}

impl SharedBucket {
    fn share(&mut self, holder: &str, demand: f64, now: Instant) -> f64 {
        self.demands.insert(holder.to_owned(), (demand, now));
        let is_large = self.demands.len() > FEW_REPLICAS;
        let division = match self.division {
            Some((division, at)) if is_large && now < at + DIVISION_LIFETIME => division,
            _ => {
                let division = Division::new(self.demands.values().map(|it| it.0).collect());
                self.division = Some((division, now));
                division
            }
        };
        (demand.max(division.floor).min(division.ceiling) + division.spare).min(1.0)
    }
}

impl Division {
    /// Satisfies the smallest demands first. The remainder is divided equally.
    fn new(mut demands: Vec<f64>) -> Self {
        demands.sort_unstable_by(f64::total_cmp);
        let count = demands.len() as f64;
        let floor = RESERVED / count;
        let mut remaining = 1.0;
        for (served, demand) in demands.into_iter().enumerate() {
            let ceiling = remaining / (count - served as f64);
            if demand.max(floor) >= ceiling {
                return Self {
                    floor,
                    ceiling,
                    spare: 0.0,
                };
            }
            remaining -= demand.max(floor);
        }
        Self {
            floor,
            ceiling: 1.0,
            spare: remaining / count,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use xds_api::maille::v1::ShareDemand;

    use super::*;

    fn request(key: u64, demand: f64) -> ShareRequest {
        ShareRequest {
            node: None,
            policy: "shop/web".to_owned(),
            demands: vec![ShareDemand {
                limit: 0,
                key,
                demand,
                usage: None,
            }],
            counts_tokens: false,
        }
    }

    /// Sends one demand for each replica, and returns the shares in thousandths.
    fn round(table: &mut ShareTable, term: u64, demands: &[f64], now: Instant) -> Vec<u32> {
        let shares = demands.iter().enumerate().filter_map(|(replica, demand)| {
            table.grant(
                term,
                &replica.to_string(),
                &request(TOTAL_KEY, *demand),
                now,
            )
        });
        shares
            .map(|shares| (shares[0] * 1000.0).round() as u32)
            .collect()
    }

    #[test]
    fn a_limit_is_divided_by_max_min_fairness() {
        let check = |demands: &[f64], expected: &[u32]| {
            let (mut table, start) = (ShareTable::default(), Instant::now());
            round(&mut table, 1, demands, start);
            assert_eq!(round(&mut table, 1, demands, start + WARM_UP), expected);
        };
        check(&[1.8, 0.05, 0.05, 0.05, 0.05], &[800, 50, 50, 50, 50]);
        check(&[1e9, 0.7], &[500, 500]);
        check(&[0.5, 0.1], &[700, 300]);
        check(&[0.0, 0.0], &[500, 500]);
        check(&[2.0, 0.0], &[995, 5]);
    }

    #[test]
    fn a_new_term_warms_up_and_old_demands_expire() {
        let (mut table, start) = (ShareTable::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(round(&mut table, 1, &[2.0, 2.0], at(0)).is_empty());
        assert_eq!(round(&mut table, 1, &[2.0], at(2)), [500]);
        assert_eq!(round(&mut table, 1, &[2.0], at(4)), [1000]);
        assert!(round(&mut table, 2, &[2.0], at(5)).is_empty());
    }

    #[test]
    fn a_full_table_still_tracks_totals() {
        let (mut table, start) = (ShareTable::default(), Instant::now());
        for key in 1..=MAX_DEMANDS as u64 + 10 {
            table.grant(1, "a", &request(key, 1.0), start);
        }
        assert_eq!(table.buckets.len(), MAX_DEMANDS);
        let mut share = |key| {
            table
                .grant(1, "b", &request(key, 1.0), start + WARM_UP)
                .unwrap()
        };
        assert_eq!((share(u64::MAX), share(TOTAL_KEY)), (vec![0.0], vec![1.0]));
    }
}
