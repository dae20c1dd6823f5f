//! The bounds of rate limit policies and share requests, on which proxies and controllers agree.

/// The limits of one policy: a total, and four with a key.
pub const MAX_LIMITS: usize = 5;
/// The busiest keys of one limit, for which a proxy leases shares. Other keys get an equal share.
pub const MAX_LEASED_KEYS: usize = 32;
/// The key of a total's only bucket.
pub const TOTAL_KEY: u64 = 0;
/// The part of a slowly refilling bucket that its replicas may hold as credit. It bounds the error.
const CREDIT_FRACTION: f64 = 0.05;

/// Returns the tokens of a slowly refilling bucket that one replica may take without asking.
pub fn spare_credit(remaining: f64, replicas: u32) -> f64 {
    (CREDIT_FRACTION * remaining.max(0.0) / f64::from(replicas.max(1))).floor()
}
