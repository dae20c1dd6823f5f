//! A replica's view of a mesh-wide bucket that refills slowly.
//!
//! Dividing such a bucket would strand most of its tokens on idle replicas for minutes or hours.
//! The leader therefore counts the tokens, and each replica holds only a small credit.

use super::bucket::Rate;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::maille::v1::{QuotaGrant, QuotaUsage};

/// All numbers are in tokens.
#[derive(Debug)]
pub(super) struct Quota {
    /// An estimate of the whole bucket, as of `updated`.
    remaining: f64,
    updated: Instant,
    /// What this replica may take without asking, of the `granted` credit.
    credit: f64,
    granted: f64,
    /// Taken, but not yet counted by the leader.
    unreported: f64,
    /// The requests that have waited since the last report.
    wanted: u32,
    /// Whether the key is in the queue for the next report.
    pub(super) is_queued: bool,
}

/// The availability of one token.
pub(super) enum Availability {
    /// The replica has credit.
    Credit,
    /// The bucket probably has a token, which only the leader can grant.
    AtLeader,
    /// The bucket is empty for this long.
    Empty(Duration),
}

impl Quota {
    pub(super) fn full(rate: Rate, credit: f64, now: Instant) -> Self {
        Self {
            remaining: rate.burst,
            updated: now,
            credit,
            granted: credit,
            unreported: 0.0,
            wanted: 0,
            is_queued: false,
        }
    }

    /// Adds the tokens that have accrued.
    pub(super) fn refill(&mut self, rate: Rate, now: Instant) {
        let seconds = now.saturating_duration_since(self.updated).as_secs_f64();
        self.remaining = (self.remaining + seconds * rate.per_second).min(rate.burst);
        // Tokens that the bucket has regained need no report.
        self.unreported = self.unreported.min((rate.burst - self.remaining).ceil());
        self.updated = self.updated.max(now);
    }

    pub(super) fn availability(&self, rate: Rate) -> Availability {
        if self.credit >= 1.0 {
            Availability::Credit
        } else if self.remaining >= 1.0 {
            Availability::AtLeader
        } else {
            Availability::Empty(rate.time_for(1.0 - self.remaining))
        }
    }

    /// Returns whether the next token leaves at most half of the credit.
    pub(super) fn is_running_out(&self) -> bool {
        self.credit - 1.0 <= self.granted / 2.0
    }

    pub(super) fn want(&mut self) {
        self.wanted = self.wanted.saturating_add(1);
    }

    pub(super) fn take(&mut self) {
        self.credit -= 1.0;
        self.remaining -= 1.0;
        self.unreported += 1.0;
    }

    /// Returns the next report.
    pub(super) fn report(&mut self, rate: Rate, now: Instant) -> QuotaUsage {
        self.refill(rate, now);
        QuotaUsage {
            burst: rate.burst,
            per_second: rate.per_second,
            used: self.unreported,
            wanted: std::mem::take(&mut self.wanted).into(),
            remaining: (self.remaining + self.unreported).max(0.0),
        }
    }

    /// Applies the response to a report, and returns the tokens in the bucket.
    pub(super) fn grant(&mut self, report: &QuotaUsage, grant: &QuotaGrant, now: Instant) -> f64 {
        self.unreported = (self.unreported - report.used).max(0.0);
        self.granted = grant.credit;
        self.credit = grant.credit - self.unreported;
        self.remaining = grant.remaining - self.unreported;
        self.updated = now;
        self.remaining
    }
}
