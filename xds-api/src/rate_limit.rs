//! The bounds of rate limit policies and share requests, on which proxies and controllers agree.

/// The limits of one policy: a total, and four with a key.
pub const MAX_LIMITS: usize = 5;
/// The busiest keys of one limit, for which a proxy leases shares. Other keys get an equal share.
pub const MAX_LEASED_KEYS: usize = 32;
/// The key of a total's only bucket.
pub const TOTAL_KEY: u64 = 0;
