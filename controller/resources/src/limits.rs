//! The limits of the replicated state, with their reasons.
//!
//! `apply` depends on them, so changing one needs a feature level. Otherwise controllers of
//! different versions would diverge.

/// Size of one object's JSON. Fits a route with 1,000 rules, and is small relative to a log entry.
pub const MAX_OBJECT_BYTES: usize = 256 * 1024;
/// Objects per write. Fits a whole small mesh, while the entry stays within a few megabytes.
pub const MAX_OBJECTS_PER_WRITE: usize = 10_000;
/// Encoded size of one write. Half of a segment's capacity, and still quick to replicate.
pub const MAX_WRITE_BYTES: usize = 8 << 20;
/// Errors reported for one write. Users do not read more.
pub const MAX_PROBLEMS: usize = 100;
/// Objects per rollout. They are reapplied on every change of the mesh during the rollout.
pub const MAX_STAGED_OBJECTS: usize = 256;
/// Log entries before a released virtual IP is reused, so that clients' caches have dropped it.
pub const VIP_QUARANTINE_ENTRIES: u64 = 10_000;
/// Clients whose last response is cached. Far more than write concurrently.
pub const MAX_CACHED_RESPONSES: usize = 10_000;
/// Log entries after which a cached response is evicted. No client retries for that long.
pub const RESPONSE_TTL_ENTRIES: u64 = 100_000;
/// How long an expired token is retained, to distinguish "expired" and "used" from "unknown".
pub const TOKEN_RETENTION_SECONDS: i64 = 24 * 3600;
/// One token per host of the largest expected mesh.
pub const MAX_TOKENS: usize = 100_000;
/// Items of each kind that one log entry may expire. Keeps `apply` fast when the clock jumps.
pub const MAX_EXPIRIES_PER_ENTRY: usize = 256;
/// A host has only a few addresses.
pub const MAX_INSTANCE_ADDRESSES: usize = 16;
/// Ports per instance.
pub const MAX_INSTANCE_PORTS: usize = 256;
/// Labels per instance.
pub const MAX_INSTANCE_LABELS: usize = 64;
/// Five voters, plus learners for fan-out.
pub const MAX_MEMBERS: usize = 64;
/// Size of the deny list, which is checked on every mesh handshake and on every request at an
/// Envoy. 1,001 digests cost Envoy up to 0.1 ms per request.
pub const MAX_REVOCATIONS: usize = 1_000;
/// The reason for a revocation or a maintenance is one sentence.
pub const MAX_REASON_BYTES: usize = 256;
/// A mesh needs one root, or two during a rotation. More would only enlarge every handshake.
pub const MAX_ROOTS: usize = 4;
